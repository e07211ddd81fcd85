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
	sendsAtOnce  = 4 // requests with records of a slice
	// uncompared is how long the comparison of a slice may take. Keys that expire until then do not count.
	uncompared = 10 * time.Minute
)

// Contents counts keys, and their bytes.
type Contents struct {
	Keys, Bytes int64
}

// Load writes what a backup has into a cluster. When all is there and has been compared, the cluster serves again. If Load
// breaks off, it can be repeated with the same backup, and continues.
func (b *Rebuilt) Load(ctx context.Context, to Cluster, progress Progress) (Contents, error) {
	if err := b.fits(ctx, to, nil); err != nil {
		return Contents{}, err
	}
	if restored, err := Close(ctx, b.Name, to); err != nil || restored { // groups may have been founded since the first time
		return Contents{}, err
	}
	has, err := b.loadAll(ctx, to, progress)
	return has, staysClosed(err, b.Name)
}

// fits returns an error if a cluster has not got the feature level for some of the keys. Its nodes may be of release 0.2.0, which would
// take them and misread them.
func (b *Rebuilt) fits(ctx context.Context, to Cluster, only *Keys) error {
	m, err := to.Map(ctx)
	if err != nil || m.Level >= protocol.Level3 { // no key needs a higher one
		return err
	}
	check := func(r rebuild.Record) error {
		if level := r.Level(); level > m.Level && only.have(r.Name) {
			return fmt.Errorf("the backup has keys that need feature level %d, and the cluster has level %d: run flotilla upgrade finish first", level, m.Level)
		}
		return ctx.Err()
	}
	for shard := range b.Shards {
		for _, pages := range [2]bool{false, true} { // only pages tell whether a collection has large elements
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
	l.backup, l.written.guess = b.Name, b.bytes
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

// loader writes what a backup has into a cluster.
type loader struct {
	cluster   Cluster
	clusterID string
	total     int // shards of the cluster
	from      *Rebuilt
	backup    string // its name, "" if the cluster is not closed
	only      *Keys  // nil: all
	written   meter  // by slice
	turns     *turns
	reason    flotillav1.Closure_Reason
	until     int64 // at which the clock is held when the cluster is closed
	round     rounds

	mu     sync.Mutex // guards what follows
	m      *shardmap.Map
	groups map[raft.GroupID]*replicas
	has    Contents // the slices of the backup that are complete in the cluster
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
	l.turns = newTurns(owners)
	return l, nil
}

// each calls do for all slices, several at once.
func (l *loader) each(ctx context.Context, do func(context.Context, int) error) error {
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(slicesAtOnce)
	for _, i := range l.turns.order() {
		all.Go(func() error { return do(ctx, i) })
	}
	return all.Wait()
}

// isThere notes that a slice is complete.
func (l *loader) isThere(slice Contents) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.has.join(slice)
}

// answered is the error of an answer, nil if it is OK.
func answered(a interface {
	GetCode() flotillav1.Code
	GetMessage() string
}, err error) error {
	if err != nil || a.GetCode() == flotillav1.Code_OK {
		return err
	}
	return refusal(a.GetCode(), a.GetMessage())
}

// slice restores the shards of the backup and of the cluster that have the same keys. One side has one shard, the other
// one or more.
func (l *loader) slice(ctx context.Context, i int) error {
	until := time.Now().Add(uncompared).UnixMilli()
	there, err := l.sums(ctx, i, until)
	if err != nil {
		return err
	}
	if len(there) > 0 { // an earlier attempt was that far
		has, equal, err := l.compare(ctx, i, there, until)
		if err != nil {
			return err
		}
		if equal {
			soon, err := l.expireSoon(ctx, i, has)
			if err == nil && !soon {
				l.written.leaveOut()
				l.isThere(has)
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
	until = time.Now().Add(uncompared).UnixMilli()
	there, err = l.sums(ctx, i, until)
	if err != nil {
		return err
	}
	_, equal, err := l.compare(ctx, i, there, until)
	if err == nil && !equal {
		err = fmt.Errorf("what was stored in shard %d differs from the backup", l.toShards(i)[0])
	}
	if err == nil {
		l.isThere(has)
	}
	return err
}

// expireSoon reports whether a slice has keys that were left out when it was compared, because they will expire soon. has is what was
// compared.
func (l *loader) expireSoon(ctx context.Context, i int, has Contents) (bool, error) {
	all, err := l.records(ctx, i, time.Now().UnixMilli(), func(shardmap.ShardID, rebuild.Record) error { return nil })
	return all.Keys > has.Keys, err
}

// laterVersions is how many versions a shard may have given after the backup. If a shard is remade without keys, its versions begin 1<<32
// higher for each of its generations. Several restores in a row must not reach that.
const laterVersions = 1 << 31

// raiseVersions makes the cluster continue above all versions that clients may still know from the one that was backed up.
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

func (l *loader) toShards(i int) []shardmap.ShardID   { return part(i, l.total, l.from.Shards) }
func (l *loader) fromShards(i int) []shardmap.ShardID { return part(i, l.from.Shards, l.total) }

// part returns which of n shards belong to a slice, if the other side has so many.
func part(i, n, others int) (shards []shardmap.ShardID) {
	each := n / min(n, others)
	for s := range each {
		shards = append(shards, shardmap.ShardID(i*each+s))
	}
	return shards
}

// sums returns the digests of what the cluster has of a slice, by shard, without keys that expire until a time.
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

// compare reports whether the digests of a slice are those of the backup. has is what the backup has of it.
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
		some, err := l.some(ctx, i, until, pages, visit)
		if err != nil {
			return has, err
		}
		has.join(some)
	}
	return has, nil
}

// some is records for the pages of large collections, or for all other records.
func (l *loader) some(ctx context.Context, i int, until int64, pages bool, visit func(shardmap.ShardID, rebuild.Record) error) (has Contents, err error) {
	for _, shard := range l.fromShards(i) {
		err := l.from.cluster.Records(shard, until, pages, func(r rebuild.Record) error {
			if err := ctx.Err(); err != nil || !l.only.have(r.Name) {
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
	end, err := l.turns.acquire(ctx, i)
	if err != nil {
		return has, err
	}
	defer end()
	for _, pages := range []bool{true, false} { // no client sees a collection without its pages
		some, err := l.writeSome(ctx, i, pages)
		if err != nil {
			return has, err
		}
		has.join(some)
	}
	return has, nil
}

// writeSome writes the pages of a slice, or all other records.
func (l *loader) writeSome(ctx context.Context, i int, pages bool) (has Contents, err error) {
	sends, ctx := errgroup.WithContext(ctx)
	sends.SetLimit(sendsAtOnce)
	out := outbox{batches: make(map[shardmap.ShardID]*batch)}
	out.send = func(to shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		sends.Go(func() error { return l.load(ctx, to, &flotillav1.LoadRequest{Records: records}) })
		return ctx.Err()
	}
	has, err = l.some(ctx, i, time.Now().UnixMilli(), pages, func(to shardmap.ShardID, r rebuild.Record) error {
		l.written.add(len(r.Name) + len(r.Value))
		return out.add(to, r)
	})
	if err == nil {
		err = out.sendAll()
	}
	if failed := sends.Wait(); failed != nil { // err may only say that the context has ended for it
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
		q.ClusterId, q.Group, q.Shard, q.Backup = l.clusterID, group, uint32(shard), l.backup
		a, err := leader.Load(ctx, q)
		return a.GetCode(), answered(a, err)
	})
}

// sum asks for the digest of a shard.
func (l *loader) sum(ctx context.Context, shard shardmap.ShardID, until int64) (s rebuild.Sum, err error) {
	err = l.askOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		a, err := leader.Sum(ctx, &flotillav1.SumRequest{ClusterId: l.clusterID, Group: group, Shard: uint32(shard), Time: until})
		s = sumOf(a.GetSum())
		return a.GetCode(), answered(a, err)
	})
	return s, err
}

func sumOf(d *flotillav1.CopyDigest) rebuild.Sum {
	return rebuild.Sum{High: d.GetHigh(), Low: d.GetLow(), Count: d.GetCount(), Bytes: d.GetBytes()}
}

// askOwner asks the leader of the group that serves a shard. If the shard has moved, it looks for it again.
func (l *loader) askOwner(ctx context.Context, shard shardmap.ShardID, do func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error)) error {
	var slow slowness // the digest of a large shard takes long
	for began := time.Now(); ; {
		l.mu.Lock()
		id := l.m.Shards[shard].Group
		l.mu.Unlock()
		moved := false
		err := l.replicasOf(id).ask(ctx, func(leader flotillav1.BackupClient) error {
			err := slow.call(ctx, uncompared, func(ctx context.Context) error {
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
