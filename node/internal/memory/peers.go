package memory

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Peers tracks the memory of the other nodes, because the smallest node limits the requests of all. The shard map
// decides which nodes count. Gossip only supplies their sizes.
type Peers struct {
	// sizes is the result of the last update.
	sizes atomic.Pointer[peerSizes]

	// mu guards announced.
	mu sync.Mutex
	// announced holds what each node of the map has announced last, in bytes. A node that is down keeps its entry, because
	// it must apply the requests of its absence when it returns.
	announced map[raft.NodeID]int
}

// peerSizes describes the other nodes that count, that is, that may have to apply a request. It is zero if none is known.
type peerSizes struct {
	smallest admit.Peer
	// largest is the memory of the largest node, in bytes.
	largest int
	// selfCounts is true if this node counts for the others.
	selfCounts bool
}

// Update takes in a new map or a change of gossip's members. All members must be nodes of the map.
func (p *Peers) Update(m *shardmap.Map, self raft.NodeID, members []gossip.Member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.announced == nil {
		p.announced = make(map[raft.NodeID]int)
	}
	for _, member := range members {
		p.announced[member.Node] = int(min(int64(member.MemoryMiB)<<20, math.MaxInt))
	}
	hosts := nodesThatApply(m)
	sizes := &peerSizes{selfCounts: hosts[self]}
	listed := make(map[raft.NodeID]int, len(m.Nodes))
	for _, node := range m.Nodes {
		bytes := p.announced[node.ID]
		listed[node.ID] = bytes
		if node.ID == self || bytes == 0 || !hosts[node.ID] {
			continue
		}
		sizes.largest = max(sizes.largest, bytes)
		if sizes.smallest.Peak == 0 || bytes < sizes.smallest.Peak {
			sizes.smallest = admit.Peer{Name: node.Name, Peak: bytes}
		}
	}
	p.announced = listed
	p.sizes.Store(sizes)
}

// nodesThatApply returns the nodes that may have to apply a client's request: those with a replica of a data group, and
// those that are up, which may get one at any time.
func nodesThatApply(m *shardmap.Map) map[raft.NodeID]bool {
	nodes := make(map[raft.NodeID]bool, len(m.Nodes))
	for _, node := range m.Nodes {
		nodes[node.ID] = node.State == shardmap.NodeUp
	}
	for _, g := range m.Groups {
		for _, member := range g.Members {
			nodes[member.Node] = nodes[member.Node] || g.ID != raft.ConfigGroup
		}
	}
	return nodes
}

func (p *Peers) current() peerSizes {
	if sizes := p.sizes.Load(); sizes != nil {
		return *sizes
	}
	return peerSizes{}
}

// Smallest implements admit.Options.SmallestPeer.
func (p *Peers) Smallest() admit.Peer { return p.current().smallest }

// Warnings warns if this node's memory (ownPeak, in bytes) limits the size of requests in the whole cluster. It ignores
// differences below a tenth, as between machines of the same size.
func (p *Peers) Warnings(ownPeak int) []string {
	sizes := p.current()
	own := admit.LargestRequestFor(ownPeak)
	possible := min(admit.LargestRequestFor(sizes.largest), limits.RequestBytesMax)
	if !sizes.selfCounts || own > possible-possible/10 {
		return nil
	}
	return []string{fmt.Sprintf("its memory of %s limits requests in the whole cluster to %s, although other nodes could take %s: "+
		"raise its --memory, or drain it", bytesize.Text(ownPeak), bytesize.Text(own), bytesize.Text(possible))}
}
