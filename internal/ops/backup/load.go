package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

const (
	slicesAtOnce = 8
	// sendsAtOnce limits the concurrent load requests of one slice.
	sendsAtOnce = 4
	// compareTimeout is how long comparing a slice may take. Keys that expire within that time are not compared.
	compareTimeout = 10 * time.Minute
)

// Contents counts keys, and their bytes.
type Contents struct {
	Keys, Bytes int64
}

// Load writes a backup into a cluster, verifies it, and reopens the cluster. If Load is interrupted, calling it again
// with the same backup resumes it.
func (b *Rebuilt) Load(ctx context.Context, to Cluster, progress Progress) (Contents, error) {
	if err := b.checkLevel(ctx, to, nil); err != nil {
		return Contents{}, err
	}
	// Close the cluster again, because groups may have been created since the caller closed it.
	if restored, err := Close(ctx, b.Name, to); err != nil || restored {
		return Contents{}, err
	}
	has, err := b.loadAll(ctx, to, progress)
	return has, staysClosed(err, b.Name)
}

// checkLevel returns an error if some keys need a higher feature level than the cluster has. Its nodes may run release
// 0.2.0, which would accept such keys and misread them.
func (b *Rebuilt) checkLevel(ctx context.Context, to Cluster, only *Keys) error {
	m, err := to.Map(ctx)
	// No key needs a level above 3.
	if err != nil || m.Level >= protocol.Level3 {
		return err
	}
	check := func(r rebuild.Record) error {
		if level := r.Level(); level > m.Level && only.contains(r.Name) {
			return fmt.Errorf("the backup has keys that need feature level %d, and the cluster has level %d: run flotilla upgrade finish first", level, m.Level)
		}
		return ctx.Err()
	}
	for shard := range b.Shards {
		// Check the pages too, because only they show whether a collection has large elements.
		for _, pages := range [2]bool{false, true} {
			if err := b.cluster.Records(shardmap.ShardID(shard), 0, pages, check); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *Rebuilt) loadAll(ctx context.Context, to Cluster, progress Progress) (Contents, error) {
	l, err := b.loader(ctx, to, progress)
	if err != nil {
		return Contents{}, err
	}
	l.backup = b.Name
	l.written.guess = b.bytes
	if err := l.each(ctx, l.slice); err != nil {
		return l.has, err
	}
	m, err := to.Map(ctx)
	if err != nil {
		return l.has, err
	}
	if err := l.checkStillClosed(ctx, m); err != nil {
		return l.has, err
	}
	if err := l.markRestored(ctx, m); err != nil {
		return l.has, err
	}
	return l.has, l.openAll(ctx, m)
}

// checkStillClosed returns an error if Abandon has emptied a group since its shards were compared. It sends each group
// a load that changes nothing, and that only a closed group accepts.
func (l *loader) checkStillClosed(ctx context.Context, m *shardmap.Map) error {
	checked := make(map[raft.GroupID]bool)
	for shard, at := range m.Shards {
		if checked[at.Group] {
			continue
		}
		checked[at.Group] = true
		if err := l.load(ctx, shardmap.ShardID(shard), &flotillav1.LoadRequest{VersionsAfter: 1}); err != nil {
			return err
		}
	}
	return nil
}

// loader writes a backup into a cluster.
type loader struct {
	cluster   Cluster
	clusterID string
	// total is the number of shards in the target cluster.
	total int
	from  *Rebuilt
	// backup is the name under which the cluster is closed, or "" if it stays open.
	backup string
	// only selects the keys to restore. nil means all keys.
	only *Keys
	// written tracks progress, with one part for each slice.
	written   meter
	scheduler *sliceScheduler
	reason    flotillav1.Closure_Reason
	// until is the time at which the cluster's clock is held while it is closed.
	until int64
	round rounds

	// mu guards the fields below.
	mu     sync.Mutex
	m      *shardmap.Map
	groups map[raft.GroupID]*replicas
	// has counts the contents of the slices that are completely restored.
	has Contents
}

func (b *Rebuilt) loader(ctx context.Context, to Cluster, progress Progress) (*loader, error) {
	to = shareMaps(ctx, to)
	m, err := to.Map(ctx)
	if err != nil {
		return nil, err
	}
	total := len(m.Shards)
	l := &loader{cluster: to, clusterID: m.ClusterID, total: total, from: b, m: m, groups: make(map[raft.GroupID]*replicas),
		written: meter{progress: progress, parts: min(b.Shards, total)}}
	owners := make([]raft.GroupID, l.written.parts)
	for i := range owners {
		owners[i] = m.Shards[l.toShards(i)[0]].Group
	}
	l.scheduler = newSliceScheduler(owners)
	return l, nil
}

// each calls do for all slices, several at once.
func (l *loader) each(ctx context.Context, do func(context.Context, int) error) error {
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(slicesAtOnce)
	for _, i := range l.scheduler.order() {
		all.Go(func() error { return do(ctx, i) })
	}
	return all.Wait()
}

// addRestored counts the contents of a completely restored slice.
func (l *loader) addRestored(slice Contents) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.has.join(slice)
}

// responseError returns err, or the error that the response reports, or nil.
func responseError(a interface {
	GetCode() flotillav1.Code
	GetMessage() string
}, err error) error {
	if err != nil || a.GetCode() == flotillav1.Code_OK {
		return err
	}
	return refusal(a.GetCode(), a.GetMessage())
}

// slice restores and verifies one slice: a set of shards of the backup and of the cluster that cover the same keys.
func (l *loader) slice(ctx context.Context, i int) error {
	until := time.Now().Add(compareTimeout).UnixMilli()
	there, err := l.sums(ctx, i, until)
	if err != nil {
		return err
	}
	if len(there) > 0 {
		// An earlier attempt has written to this slice. Skip the slice if it is complete.
		has, equal, err := l.compare(ctx, i, there, until)
		if err != nil {
			return err
		}
		if equal {
			soon, err := l.expireSoon(ctx, i, has)
			if err == nil && !soon {
				l.written.leaveOut()
				l.addRestored(has)
			}
			if err != nil || !soon {
				return err
			}
		}
	}
	if err := l.raiseVersions(ctx, i); err != nil {
		return err
	}
	has, err := l.write(ctx, i)
	if err != nil {
		return err
	}
	l.written.measure(has.Bytes)
	until = time.Now().Add(compareTimeout).UnixMilli()
	there, err = l.sums(ctx, i, until)
	if err != nil {
		return err
	}
	_, equal, err := l.compare(ctx, i, there, until)
	if err == nil && !equal {
		err = fmt.Errorf("what was stored in shard %d differs from the backup", l.toShards(i)[0])
	}
	if err == nil {
		l.addRestored(has)
	}
	return err
}

// expireSoon reports whether the comparison of a slice skipped keys because they expire soon. has counts the keys that
// were compared.
func (l *loader) expireSoon(ctx context.Context, i int, has Contents) (bool, error) {
	all, err := l.records(ctx, i, time.Now().UnixMilli(), func(shardmap.ShardID, rebuild.Record) error { return nil })
	return all.Keys > has.Keys, err
}

// laterVersions is how many versions a shard may have issued since the backup. A shard that is recreated empty starts
// its versions 1<<32 higher for each generation, and several consecutive restores must stay below that.
const laterVersions = 1 << 31

// raiseVersions raises the versions of a slice above any that clients may know from the backed-up cluster.
func (l *loader) raiseVersions(ctx context.Context, i int) error {
	last := uint64(0)
	for _, shard := range l.fromShards(i) {
		last = max(last, l.from.cluster.Version(shard))
	}
	for _, shard := range l.toShards(i) {
		if err := l.load(ctx, shard, &flotillav1.LoadRequest{VersionsAfter: last + laterVersions}); err != nil {
			return err
		}
	}
	return nil
}

func (l *loader) toShards(i int) []shardmap.ShardID { return shardsOfSlice(i, l.total, l.from.Shards) }
func (l *loader) fromShards(i int) []shardmap.ShardID {
	return shardsOfSlice(i, l.from.Shards, l.total)
}

// shardsOfSlice returns the shards of slice i in a cluster with n shards. others is the other cluster's shard count.
func shardsOfSlice(i, n, others int) (shards []shardmap.ShardID) {
	each := n / min(n, others)
	for s := range each {
		shards = append(shards, shardmap.ShardID(i*each+s))
	}
	return shards
}

// sums returns the digests of the cluster's non-empty shards in a slice. They exclude keys that expire by the given
// time.
func (l *loader) sums(ctx context.Context, i int, until int64) (map[shardmap.ShardID]rebuild.Sum, error) {
	there := make(map[shardmap.ShardID]rebuild.Sum)
	for _, shard := range l.toShards(i) {
		s, err := l.sum(ctx, shard, until)
		if err != nil {
			return nil, err
		}
		if s.Count > 0 {
			there[shard] = s
		}
	}
	return there, nil
}

// compare reports whether the cluster's digests of a slice match the backup. has counts the slice's contents in the
// backup.
func (l *loader) compare(ctx context.Context, i int, there map[shardmap.ShardID]rebuild.Sum, until int64) (has Contents, equal bool, err error) {
	want := make(map[shardmap.ShardID]rebuild.Sum)
	has, err = l.records(ctx, i, until, func(to shardmap.ShardID, r rebuild.Record) error {
		s := want[to]
		r.AddTo(&s)
		want[to] = s
		return nil
	})
	return has, maps.Equal(there, want), err
}

// records visits the backup's records of a slice that are to be restored, and counts them.
func (l *loader) records(ctx context.Context, i int, until int64, visit func(shardmap.ShardID, rebuild.Record) error) (has Contents, err error) {
	for _, pages := range []bool{true, false} {
		some, err := l.recordsOfKind(ctx, i, until, pages, visit)
		if err != nil {
			return has, err
		}
		has.join(some)
	}
	return has, nil
}

// recordsOfKind is like records, but visits either only the pages of large collections, or only the other records.
func (l *loader) recordsOfKind(ctx context.Context, i int, until int64, pages bool, visit func(shardmap.ShardID, rebuild.Record) error) (has Contents, err error) {
	for _, shard := range l.fromShards(i) {
		err := l.from.cluster.Records(shard, until, pages, func(r rebuild.Record) error {
			if err := ctx.Err(); err != nil || !l.only.contains(r.Name) {
				return err
			}
			has.add(r, pages)
			return visit(shardmap.Shard(r.Name, l.total), r)
		})
		if err != nil {
			return has, err
		}
	}
	return has, nil
}

func (c *Contents) join(other Contents) {
	c.Keys += other.Keys
	c.Bytes += other.Bytes
}

func (c *Contents) add(r rebuild.Record, page bool) {
	c.Bytes += int64(len(r.Name) + len(r.Value))
	if !page {
		c.Keys++
	}
}

// write writes the records of a slice.
func (l *loader) write(ctx context.Context, i int) (has Contents, err error) {
	end, err := l.scheduler.acquire(ctx, i)
	if err != nil {
		return has, err
	}
	defer end()
	// Write the pages first, so that no client sees a collection without its pages.
	for _, pages := range []bool{true, false} {
		some, err := l.writeKind(ctx, i, pages)
		if err != nil {
			return has, err
		}
		has.join(some)
	}
	return has, nil
}

// writeKind writes the pages of a slice, or all other records.
func (l *loader) writeKind(ctx context.Context, i int, pages bool) (has Contents, err error) {
	sends, ctx := errgroup.WithContext(ctx)
	sends.SetLimit(sendsAtOnce)
	out := outbox{batches: make(map[shardmap.ShardID]*batch)}
	out.send = func(to shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		sends.Go(func() error { return l.load(ctx, to, &flotillav1.LoadRequest{Records: records}) })
		return ctx.Err()
	}
	has, err = l.recordsOfKind(ctx, i, time.Now().UnixMilli(), pages, func(to shardmap.ShardID, r rebuild.Record) error {
		l.written.add(len(r.Name) + len(r.Value))
		return out.add(to, r)
	})
	if err == nil {
		err = out.sendAll()
	}
	// Prefer the error of a request, because err may only be the resulting cancellation.
	if failed := sends.Wait(); failed != nil {
		err = failed
	}
	return has, err
}

func (l *loader) replicasOf(id raft.GroupID) *replicas {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups[id] == nil {
		l.groups[id] = &replicas{cluster: l.cluster, id: id, current: l.m}
	}
	return l.groups[id]
}

// load sends a request to the group of a shard.
func (l *loader) load(ctx context.Context, shard shardmap.ShardID, q *flotillav1.LoadRequest) error {
	return l.askOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		q.ClusterId = l.clusterID
		q.Group = group
		q.Shard = uint32(shard)
		q.Backup = l.backup
		a, err := leader.Load(ctx, q)
		return a.GetCode(), responseError(a, err)
	})
}

