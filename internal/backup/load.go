package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

const (
	SlicesAtOnce = 8
	// The slices that are being written share sendsAtOnce concurrent load requests. One slice gets at most
	// sliceSendsMax, which is as much as its group's leader may have in flight to a follower.
	sendsAtOnce   = 32
	sliceSendsMax = 8
	// compareTimeout is how long comparing a slice may take. Keys that expire within that time are not compared.
	compareTimeout = 10 * time.Minute
)

// Contents counts keys, and their bytes.
type Contents struct {
	Keys, Bytes int64
	// omitted counts the keys that a restore of selected keys leaves out, because they belong to a running program.
	omitted int64
}

// Load writes a backup into a cluster, verifies it, and reopens the cluster. If Load is interrupted, calling it again
// with the same backup resumes it.
func (b *RebuiltCluster) Load(ctx context.Context, cluster Cluster, progress Progress) (Contents, error) {
	// Close the cluster again, because groups may have been created since the caller closed it.
	if restored, err := CloseForRestore(ctx, b.Name, cluster); err != nil || restored {
		return Contents{}, err
	}
	contents, err := b.loadAll(ctx, cluster, progress)
	return contents, wrapClosedError(err, b.Name)
}

func (b *RebuiltCluster) loadAll(ctx context.Context, cluster Cluster, progress Progress) (Contents, error) {
	l, err := b.loader(ctx, cluster, progress)
	if err != nil {
		return Contents{}, err
	}
	l.closedFor = b.Name
	l.writeMeter.estimatedBytes = b.bytes
	if err := l.eachSlice(ctx, l.restoreSlice); err != nil {
		return l.restored, err
	}
	m, err := cluster.Map(ctx)
	if err != nil {
		return l.restored, err
	}
	if err := l.checkStillClosed(ctx, m); err != nil {
		return l.restored, err
	}
	if b.BeforeOpening != nil {
		if err := b.BeforeOpening(ctx); err != nil {
			return l.restored, err
		}
	}
	if err := l.markRestored(ctx, m); err != nil {
		return l.restored, err
	}
	return l.restored, l.openAll(ctx, m)
}

// checkStillClosed returns an error if Abandon has emptied a group since its shards were compared. It sends each group
// a load that changes nothing, and that only a closed group accepts.
func (l *Loader) checkStillClosed(ctx context.Context, m *shardmap.Map) error {
	checked := make(map[raft.GroupID]bool)
	for shard, assignment := range m.Shards {
		if checked[assignment.Group] {
			continue
		}
		checked[assignment.Group] = true
		if err := l.Load(ctx, shardmap.ShardID(shard), &flotillav1.LoadRequest{VersionsAfter: 1}); err != nil {
			return err
		}
	}
	return nil
}

// Loader writes a backup into a cluster, and also sends the requests that close the cluster's groups to clients and reopen
// them. The two sides may have different numbers of shards, so it works in slices: a slice is one shard of the side that has
// fewer, with the shards of the other side that hold the same keys.
type Loader struct {
	cluster   Cluster
	clusterID string
	// sharding is that of the target cluster. The source has the same hash.
	sharding shardmap.Sharding
	source   *RebuiltCluster
	// closedFor is the name under which the cluster is closed, or "" if it stays open.
	closedFor string
	// selection selects the keys to restore. nil means all keys.
	selection *KeySelection
	// writeMeter tracks progress, with one part for each slice.
	writeMeter Meter
	scheduler  *sliceScheduler
	Reason     flotillav1.Closure_Reason
	// clockLimit is the time at which the cluster's clock is held while it is closed.
	clockLimit int64
	tokens     fencingTokens

	// mu guards the fields below.
	mu     sync.Mutex
	m      *shardmap.Map
	groups map[raft.GroupID]*replicas
	// restored counts the contents of the slices that are completely restored.
	restored Contents
}

func (b *RebuiltCluster) loader(ctx context.Context, cluster Cluster, progress Progress) (*Loader, error) {
	cluster = ShareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return nil, err
	}
	b, err = b.withHashOf(ctx, m.Sharding())
	if err != nil {
		return nil, err
	}
	l := &Loader{cluster: cluster, clusterID: m.ClusterID, sharding: m.Sharding(), source: b, m: m, groups: make(map[raft.GroupID]*replicas),
		writeMeter: Meter{progress: progress, parts: min(b.Shards, len(m.Shards))}}
	owners := make([]raft.GroupID, l.writeMeter.parts)
	for i := range owners {
		owners[i] = m.Shards[l.targetShards(i)[0]].Group
	}
	l.scheduler = newSliceScheduler(owners)
	return l, nil
}

