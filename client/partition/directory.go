package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// ErrNoOwner means that a partition has no owner. Its set has no workers, or none that can take it at present.
var ErrNoOwner = errors.New("the set has no workers")

// Member describes a worker of a set.
type Member struct {
	Name, Address string
}

func memberOf(e plan.Entry) Member { return Member{Name: e.Name, Address: e.Address} }

// Directory tells callers which worker owns a key. Make it with Follow. All methods are safe for concurrent use, and none
// sends a request to the cluster.
//
// A directory usually lags by a few milliseconds. It keeps its last state while the cluster is out of reach or the table
// is unreadable. It names a dead worker until another worker has removed it. So its answer is a hint, and Worker.Do
// decides.
type Directory struct {
	set  store.Set
	feed *feed

	// mu guards the fields below.
	mu      sync.Mutex
	decoder store.Decoder
	latest  *view
}

// view is the set's table, which lists the workers and their partitions, at one point in time. It is immutable.
type view struct {
	store.TableKeys
	// owners is the result of Table.Owners.
	owners []int
	// changed is closed when the view is outdated.
	changed <-chan struct{}
	// err is set if the table cannot be read. The view then has the last table that could, unless the error is final.
	err error
}

// Follow loads the table of a set, and keeps it up to date until Close. The set need not exist yet. ctx limits only the
// loading.
func Follow(ctx context.Context, c *client.Client, set string) (*Directory, error) {
	d, err := follow(ctx, c, store.Set(set))
	if err != nil {
		return nil, fmt.Errorf("follow set %q: %w", set, err)
	}
	return d, nil
}

func follow(ctx context.Context, c *client.Client, set store.Set) (*Directory, error) {
	if err := set.Check(); err != nil {
		return nil, err
	}
	if c == nil {
		return nil, fmt.Errorf("%w: the client is nil", client.ErrInvalid)
	}
	feed, err := startFeed(ctx, c, set.TablePrefix())
	if err != nil {
		return nil, err
	}
	d := &Directory{set: set, feed: feed, decoder: store.Decoder{Set: set}, latest: new(view)}
	// This is the table to keep if the next one is unreadable.
	d.view()
	return d, nil
}

// view returns the current table. It decodes the keys only if they have changed.
func (d *Directory) view() *view {
	d.mu.Lock()
	defer d.mu.Unlock()
	mirror, changed, err := d.feed.current()
	if isFinal(err) {
		return &view{changed: changed, err: err}
	}
	if d.latest.changed == changed {
		return d.latest
	}
	var keys store.TableKeys
	if err == nil {
		keys, err = d.decoder.Table(mirror.Items())
	}
	if err != nil {
		keys = d.latest.TableKeys
	}
	d.latest = &view{TableKeys: keys, owners: keys.Table.Owners(), changed: changed, err: err}
	return d.latest
}

// partitionOf returns the partition of a key. partitions must be positive.
func partitionOf(key string, partitions int) int {
	return int(xxhash.Sum64String(key) % uint64(partitions))
}

func checkID(id, partitions int) error {
	if id < 0 || id >= partitions {
		return fmt.Errorf("%w: the partition is %d, want 0 to %d", client.ErrInvalid, id, partitions-1)
	}
	return nil
}

// partitions returns the number of partitions, or why it is unknown.
func (v *view) partitions() (int, error) {
	switch {
	case v.Table.Partitions > 0:
		return v.Table.Partitions, nil
	case v.err != nil:
		return 0, v.err
	}
	return 0, ErrNoOwner
}

// ownerOfKey is like owner, for the partition of a key.
func (v *view) ownerOfKey(key string) (plan.Entry, error) {
	partitions, err := v.partitions()
	if err != nil {
		return plan.Entry{}, err
	}
	return v.owner(partitionOf(key, partitions))
}

// owner returns the entry that has a partition. After an error, the entry is zero.
func (v *view) owner(id int) (plan.Entry, error) {
	partitions, err := v.partitions()
	if err == nil {
		err = checkID(id, partitions)
	}
	switch {
	case err != nil:
		return plan.Entry{}, err
	case len(v.Table.Workers) == 0:
		return plan.Entry{}, ErrNoOwner
	case v.owners[id] < 0:
		return plan.Entry{}, fmt.Errorf("%w that can take partition %d at present", ErrNoOwner, id)
	}
	return v.Table.Workers[v.owners[id]], nil
}

// Owner returns the worker that owns a key. The error matches ErrNoOwner if there is none. Any other error is that of Err.
func (d *Directory) Owner(key string) (Member, error) {
	owner, err := d.view().ownerOfKey(key)
	return memberOf(owner), d.named(err)
}

// OwnerOf is like Owner, for a partition's number. If the set has no such partition, the error matches client.ErrInvalid.
func (d *Directory) OwnerOf(partition int) (Member, error) {
	owner, err := d.view().owner(partition)
	return memberOf(owner), d.named(err)
}

// PartitionOf returns the number of a key's partition. It fails as Partitions does.
func (d *Directory) PartitionOf(key string) (int, error) {
	partitions, err := d.Partitions()
	if err != nil {
		return 0, err
	}
	return partitionOf(key, partitions), nil
}

// Partitions returns the number of partitions. The error matches ErrNoOwner if no worker has ever joined the set. Any other
// error is that of Err.
func (d *Directory) Partitions() (int, error) {
	partitions, err := d.view().partitions()
	return partitions, d.named(err)
}

func (d *Directory) named(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("set %q: %w", d.set, err)
}

// Members returns all workers, each with the IDs of its partitions in ascending order.
func (d *Directory) Members() map[Member][]int {
	members := make(map[Member][]int)
	for _, e := range d.view().Table.Workers {
		members[memberOf(e)] = slices.Sorted(slices.Values(e.Partitions))
	}
	return members
}

// Changed returns a channel that is closed at the next change of the set, or when the directory has ended. To miss no
// change, call it before Owner or Members.
func (d *Directory) Changed() <-chan struct{} {
	_, changed, _ := d.feed.current()
	return changed
}

// Err returns nil while the directory works. Otherwise it returns the error of client.Mirror.Err, or one that matches
// client.ErrInvalid if the set's keys are unreadable. The directory has ended if the error matches client.ErrClosed or
// client.ErrOtherCluster. After any other, it answers from its last table, and recovers by itself.
func (d *Directory) Err() error { return d.view().err }

// Close ends the directory. Calls on its gRPC connections then fail.
func (d *Directory) Close() error {
	d.feed.close()
	return nil
}
