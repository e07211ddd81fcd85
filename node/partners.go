package node

import (
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// allPartnersMax is the cluster size up to which all nodes ping each other.
	allPartnersMax = 5
	// partnersMin is how many nodes even a node without groups pings. Their clocks can then
	// outvote its own, and it can tell whether it is cut off.
	partnersMin = 2
)

// partnersOf returns the nodes that a node has to ping: those with which it shares a group. knownMembers
// are the nodes in the memberships of its replicas. The map m may be older or newer than those memberships,
// so both count. m may be nil. Further nodes are added as allPartnersMax and partnersMin require.
func partnersOf(self raft.NodeID, knownMembers []raft.NodeID, m *shardmap.Map) []raft.NodeID {
	partners := slices.Clone(knownMembers)
	var others []raft.NodeID
	if m != nil {
		for key := range m.Replicas(self) {
			group, _ := m.Group(key.Group)
			for _, member := range group.Members {
				partners = append(partners, member.Node)
			}
		}
		for _, n := range m.Nodes {
			if n.ID != self && n.State != shardmap.NodeRemoved {
				others = append(others, n.ID)
			}
		}
	}
	slices.Sort(partners)
	partners = slices.DeleteFunc(slices.Compact(partners), func(id raft.NodeID) bool { return id == self })
	slices.Sort(others)
	next, _ := slices.BinarySearch(others, self)
	for _, id := range slices.Concat(others[next:], others[:next]) {
		if (len(partners) < partnersMin || len(others) < allPartnersMax) && !slices.Contains(partners, id) {
			partners = append(partners, id)
		}
	}
	return partners
}

// followPartners tells the transport which nodes to ping, until ctx ends. The leader of the
// config group also watches all other nodes.
func (n *Node) followPartners(ctx context.Context) {
	maps := n.ctrl.Maps()
	for {
		changed := maps.Changed()
		if host := n.host.Load(); host != nil {
			self, _ := n.ctrl.Identity()
			leader, _, known := host.Leader(raft.ConfigGroup)
			n.transport.SetPartners(partnersOf(self.Node, host.Partners(), maps.Current()))
			n.transport.WatchAll(known && leader.Node == self.Node)
		}
		select {
		case <-changed:
		case <-n.partnersWake:
		case <-ctx.Done():
			return
		}
	}
}

// partnersChanged wakes followPartners. It does not block.
func (n *Node) partnersChanged() {
	wakeup.Send(n.partnersWake)
}