// eachSlice calls the function do for all slices, several at once.
func (l *Loader) eachSlice(ctx context.Context, do func(context.Context, int) error) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(SlicesAtOnce)
	for _, i := range l.scheduler.order() {
		tasks.Go(func() error { return do(ctx, i) })
	}
	return tasks.Wait()
}

// addRestored counts the contents of a completely restored slice.
func (l *Loader) addRestored(slice Contents) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restored.addContents(slice)
}

// ResponseError returns err, or the error that the response reports, or nil.
func ResponseError(response interface {
	GetCode() flotillav1.Code
	GetMessage() string
}, err error) error {
	if err != nil || response.GetCode() == flotillav1.Code_OK {
		return err
	}
	return refusal(response.GetCode(), response.GetMessage())
}

// restoreSlice restores and verifies one slice: a set of shards of the backup and of the cluster that cover the same
// keys.
func (l *Loader) restoreSlice(ctx context.Context, i int) error {
	expiryCutoff := time.Now().Add(compareTimeout).UnixMilli()
	storedSums, err := l.sums(ctx, i, expiryCutoff)
	if err != nil {
		return err
	}
	if len(storedSums) > 0 {
		// An earlier attempt has written to this slice. Skip the slice if it is complete.
		contents, equal, err := l.compare(ctx, i, storedSums, expiryCutoff)
		if err != nil {
			return err
		}
		if equal {
			hasExpiringKeys, err := l.hasKeysExpiringSoon(ctx, i, contents)
			if err == nil && !hasExpiringKeys {
				l.writeMeter.skipPart()
				l.addRestored(contents)
			}
			if err != nil || !hasExpiringKeys {
				return err
			}
		}
	}
	if err := l.raiseVersions(ctx, i); err != nil {
		return err
	}
	contents, err := l.write(ctx, i)
	if err != nil {
		return err
	}
	l.writeMeter.AddPartSize(contents.Bytes)
	expiryCutoff = time.Now().Add(compareTimeout).UnixMilli()
	storedSums, err = l.sums(ctx, i, expiryCutoff)
	if err != nil {
		return err
	}
	_, equal, err := l.compare(ctx, i, storedSums, expiryCutoff)
	if err == nil && !equal {
		err = fmt.Errorf("what was stored in shard %d differs from the backup", l.targetShards(i)[0])
	}
	if err == nil {
		l.addRestored(contents)
	}
	return err
}

// hasKeysExpiringSoon reports whether the comparison of a slice skipped keys because they expire soon. The argument
// compared counts the keys that were compared.
func (l *Loader) hasKeysExpiringSoon(ctx context.Context, i int, compared Contents) (bool, error) {
	unexpired, err := l.visitRecords(ctx, i, time.Now().UnixMilli(), func(shardmap.ShardID, rebuild.Record) error { return nil })
	return unexpired.Keys > compared.Keys, err
}

// VersionMargin is how far a restore raises the versions of a shard. It allows for those that the shard has issued since
// the backup. It must stay well below 1<<32: a shard that is recreated empty starts its versions 1<<32 higher for each
// generation, and several consecutive restores together must not reach that start.
const VersionMargin = 1 << 31

// raiseVersions raises the versions of a slice above any that clients may know from the backed-up cluster.
func (l *Loader) raiseVersions(ctx context.Context, i int) error {
	highestVersion := uint64(0)
	for _, shard := range l.sourceShards(i) {
		highestVersion = max(highestVersion, l.source.cluster.Version(shard))
	}
	for _, shard := range l.targetShards(i) {
		if err := l.Load(ctx, shard, &flotillav1.LoadRequest{VersionsAfter: highestVersion + VersionMargin}); err != nil {
			return err
		}
	}
	return nil
}

