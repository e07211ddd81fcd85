package shardctrler

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// timeCorrectionEvery is the interval between entries while the state's time is ahead of the leader's clock. If the
// clocks were set back, the first entry corrects the state. If only the leader's clock is behind, the entries end each
// hold by their time stamps.
const timeCorrectionEvery = 10 * time.Second

// holdTimer ends holds on time. A hold is a time-limited restriction by an operator: a pause or a cancellation of data
// transfers (copies), or a node's maintenance. The replicated state has no clock, and takes its time from log entries. So a
// hold ends only when the leader proposes an entry, which it does in a turn (one pass) of the reconciler's loop.
type holdTimer struct {
	// correctedAt is when the last entry for a correction was proposed.
	correctedAt time.Time
}

// expire adds the command that ends the holds whose time is up, or else asks for a turn at that time. It also adds the
// command if the clocks were set back. Only a new entry corrects the times in the state, and a paused cluster may write
// no other.
func (t *holdTimer) expire(in TurnInput, out *TurnOutput) {
	now := in.Now.UnixMilli()
	switch expiry := in.State.NextExpiry(); {
	case expiry == 0:
	case expiry <= now:
		out.Commands = append(out.Commands, topology.ExpireHolds{Now: now})
	case topology.ClocksWereSetBack(in.State.Time, now) && in.Now.Sub(t.correctedAt).Abs() >= timeCorrectionEvery:
		t.correctedAt = in.Now
		out.Commands = append(out.Commands, topology.ExpireHolds{Now: now})
	default:
		out.Next = earliest(out.Next, time.UnixMilli(expiry))
	}
}

// needsQuickReports reports whether a membership may change at any moment. A held learner does not count, because it
// may wait for hours.
func needsQuickReports(s *topology.State) bool {
	if len(s.Holds.Replicas) == 0 || len(s.Operations) > 0 {
		return s.MembershipsChanging()
	}
	return hasUnheldLearner(s)
}

func hasUnheldLearner(s *topology.State) bool {
	return slices.ContainsFunc(s.Groups, func(g topology.Group) bool {
		return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool {
			return m.Learner && !s.Holds.HasReplica(raft.ReplicaKey{Group: g.ID, Replica: m.Replica})
		})
	})
}

// isEverythingHeld reports whether copies wait for a pause or a hold, and no other copy runs.
func isEverythingHeld(s *topology.State) bool {
	h := &s.Holds
	if !h.Pause.IsOn() && len(h.Moves)+len(h.Replicas) == 0 {
		return false
	}
	return len(s.MovesUnderWay()) == len(h.Moves) && !hasUnheldLearner(s)
}
