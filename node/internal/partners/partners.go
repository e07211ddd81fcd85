package partners

import (
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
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

// Maps is the source of the shard map; see shardctrler.MapSource.
type Maps interface {
	Current() *shardmap.Map
	Changed() <-chan struct{}
}

// Pinger is the part of transport.Transport that pings.
type Pinger interface {
	SetPartners([]raft.NodeID)
	WatchAll(isWatcher bool)
}

// Options connects a Follower with the rest of the node.
type Options struct {
	Self func() raft.NodeID
	Maps Maps
	// Host returns nil before the node has an identity.
	Host   func() *multiraft.Host
	Pinger Pinger
}

// Follower keeps the partners of a node up to date.
type Follower struct {
	options Options
	// wake signals that the method Run may have work.
	wake chan struct{}
}

// New returns a follower. The caller must run it.
func New(o Options) *Follower { return &Follower{options: o, wake: make(chan struct{}, 1)} }

// Run tells the transport which nodes to ping, until ctx ends. The leader of the
// config group also watches all other nodes.
func (f *Follower) Run(ctx context.Context) {
	maps := f.options.Maps
	for {
		changed := maps.Changed()
		if host := f.options.Host(); host != nil {
			self := f.options.Self()
			leader, _, known := host.Leader(raft.ConfigGroup)
			f.options.Pinger.SetPartners(partnersOf(self, host.Partners(), maps.Current()))
			f.options.Pinger.WatchAll(known && leader.Node == self)
		}
		select {
		case <-changed:
		case <-f.wake:
		case <-ctx.Done():
			return
		}
	}
}

// Wake wakes Run. It does not block.
func (f *Follower) Wake() {
	wakeup.Send(f.wake)
}