func (l *Loader) targetShards(i int) []shardmap.ShardID {
	return ShardsOfSlice(i, l.sharding.Shards, l.source.Shards)
}
func (l *Loader) sourceShards(i int) []shardmap.ShardID {
	return ShardsOfSlice(i, l.source.Shards, l.sharding.Shards)
}

// ShardsOfSlice returns the shards of slice i in a cluster with n shards. otherShardCount is the number of shards on the
// other side of the copy.
func ShardsOfSlice(i, n, otherShardCount int) (shards []shardmap.ShardID) {
	shardsPerSlice := n / min(n, otherShardCount)
	for s := range shardsPerSlice {
		shards = append(shards, shardmap.ShardID(i*shardsPerSlice+s))
	}
	return shards
}

// sums returns the digests of the cluster's non-empty shards in a slice. They exclude keys that expire by the given
// time.
func (l *Loader) sums(ctx context.Context, i int, expiryCutoff int64) (map[shardmap.ShardID]rebuild.Sum, error) {
	sums := make(map[shardmap.ShardID]rebuild.Sum)
	for _, shard := range l.targetShards(i) {
		s, err := l.Sum(ctx, shard, expiryCutoff)
		if err != nil {
			return nil, err
		}
		if s.Count > 0 {
			sums[shard] = s
		}
	}
	return sums, nil
}

// compare reports whether the cluster's digests of a slice match the backup. It also counts the slice's contents in the
// backup.
func (l *Loader) compare(ctx context.Context, i int, storedSums map[shardmap.ShardID]rebuild.Sum, expiryCutoff int64) (contents Contents, equal bool, err error) {
	want := make(map[shardmap.ShardID]rebuild.Sum)
	contents, err = l.visitRecords(ctx, i, expiryCutoff, func(shard shardmap.ShardID, r rebuild.Record) error {
		s := want[shard]
		r.AddTo(&s)
		want[shard] = s
		return nil
	})
	return contents, maps.Equal(storedSums, want), err
}

// visitRecords visits the backup's records of a slice that are to be restored, and counts them.
func (l *Loader) visitRecords(ctx context.Context, i int, expiryCutoff int64, visit func(shardmap.ShardID, rebuild.Record) error) (contents Contents, err error) {
	for _, pages := range []bool{true, false} {
		kindContents, err := l.visitRecordsOfKind(ctx, i, expiryCutoff, pages, visit)
		if err != nil {
			return contents, err
		}
		contents.addContents(kindContents)
	}
	return contents, nil
}

// visitRecordsOfKind is like visitRecords, but visits either only the pages of large collections, or only the other
// records.
func (l *Loader) visitRecordsOfKind(ctx context.Context, i int, expiryCutoff int64, wantPages bool, visit func(shardmap.ShardID, rebuild.Record) error) (contents Contents, err error) {
	owned := ownedKeys{backup: l.source.cluster}
	for _, shard := range l.sourceShards(i) {
		err := l.source.cluster.Records(shard, expiryCutoff, wantPages, func(r rebuild.Record) error {
			if err := ctx.Err(); err != nil || !l.selection.contains(r.Name) {
				return err
			}
			if l.selection != nil {
				if isOwned, err := owned.contains(r); err != nil || isOwned {
					if !wantPages {
						contents.omitted++
					}
					return err
				}
			}
			contents.addRecord(r, wantPages)
			return visit(l.sharding.Shard(r.Name), r)
		})
		if err != nil {
			return contents, err
		}
	}
	return contents, nil
}

func (c *Contents) addContents(other Contents) {
	c.Keys += other.Keys
	c.Bytes += other.Bytes
	c.omitted += other.omitted
}

func (c *Contents) addRecord(r rebuild.Record, isPage bool) {
	c.Bytes += int64(len(r.Name) + len(r.Value))
	if !isPage && !keyname.IsOwnership(r.Name) {
		c.Keys++
	}
}

// write writes the records of a slice.
func (l *Loader) write(ctx context.Context, i int) (contents Contents, err error) {
	release, err := l.scheduler.acquire(ctx, i)
	if err != nil {
		return contents, err
	}
	defer release()
	// Write the pages first, so that no client sees a collection without its pages.
	for _, pages := range []bool{true, false} {
		kindContents, err := l.writeKind(ctx, i, pages)
		if err != nil {
			return contents, err
		}
		contents.addContents(kindContents)
	}
	return contents, nil
}

