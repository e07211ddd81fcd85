package multiraft

import (
	"maps"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// partners tracks the nodes with which this node shares a group. For each such node it counts the members that the node
// hosts, over all groups.
type partners struct {
	// mu guards members.
	mu      sync.Mutex
	members map[raft.NodeID]int
}

// Partners returns the sorted IDs of the nodes that host a member of any local replica's group, according to that
// replica's membership. The transport must always know whether these nodes are alive. Partners does not wait for the
// workers.
func (h *Host) Partners() []raft.NodeID {
	h.partners.mu.Lock()
	defer h.partners.mu.Unlock()
	return slices.Sorted(maps.Keys(h.partners.members))
}

// replacePartners updates the counts when a group's member list changes from the first list to the second.
func (h *Host) replacePartners(former, members []raft.Member) {
	if h.partners.replace(former, members) && h.opts.OnPartners != nil {
		h.opts.OnPartners()
	}
}

func (p *partners) replace(former, members []raft.Member) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.members == nil {
		p.members = make(map[raft.NodeID]int)
	}
	for _, m := range members {
		p.members[m.Node]++
		changed = changed || p.members[m.Node] == 1
	}
	for _, m := range former {
		p.members[m.Node]--
		if p.members[m.Node] == 0 {
			delete(p.members, m.Node)
			changed = true
		}
	}
	return changed
}
