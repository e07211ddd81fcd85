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
	// upkeepEvery is how often a host checks its replicas.
	upkeepEvery = 2 * time.Second
	// stampEvery is how often a busy host issues a stamp, an increasing number that marks the age of its data directory.
	stampEvery = 2 * time.Second
	// upkeepWait is the timeout of maintenance requests.
	upkeepWait = 500 * time.Millisecond

	// extraWitnesses is how many nodes get a host's stamps although they share no group with it; see stampProgress.
	extraWitnesses = 3
)

// upkeep periodically checks the local replicas until the host ends. It deletes those that their groups have removed, and
// asks for the leadership of groups that prefer this node. It does not wake healthy idle groups. A suspect replica has lost
// log entries. A fenced one must not serve, because of a recovery or a deletion of its group.
func (h *Host) upkeep() {
	ctx := h.lifetime.ctx
	for tick.Sleep(ctx, upkeepEvery) == nil {
		for _, s := range h.raft.Statuses() {
			g, ok := h.find(s.Key.Group)
			if ok {
				g.health.suspect.Store(s.Suspect)
			}
			switch {
			case !ok || h.lifetime.leaving.Load():
			case s.Leader.Node == 0 || !s.Membership.IsVoter(s.Key.Replica) || g.checkNotFenced(s.Key.Replica) != nil:
				g.inquire()
				g.checkRemoved(ctx, s.Key.Replica)
			case h.shouldLead(s):
				leadRequest := g.request(opLead, binary.BigEndian.AppendUint64(nil, uint64(s.Key.Replica)))
				// The next round checks whether the transfer succeeded.
				g.callWithin(ctx, upkeepWait, s.Leader.Node, leadRequest)
			}
		}
	}
}

// shouldLead reports whether this node should take over a group. Each group prefers the voter that
// multiraft lets stand for election first, so groups with consecutive ids prefer different nodes.
func (h *Host) shouldLead(s multiraft.GroupStatus) bool {
	voters := s.Membership.Voters
	preferred := voters[uint64(s.Key.Group)%uint64(len(voters))]
	// Do not take over if this node cannot reach a member, because the current leader may be able to reach it.
	hasUnreachable := slices.ContainsFunc(s.Members, func(m multiraft.MemberStatus) bool { return !m.Alive })
	canLead := s.Damage == raft.Whole && !s.Suspect && !h.raft.SlowDisk()
	return preferred.Replica == s.Key.Replica && s.Role == raft.Follower && !hasUnreachable && canLead
}

// checkRemoved asks the leader whether the group has removed the replica, and deletes it if so. This is needed because
// nobody notifies a replica that was down during its removal.
func (g *Group) checkRemoved(ctx context.Context, replica raft.ReplicaID) {
	a, _ := g.search(ctx, upkeepWait, g.request(opMembership, nil))
	if a.status != statusOK {
		return
	}
	m, err := raft.DecodeMembership(a.body)
	if _, isMember := m.Member(replica); err == nil && !isMember && m.Epoch > epochOf(replica) && g.isCurrent(m) {
		g.retire(replica)
	}
}

// stampProgress issues a new stamp whenever the replicas have applied entries, and sends it to some other nodes, the
// witnesses. They can then detect an older copy of the directory, whose latest stamp is lower.
func (h *Host) stampProgress() {
	var appliedAtLastStamp uint64
	for tick.Sleep(h.lifetime.ctx, stampEvery) == nil {
		applied := h.raft.Stats().EntriesApplied
		progressed := applied != appliedAtLastStamp
		if h.stores.identity.flush(progressed) != nil {
			return // The log store has ended the host.
		}
		if progressed {
			h.peers.regreet(h.witnesses())
		}
		appliedAtLastStamp = applied
	}
}

// witnesses returns the nodes that share a group with this host, plus a few others in case there are none. For the
// others it picks the IDs that follow its own, to spread the work over all nodes.
func (h *Host) witnesses() []raft.NodeID {
	partners := h.raft.Partners()
	others := slices.DeleteFunc(h.peers.connected(), func(node raft.NodeID) bool { return slices.Contains(partners, node) })
	start, _ := slices.BinarySearch(others, h.options.Self)
	others = slices.Concat(others[start:], others[:start])
	return append(partners, others[:min(len(others), extraWitnesses)]...)
}