// writeKind writes the pages of a slice, or all other records.
func (l *Loader) writeKind(ctx context.Context, i int, wantPages bool) (contents Contents, err error) {
	sends, ctx := errgroup.WithContext(ctx)
	sends.SetLimit(min(sendsAtOnce/l.scheduler.writersMax(), sliceSendsMax))
	out := outbox{batches: make(map[shardmap.ShardID]*batch)}
	out.send = func(shard shardmap.ShardID, records []*flotillav1.LoadRecord) error {
		sends.Go(func() error { return l.Load(ctx, shard, &flotillav1.LoadRequest{Records: records}) })
		return ctx.Err()
	}
	contents, err = l.visitRecordsOfKind(ctx, i, time.Now().UnixMilli(), wantPages, func(shard shardmap.ShardID, r rebuild.Record) error {
		l.writeMeter.Add(len(r.Name) + len(r.Value))
		return out.add(shard, r)
	})
	if err == nil {
		err = out.sendAll()
	}
	// Prefer the error of a request, because err may only be the resulting cancellation.
	if sendErr := sends.Wait(); sendErr != nil {
		err = sendErr
	}
	return contents, err
}

func (l *Loader) replicasOf(id raft.GroupID) *replicas {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups[id] == nil {
		l.groups[id] = &replicas{cluster: l.cluster, id: id, shardMap: l.m}
	}
	return l.groups[id]
}

// Load sends a request to the group of a shard.
func (l *Loader) Load(ctx context.Context, shard shardmap.ShardID, q *flotillav1.LoadRequest) error {
	return l.AskOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		q.ClusterId = l.clusterID
		q.Group = group
		q.Shard = uint32(shard)
		q.Backup = l.closedFor
		response, err := leader.Load(ctx, q)
		return response.GetCode(), ResponseError(response, err)
	})
}

// Sum asks for the digest of a shard.
func (l *Loader) Sum(ctx context.Context, shard shardmap.ShardID, expiryCutoff int64) (s rebuild.Sum, err error) {
	err = l.AskOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error) {
		response, err := leader.Sum(ctx, &flotillav1.SumRequest{ClusterId: l.clusterID, Group: group, Shard: uint32(shard), Time: expiryCutoff})
		s = sumOf(response.GetSum())
		return response.GetCode(), ResponseError(response, err)
	})
	return s, err
}

func sumOf(d *flotillav1.CopyDigest) rebuild.Sum {
	return rebuild.Sum{High: d.GetHigh(), Low: d.GetLow(), Count: d.GetCount(), Bytes: d.GetBytes()}
}

// AskOwner is askOwner for calls of the Backup service.
func (l *Loader) AskOwner(ctx context.Context, shard shardmap.ShardID, do func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (flotillav1.Code, error)) error {
	// Computing the digest of a large shard can take a long time.
	return l.askOwner(ctx, shard, compareTimeout, func(ctx context.Context, group uint64, conn grpc.ClientConnInterface) (flotillav1.Code, error) {
		return do(ctx, group, flotillav1.NewBackupClient(conn))
	})
}

// askOwner calls the leader of the group that serves a shard. If the shard has moved, it refreshes the map and retries.
func (l *Loader) askOwner(ctx context.Context, shard shardmap.ShardID, firstTimeout time.Duration,
	do func(ctx context.Context, group uint64, leader grpc.ClientConnInterface) (flotillav1.Code, error)) error {
	var timeout adaptiveTimeout
	var mapErr error
	for began := time.Now(); ; {
		l.mu.Lock()
		id := l.m.Shards[shard].Group
		l.mu.Unlock()
		moved := false
		err := l.replicasOf(id).tryEachConn(ctx, func(leader grpc.ClientConnInterface) error {
			err := timeout.call(ctx, firstTimeout, func(ctx context.Context) error {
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
			return cmp.Or(mapErr, fmt.Errorf("shard %d is in no group that serves it", shard))
		}
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return err
		}
		// Without a map, try again: the node that has given it so far may be restarting.
		var m *shardmap.Map
		if m, mapErr = l.cluster.Map(ctx); mapErr == nil {
			l.mu.Lock()
			l.m = m
			l.mu.Unlock()
		}
	}
}
