package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// LiveRestore describes a restore into a cluster that serves clients.
type LiveRestore struct {
	Keys KeySelection
	// KeepExisting restores the missing keys whatever the others are. Without it, nothing is written if a selected key in
	// the cluster differs from the backup.
	KeepExisting bool
	// DryRun only counts.
	DryRun bool
	// AcceptLoss restores the data of a set of client/partition although its workers are running.
	AcceptLoss bool
}

// Check returns an error if a cluster with the given map cannot do the restore.
func (r *LiveRestore) Check(m *shardmap.Map) error {
	if shards := r.Keys.Shards; len(shards) > 0 && int(shards[len(shards)-1]) >= len(m.Shards) {
		return fmt.Errorf("there is no shard %d: the cluster has the shards 0 to %d", shards[len(shards)-1], len(m.Shards)-1)
	}
	return nil
}

// CheckWritable returns an error if the cluster is known to refuse the writes of a live restore. It does not wait for groups
// that are down, because the restore may not need them.
func CheckWritable(ctx context.Context, cluster Cluster, m *shardmap.Map) error {
	responses, err := Describe(ctx, cluster, m)
	if refusals.Of(err) == refusals.Denied {
		return err
	}
	// A freeze needs the same right as a restore.
	if len(responses) > 0 && !slices.ContainsFunc(responses, (*flotillav1.DescribeClosureResponse).GetMayFreeze) {
		return errors.New(`NOPERM your user may not restore keys: it needs the rule "+flotilla|restore"`)
	}
	if !slices.ContainsFunc(responses, func(r *flotillav1.DescribeClosureResponse) bool { return r.GetClosure() != nil }) {
		return nil
	}
	// The node's replica may be behind, so ask the leaders.
	closedState, err := FirstClosedState(ctx, cluster)
	if closedState != nil {
		return errors.New("the cluster takes no writes, because it is frozen, a standby, or in a restore or an import: see flotilla status")
	}
	return err
}

// LiveCounts counts the selected keys of a backup.
type LiveCounts struct {
	// Missing counts the keys that were written, or that a dry run would write.
	Missing Contents
	// Existing counts those that the cluster already had. Its bytes are those in the backup.
	Existing Contents
	// Omitted counts those that only a running program may write: the keys of locks, owners and partitioned workers.
	Omitted int64
	FollowUps
}

// LoadKeys writes the selected keys of a backup into a cluster that serves clients. It changes no key that exists, so an
// interrupted call can be repeated. It omits the keys that belong to a running program.
func (b *RebuiltCluster) LoadKeys(ctx context.Context, r LiveRestore, cluster Cluster, progress Progress) (LiveCounts, error) {
	l, err := b.loader(ctx, cluster, progress)
	if err != nil {
		return LiveCounts{}, err
	}
	if err := r.Check(l.m); err != nil {
		return LiveCounts{}, err
	}
	l.selection = &r.Keys
	k := &keyLoader{loader: l, LiveRestore: r, expiryCutoff: time.Now().Add(compareTimeout).UnixMilli()}
	k.description = fmt.Sprintf("%s from backup %s, begun at %s", r.Keys.withoutNames(), b.Name, TimeText(time.Now().UnixMilli()))
	if !r.AcceptLoss && !r.DryRun {
		if err := k.refuseRunningWorkers(ctx); err != nil {
			return LiveCounts{}, err
		}
	}
	if r.KeepExisting {
		err = l.eachSlice(ctx, k.fillGaps)
	} else {
		err = k.loadIfEqual(ctx)
	}
	if err == nil {
		k.counts.FollowUps = k.followUps.finish(ctx, k)
	}
	return k.counts, err
}

// keyLoader carries out a LiveRestore.
type keyLoader struct {
	LiveRestore
	loader *Loader
	// expiryCutoff is the time by which the restore is expected to have ended.
	expiryCutoff int64
	// description is the text for the event of the restore.
	description string
	followUps   followUpLog

	mu     sync.Mutex // mu guards counts.
	counts LiveCounts
}

func (k *keyLoader) count(missing, existing Contents) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.counts.Missing.addContents(missing)
	k.counts.Existing.addContents(existing)
}

// measure counts the backup's selected keys in a slice that outlive the given time. Call it once for each slice.
func (k *keyLoader) measure(ctx context.Context, i int, time int64) (Contents, error) {
	if !slices.ContainsFunc(k.loader.targetShards(i), k.Keys.hasShard) {
		return Contents{}, nil
	}
	contents, err := k.loader.visitRecords(ctx, i, time, func(shardmap.ShardID, rebuild.Record) error { return nil })
	k.mu.Lock()
	defer k.mu.Unlock()
	k.counts.Omitted += contents.omitted
	return contents, err
}

// fillGaps writes the missing keys of a slice.
func (k *keyLoader) fillGaps(ctx context.Context, i int) error {
	contents, err := k.measure(ctx, i, time.Now().UnixMilli())
	if err == nil {
		_, err = k.write(ctx, i, contents)
	}
	return err
}

// write writes the keys of a slice, whose size is given, and returns how many of them existed.
func (k *keyLoader) write(ctx context.Context, i int, contents Contents) (existing int64, err error) {
	meter := &k.loader.writeMeter
	if contents.Bytes == 0 {
		meter.skipPart()
		return 0, nil
	}
	meter.AddPartSize(contents.Bytes)
	in := insertion{loader: k.loader, isDryRun: k.DryRun, description: k.description, followUps: &k.followUps}
	if err := in.run(ctx, i); err != nil {
		return 0, err
	}
	// The pages of the keys that exist were not read.
	meter.Add(int(max(contents.Bytes-in.metered, 0)))
	k.count(in.missing, Contents{Keys: in.existing, Bytes: max(contents.Bytes-in.missing.Bytes, 0)})
	return in.existing, nil
}

// loadIfEqual writes the missing keys, if all selected keys in the cluster are as in the backup.
func (k *keyLoader) loadIfEqual(ctx context.Context) error {
	present := make([]presentKeys, k.loader.writeMeter.parts)
	err := k.loader.eachSlice(ctx, func(ctx context.Context, i int) (err error) {
		present[i], err = k.countEqualKeys(ctx, i)
		return err
	})
	if err != nil {
		return err
	}
	return k.loader.eachSlice(ctx, func(ctx context.Context, i int) error { return k.fillIfEqual(ctx, i, present[i]) })
}

// fillIfEqual writes the keys of a slice, unless the cluster already has all of them. present is the result of the first
// check.
func (k *keyLoader) fillIfEqual(ctx context.Context, i int, present presentKeys) error {
	contents, err := k.measure(ctx, i, time.Now().UnixMilli())
	if err != nil {
		return err
	}
	if present.lasting == contents.Keys {
		k.loader.writeMeter.skipPart()
		k.count(Contents{}, contents)
		return nil
	}
	// The first check may be minutes old.
	present, err = k.countEqualKeys(ctx, i)
	if err == nil {
		var existing int64
		if existing, err = k.write(ctx, i, contents); err != nil {
			return err
		}
		if existing > present.all {
			// A client may have written a key meanwhile.
			_, err = k.countEqualKeys(ctx, i)
		}
	}
	if err != nil && !k.DryRun {
		return fmt.Errorf("the restore has stopped, and may have written some keys: %w", err)
	}
	return err
}
