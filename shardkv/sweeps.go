package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// sweepsMax limits the sweeps in progress on a node.
	sweepsMax = 1024
	// leaseSweepsReserve is how many more may run for virtual etcds, so that hashes cannot crowd them out.
	leaseSweepsReserve = 256
	sweepTimeoutMs     = 2_000
)

// sweep removes the expired fields of hashes, and the expired leases of virtual etcds (etcd stores that
// Flotilla emulates in its keys), if this node leads their group. It passes the key lists of owners to the reaper. A
// sweep may fail or be skipped, because the state machine reports the key again.
func (s *Server) sweep(g *group, keys [][]byte) {
	host := s.host.Load()
	if host == nil || s.options.Send == nil || !g.leads() {
		return
	}
	for _, key := range keys {
		if id, isKeyList := ownership.OfKeyList(key); isKeyList {
			s.reaper.OnDue(id)
			continue
		}
		limit, isUrgent := int64(sweepsMax), machine.HoldsLease(key)
		if isUrgent {
			limit += leaseSweepsReserve
		}
		if s.sweeps.Add(1) > limit {
			s.sweeps.Add(-1)
			continue
		}
		db, name := keyname.Split(key)
		run := &flotillav1.Run{Args: batches.SweepCommand(name), Keys: []uint32{1}, Database: uint32(db)}
		s.options.Send(&flotillav1.Request{
			Shard:     uint64(s.shardOf(key)),
			Ops:       []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}},
			TimeoutMs: sweepTimeoutMs,
		}, func(_ *flotillav1.Response, err error) {
			s.sweeps.Add(-1)
			if isUrgent && err == nil && s.ctx.Err() == nil {
				// The sweep may have left work that is due. Only the next entry reports that, and an idle group would
				// write none until the next due check.
				s.commitTimeIfDue(host, g)
			}
		})
	}
}

// leaderTerm is a Raft term of a group, with the time of the first batch that this node has run in it.
type leaderTerm struct {
	term         raft.Term
	firstBatchAt int64
	// closed says whether and why the group was closed to clients at that time.
	closed *machine.ClosedState
}

// firstBatchTime returns the time of the first batch that this node has run in the current
// term. For a while after that time, a sweep does not expire the leases of virtual etcds,
// because nobody could renew them during the election. The time starts again when the group is
// closed to clients or reopened, for the same reason.
func (g *group) firstBatchTime(now int64) int64 {
	term, _ := g.leadership()
	r := g.leaderTerm.Load()
	if closed := g.machine.closedState(); r == nil || r.term != term || r.firstBatchAt > now || r.closed != closed {
		r = &leaderTerm{term, now, closed}
		g.leaderTerm.Store(r)
	}
	return r.firstBatchAt
}