// sum asks for the digest of a shard.
func (l *loader) sum(ctx context.Context, shard shardmap.ShardID, until int64) (s rebuild.Sum, err error) {
	err = l.askOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		a, err := leader.Sum(ctx, &flotillav1.SumRequest{ClusterId: l.clusterID, Group: group, Shard: uint32(shard), Time: until})
		s = sumOf(a.GetSum())
		return a.GetCode(), responseError(a, err)
	})
	return s, err
}

func sumOf(d *flotillav1.CopyDigest) rebuild.Sum {
	return rebuild.Sum{High: d.GetHigh(), Low: d.GetLow(), Count: d.GetCount(), Bytes: d.GetBytes()}
}

// askOwner calls the leader of the group that serves a shard. If the shard has moved, it refreshes the map and retries.
func (l *loader) askOwner(ctx context.Context, shard shardmap.ShardID, do func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error)) error {
	// Computing the digest of a large shard can take a long time.
	var slow adaptiveTimeout
	for began := time.Now(); ; {
		l.mu.Lock()
		id := l.m.Shards[shard].Group
		l.mu.Unlock()
		moved := false
		err := l.replicasOf(id).ask(ctx, func(leader flotillav1.BackupClient) error {
			err := slow.call(ctx, compareTimeout, func(ctx context.Context) error {
				code, err := do(ctx, uint64(id), leader)
				moved = code == flotillav1.Code_MOVED
				return err
			})
			if moved {
				return nil
			}
			return err
		})
		if !moved && !errors.Is(err, errGroupGone) {
			return err
		}
		if time.Since(began) > groupTimeout {
			return fmt.Errorf("shard %d is in no group that serves it", shard)
		}
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return err
		}
		m, err := l.cluster.Map(ctx)
		if err != nil {
			return err
		}
		l.mu.Lock()
		l.m = m
		l.mu.Unlock()
	}
}
