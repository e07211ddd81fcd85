package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/client"
)

// ErrNoOwner means that a set has no workers, or only workers that are leaving.
var ErrNoOwner = errors.New("the set has no workers")

// Member describes a worker of a set.
type Member struct {
	Name, Address string
}

// Directory tells callers which worker owns a key. Make it with Follow. All methods are safe for concurrent use, and none
// sends a request to the cluster.
//
// A directory usually lags by a few milliseconds, and keeps its last state while the cluster is out of reach. It names
// a dead worker until another worker has removed it. So its answer is a hint, and Worker.Do decides.
type Directory struct {
	set    setName
	mirror *client.Mirror

	// mu guards the fields below.
	mu      sync.Mutex
	decoder tableDecoder
	latest  *view
}

// view is the table at one point in time. It is immutable.
type view struct {
	table table
	// version is that of the table's head.
	version uint64
	// owners is the result of table.owners.
	owners []int
	// changed is closed when the view is outdated.
	changed <-chan struct{}
	// err is set if the mirror has ended, or if the table is unreadable. The table is then empty.
	err error
}

// Follow loads the table of a set, and keeps it up to date until Close. The set need not exist yet. ctx limits only the
// loading.
func Follow(ctx context.Context, c *client.Client, set string) (*Directory, error) {
	d, err := follow(ctx, c, setName(set))
	if err != nil {
		return nil, fmt.Errorf("follow set %q: %w", set, err)
	}
	return d, nil
}

func follow(ctx context.Context, c *client.Client, set setName) (*Directory, error) {
	if err := set.check(); err != nil {
		return nil, err
	}
	if c == nil {
		return nil, fmt.Errorf("%w: the client is nil", client.ErrInvalid)
	}
	mirror, err := c.Mirror(ctx, set.tablePrefix())
	if err != nil {
		return nil, err
	}
	return &Directory{set: set, mirror: mirror, decoder: tableDecoder{set: set}}, nil
}

// view returns the current table. It decodes the keys only if they have changed.
func (d *Directory) view() *view {
	d.mu.Lock()
	defer d.mu.Unlock()
	changed := d.mirror.Changed()
	if err := d.mirror.Err(); err != nil {
		return &view{changed: changed, err: err}
	}
	if d.latest == nil || d.latest.changed != changed {
		t, version, err := d.decoder.decode(d.mirror.Items())
		d.latest = &view{table: t, version: version, owners: t.owners(), changed: changed, err: err}
	}
	return d.latest
}

// locate returns the partition of a key and its owner. The owner is the zero entry if there is none.
func (v *view) locate(key string) (id int, owner entry) {
	if v.table.partitions == 0 {
		return 0, entry{}
	}
	id = partitionOf(key, v.table.partitions)
	if v.owners[id] < 0 {
		return id, entry{}
	}
	return id, v.table.workers[v.owners[id]]
}

func (e entry) member() Member { return Member{Name: e.Name, Address: e.Address} }

// Owner returns the worker that owns a key. The error matches ErrNoOwner if there is none. Any other error is that of Err.
func (d *Directory) Owner(key string) (Member, error) {
	v := d.view()
	_, owner := v.locate(key)
	err := v.err
	if err == nil && owner.Lease == 0 {
		err = ErrNoOwner
	}
	if err != nil {
		return Member{}, fmt.Errorf("set %q: %w", d.set, err)
	}
	return owner.member(), nil
}

// Members returns all workers, each with the IDs of its partitions in ascending order.
func (d *Directory) Members() map[Member][]int {
	members := make(map[Member][]int)
	for _, e := range d.view().table.workers {
		members[e.member()] = slices.Sorted(slices.Values(e.Partitions))
	}
	return members
}

// Changed returns a channel that is closed at the next change of the set, or when the directory has ended. To miss no
// change, call it before Owner or Members.
func (d *Directory) Changed() <-chan struct{} { return d.mirror.Changed() }

// Err returns nil while the directory works. Otherwise it returns the error of client.Mirror.Err, or one that matches
// client.ErrInvalid if the set's keys are unreadable.
func (d *Directory) Err() error { return d.view().err }

// Close ends the directory. Calls on its gRPC connections then fail.
func (d *Directory) Close() error { return d.mirror.Close() }
