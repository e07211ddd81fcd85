package rsm

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	upkeepEvery = 2 * time.Second
	stampEvery  = 2 * time.Second
	upkeepWait  = 500 * time.Millisecond // for an answer

	// extraWitnesses is how many nodes get a host's stamps although they share no group with it.
	extraWitnesses = 3
)

// upkeep looks at the replicas now and then, until the host ends. It wakes no group that is in order.
func (h *Host) upkeep() {
	ctx := h.life.ctx
	for tick.Sleep(ctx, upkeepEvery) == nil {
		for _, s := range h.raft.Statuses() {
			g, ok := h.find(s.Key.Group)
			if ok {
				g.health.suspect.Store(s.Suspect)
			}
			switch {
			case !ok || h.life.leaving.Load():
			case s.Leader.Node == 0 || !s.Membership.IsVoter(s.Key.Replica) || g.fenced(s.Key.Replica) != nil:
				g.inquire()
				g.checkRemoved(ctx, s.Key.Replica)
			case h.shouldLead(s):
				lead := g.request(opLead, binary.BigEndian.AppendUint64(nil, uint64(s.Key.Replica)))
				g.callWithin(ctx, upkeepWait, s.Leader.Node, lead) // the next round sees whether it has worked
			}
		}
	}
}

// shouldLead reports whether this node should take over a group. Each group prefers the voter that
// multiraft lets stand for election first, so groups with consecutive ids prefer different nodes.
func (h *Host) shouldLead(s multiraft.GroupStatus) bool {
	voters := s.Membership.Voters
	preferred := voters[uint64(s.Key.Group)%uint64(len(voters))]
	// A member that this node does not reach may still be served by the present leader.
	unreached := slices.ContainsFunc(s.Members, func(m multiraft.MemberStatus) bool { return !m.Alive })
	fit := s.Damage == raft.Whole && !s.Suspect && !h.raft.SlowDisk()
	return preferred.Replica == s.Key.Replica && s.Role == raft.Follower && !unreached && fit
}

// checkRemoved deletes the replica if the group has removed it. No leader tells that to a replica that
// was away at the time.
func (g *Group) checkRemoved(ctx context.Context, replica raft.ReplicaID) {
	a, _ := g.search(ctx, upkeepWait, g.request(opMembership, nil))
	if a.status != statusOK {
		return
	}
	m, err := raft.DecodeMembership(a.body)
	if _, member := m.Member(replica); err == nil && !member && m.Epoch > epochOf(replica) && g.isCurrent(m) {
		g.retire(replica)
	}
}

// stampProgress gives the directory a new stamp whenever its replicas have moved on, and tells its witnesses. These can
// then recognize an earlier copy of it.
func (h *Host) stampProgress() {
	var stamped uint64
	for tick.Sleep(h.life.ctx, stampEvery) == nil {
		applied := h.raft.Stats().EntriesApplied
		progressed := applied != stamped
		if h.stores.identity.flush(progressed) != nil {
			return // The log store has ended the host.
		}
		if progressed {
			h.peers.regreet(h.witnesses())
		}
		stamped = applied
	}
}

// witnesses returns the partners and some other connected nodes, because a host may be the only member of its groups. It
// takes the IDs that follow its own, so that all nodes share the work.
func (h *Host) witnesses() []raft.NodeID {
	partners := h.raft.Partners()
	others := slices.DeleteFunc(h.peers.connected(), func(node raft.NodeID) bool { return slices.Contains(partners, node) })
	next, _ := slices.BinarySearch(others, h.options.Self)
	others = slices.Concat(others[next:], others[:next])
	return append(partners, others[:min(len(others), extraWitnesses)]...)
}
