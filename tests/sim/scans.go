package sim

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// With Options.Scans the cluster has no clients. Instead, a scanner asks all replicas for merged pages, while it writes,
// deletes, clears and restores keys in two databases, and while the usual faults and moves happen. The caches of names
// have tiny segments and little memory. A manual server compares each merged page with a scan of each shard in the same
// view, and panics if they differ.
//
// The scanner also does the first scan of a named lock; see firstscan.go.

// scanEvery is the longest interval between two turns of the scanner.
const scanEvery = 10 * time.Millisecond

// scanner does not look at merged pages, except to count them.
type scanner struct{ w *world }

// onlyScans changes the profile for Options.Scans.
func (p *profile) onlyScans(pick func(n int) int) {
	p.clients = 0
	p.faults[faultClientCut] = 0
	p.groups = max(p.groups, 2)
	p.shards = 16
	p.smallLogs = true
	p.eagerTrims = true
	p.flushTimeMax = 5 * time.Millisecond
	p.duration = 3 * time.Second
	p.moveEvery = []time.Duration{100 * time.Millisecond, 400 * time.Millisecond}[pick(2)]
	p.nameCacheBytes = []int{2 << 10, 8 << 10, 1 << 20}[pick(3)]
}

func (s scanner) begin() {
	s.w.every(func() time.Duration { return s.w.upTo(scanEvery) }, s.turn)
	// A follower that lags gets a snapshot while it has cached names.
	s.w.every(func() time.Duration { return s.w.between(maxLag, maxLag*3/2) }, s.w.lagTurn)
}

func (s scanner) canAsk(n *node) bool {
	return !s.w.done && n != nil && n.up() && n.pausedUntil <= s.w.now && n.host != nil && n.control.shardMap != nil
}

func (s scanner) turn() {
	w := s.w
	n := w.anyUp()
	if !s.canAsk(n) {
		return
	}
	switch {
	case w.phase != phaseFaulty || w.chance(60):
		s.scan(n)
	case w.chance(10):
		s.restore(n)
	case w.chance(20):
		newLockCaller(s).join(n)
	default:
		n.request(s.write(), func(*flotillav1.Response, error) {})
	}
	n.runUntilIdle()
}

// name returns a random stored name of at least the given length.
func (s scanner) name(db, lengthMin int) []byte {
	name := make([]byte, lengthMin+s.w.rng.IntN(3))
	for i := range name {
		name[i] = "\x00ab\xff"[s.w.rng.IntN(4)]
	}
	return keyname.InDatabase(db, name)
}

func (s scanner) shardOf(key []byte) shardmap.ShardID { return shardmap.Shard(key, s.w.profile.shards) }

func (s scanner) write() *flotillav1.Request {
	rng := s.w.rng
	db := rng.IntN(2)
	key := s.name(db, 1)
	op := new(flotillav1.Op)
	switch kind := rng.IntN(100); {
	case kind < 55:
		op.Op = &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Value: key}}
	case kind < 70:
		op.Op = &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, TtlMs: 1 + rng.Int64N(500)}}
	case kind < 80:
		op.Op = &flotillav1.Op_Append{Append: &flotillav1.Append{Key: key, Value: key}}
	case kind < 94:
		op.Op = &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}
	case kind < 98:
		op.Op = &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Prefix: s.name(db, 1)}}
	default:
		// This is what FLUSHALL sends to each shard.
		op.Op = &flotillav1.Op_Clear{Clear: new(flotillav1.Clear)}
	}
	q := &flotillav1.Request{Shard: uint64(s.shardOf(key)), Ops: []*flotillav1.Op{op}}
	s.w.note("write", 0, q.Shard, 0, q.String)
	return q
}

// restore loads a record as a restore of single keys does. It only succeeds if the node leads the key's group.
func (s scanner) restore(n *node) {
	key := s.name(s.w.rng.IntN(2), 1)
	q := &flotillav1.LoadRequest{
		ClusterId: clusterID, Group: uint64(n.control.ownerOf(s.shardOf(key))), Shard: uint32(s.shardOf(key)),
		Records: []*flotillav1.LoadRecord{{Name: key, Value: key}},
	}
	s.w.note("load", n.num, q.Group, uint64(q.Shard), q.String)
	n.callBackup(func(ctx context.Context, service flotillav1.BackupServer) { _, _ = service.Load(ctx, q) })
}

// scan asks the node's own replica of a group for a merged page, whether or not that leads.
func (s scanner) scan(n *node) {
	w, m := s.w, n.control.shardMap
	group := m.Shards[w.rng.IntN(len(m.Shards))].Group
	var run []uint32
	for shard := range m.Shards {
		// Sometimes list a wrong shard or omit one, as a client with an old map does.
		if (m.Shards[shard].Group == group) != w.chance(3) {
			run = append(run, uint32(shard))
		}
	}
	if len(run) < 2 || group == 0 || group == raft.ConfigGroup {
		return
	}
	db := w.rng.IntN(2)
	scan := &flotillav1.Scan{Prefix: s.name(db, 0), Reverse: w.chance(50), KeysOnly: w.chance(20), CountOnly: w.chance(10)}
	if w.chance(50) {
		scan.Prefix = keyname.InDatabase(db, nil)
		scan.Start = s.name(db, 0)
	}
	if w.chance(20) {
		scan.End = s.name(db, 1)
	}
	q := &flotillav1.Request{Group: uint64(group), Follower: w.chance(70), Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: scan}}}}
	if w.chance(40) {
		q.Consistency = flotillav1.Consistency_STALE
		q.StalenessMs = 10_000
	}
	merge := flotillav1.FurtherShards_MERGE_FIRST_KEYS
	if w.chance(30) {
		merge = flotillav1.FurtherShards_MERGE_IF_ALL_FIT
	}
	shardscan.AddMergedRun(q, run, merge, 1+w.rng.IntN(20))
	w.note("scan", n.num, uint64(group), uint64(len(run)), q.String)
	n.kv.Submit(context.Background(), []*flotillav1.Request{q}, s.onResponse)
}

func (s scanner) onResponse(r *flotillav1.Response) {
	if !r.FurtherMerged {
		return
	}
	s.w.counts.Merged++
	s.w.counts.MergedKeys += int(r.Results[0].Count)
	if s.w.phase == phaseHealed {
		s.w.history.opsSinceHeal++
	}
}
