package rsm

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Stats are the metrics of a host. They can be encoded as JSON, for example by package expvar.
type Stats struct {
	// Stats has the counters that Flotilla's own nodes export too.
	multiraft.Stats
	// Unavailable counts the replicas on this node that know no leader, reach no majority, or must not serve.
	Unavailable int
	// Degraded counts the replicas that are available, but whose group has a member that this node does not reach.
	Degraded int
	// LogBytes is the approximate size of the logs of all replicas.
	LogBytes int64
}

// Stats returns the current metrics without asking other nodes. It wakes no idle group. The result is
// zero after the host has closed.
func (h *Host) Stats() Stats {
	if h.lifetime.enter() != nil {
		return Stats{}
	}
	defer h.lifetime.leave()
	stats := Stats{Stats: h.raft.Stats()}
	for _, s := range h.raft.Statuses() {
		g, isOpen := h.find(s.Key.Group)
		switch {
		case !isOpen:
		case s.Leader.Node == 0 || !s.HasQuorum || s.Damage != raft.Whole || g.checkNotFenced(s.Key.Replica) != nil:
			stats.Unavailable++
		case len(unreachableNodes(s)) > 0:
			stats.Degraded++
		}
	}
	for _, bytes := range h.stores.log.Sizes() {
		stats.LogBytes += bytes
	}
	return stats
}

// unreachableNodes returns the nodes of the members that do not answer this node's pings, ascending.
func unreachableNodes(s multiraft.GroupStatus) []raft.NodeID {
	var silentMembers []raft.Member
	for _, m := range s.Members {
		if !m.Alive {
			silentMembers = append(silentMembers, m.Member)
		}
	}
	return nodesOf(silentMembers)
}

// lagByNode returns how many committed entries each member lacks, or nil if the replica does not lead.
func lagByNode(s multiraft.GroupStatus) map[raft.NodeID]uint64 {
	if s.Role != raft.Leader {
		return nil
	}
	lags := make(map[raft.NodeID]uint64)
	for _, m := range s.Members {
		lags[m.Node] = uint64(s.Commit - min(s.Commit, m.Match))
	}
	return lags
}

// Groups lists the groups that this host has opened or has a replica of, ascending. After a restart
// it tells a program which groups to open. It does not ask other nodes.
func (h *Host) Groups() []raft.GroupID {
	if h.lifetime.enter() != nil {
		return nil
	}
	defer h.lifetime.leave()
	var ids []raft.GroupID
	for _, record := range h.raft.Recorded() {
		if !h.ledger.fate(nameOf(record.ID)).isDeleted {
			ids = append(ids, record.ID.Group)
		}
	}
	for _, value := range h.groups.Range {
		if g := value.(*Group); !g.fate().isDeleted {
			ids = append(ids, g.id)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
