package multiraft

import (
	"maps"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
)

// partners counts the members that the groups of this node have on each node.
type partners struct {
	mu      sync.Mutex // guards members
	members map[raft.NodeID]int
}

// Partners returns the nodes with a member of a group that runs here, ascending, as the replicas' own
// memberships have them. The transport must know at all times whether these are alive. It does not wait
// for the workers.
func (h *Host) Partners() []raft.NodeID {
	h.partners.mu.Lock()
	defer h.partners.mu.Unlock()
	return slices.Sorted(maps.Keys(h.partners.members))
}

// replacePartners counts the members of a replica's group in place of its former ones.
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
		if p.members[m.Node]--; p.members[m.Node] == 0 {
			delete(p.members, m.Node)
			changed = true
		}
	}
	return changed
}
