package shardctrler

import (
	"maps"
	"net"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// capacities remembers the last reported cores and disks of nodes and sizes of groups, so that the planner decides the
// same if a report is missing. The zero value is ready to use.
type capacities struct {
	nodes  map[raft.NodeID]hardware
	groups map[raft.GroupID]topology.GroupSize
}

type hardware struct {
	cores, millicores uint64
	disk              topology.Disk
	movesMax          uint64
	busyMillicores    uint64
}

func (c *capacities) knows(node raft.NodeID) bool {
	_, known := c.nodes[node]
	return known
}

// addTo adds the cores, disks, paces and sizes to an observation.
func (c *capacities) addTo(s *topology.State, reports []*flotillav1.NodeReport, o *topology.Observed) {
	if c.nodes == nil {
		c.nodes = make(map[raft.NodeID]hardware)
	}
	for _, r := range reports {
		c.nodes[raft.NodeID(r.NodeId)] = hardware{
			uint64(r.Cores), uint64(r.Millicores), topology.Disk{Free: r.DiskFree, Total: r.DiskTotal, Reserve: r.DiskReserve},
			movesMaxOf(r, s.Policy), uint64(1000 * max(0, r.Vitals.GetBusyCores())),
		}
	}
	hosts := c.hosts(s, o)
	for i := range o.Nodes {
		n := &o.Nodes[i]
		if h := c.nodes[n.ID]; h.cores > 0 {
			host := hosts[n.ID]
			n.Cores, n.Disk = max(1, h.cores/max(1, host.nodes)), h.disk
			n.Millicores, n.MovesMax = h.millicores, h.movesMax
			n.BusyMillicores, n.HostShareMillicores = h.busyMillicores, host.shareOf(h)
		}
	}
	sizes := make(map[raft.GroupID]topology.GroupSize, len(o.Groups))
	for i := range o.Groups {
		g := &o.Groups[i]
		if !g.Size.Known {
			g.Size = c.groups[g.ID]
		}
		sizes[g.ID] = g.Size
	}
	c.groups = sizes
}

const (
	// movesAtFloor is how many moves a node takes part in, in each direction, when its pace is at the floor.
	movesAtFloor = 2
	// pacePerMove is about what moves of small shards use if they run one after the other. More moves at the same pace would
	// take their steps in bursts, which clients notice.
	pacePerMove = 2 * pace.Floor
	// copyRatePerMove is the part of the setting copy-rate that each running move should get, in bytes a second.
	copyRatePerMove = 2 << 20
)

// movesMaxOf returns how many moves a node's pace and the settings copy-rate and copy-min-rate allow in each direction.
// Running moves share the rate equally, so at a low rate an urgent move would take as long as all of them together.
func movesMaxOf(r *flotillav1.NodeReport, p topology.Policy) uint64 {
	moves := uint64(planner.MovesPerNodeMax)
	if r.BackgroundLimit > 0 {
		limit := max(uint64(r.BackgroundLimit), p.CopyMinRate*uint64(pace.Write(1)))
		moves = min(moves, limit/uint64(pacePerMove))
	}
	if p.CopyRate > 0 {
		moves = min(moves, p.CopyRate/copyRatePerMove)
	}
	return max(moves, movesAtFloor)
}

// hostUse sums up the nodes on one machine, which share its cores.
type hostUse struct{ nodes, busyMillicores uint64 }

// shareOf returns a node's part of the machine in thousandths of a core, or 0 if it is alone there. That is an equal part,
// or its part of the time in use if that is more. So a node is near its limit only if the machine is.
func (u hostUse) shareOf(h hardware) uint64 {
	if u.nodes <= 1 {
		return 0
	}
	all := 1000 * h.cores
	return max(all/u.nodes, all*h.busyMillicores/max(1, u.busyMillicores, h.busyMillicores))
}

// hosts returns the machine of each node.
func (c *capacities) hosts(s *topology.State, o *topology.Observed) map[raft.NodeID]hostUse {
	hosts := make(map[string][]raft.NodeID)
	for _, n := range s.Nodes {
		if host, _, err := net.SplitHostPort(n.Addr); err == nil && n.State != shardmap.NodeRemoved {
			hosts[host] = append(hosts[host], n.ID)
		}
	}
	busy := make(map[raft.NodeID]uint64, len(o.Nodes))
	for _, n := range o.Nodes {
		if n.Alive {
			busy[n.ID] = c.nodes[n.ID].busyMillicores
		}
	}
	uses := make(map[raft.NodeID]hostUse, len(s.Nodes))
	for nodes := range maps.Values(hosts) {
		use := hostUse{nodes: uint64(len(nodes))}
		for _, id := range nodes {
			use.busyMillicores += busy[id]
		}
		for _, id := range nodes {
			uses[id] = use
		}
	}
	return uses
}

// observedSize converts the reported size of a group, which may be nil.
func observedSize(w *flotillav1.GroupSize) topology.GroupSize {
	size, usualBytes := topology.GroupSize{Known: w.GetShards() > 0}, w.GetBytes()
	for _, u := range w.GetUnusual() {
		size.Unusual = append(size.Unusual, topology.ShardSize{Shard: shardmap.ShardID(u.Shard), Bytes: u.Bytes})
		usualBytes -= min(usualBytes, u.Bytes)
	}
	if unusual := uint64(len(size.Unusual)); w.GetShards() > unusual {
		size.Usual = usualBytes / (w.GetShards() - unusual)
	}
	return size
}

// nodeSetAge measures how long the set of nodes that should hold data has been unchanged. The zero value is ready
// to use.
type nodeSetAge struct {
	nodes []raft.NodeID
	since time.Time
}

// update records the current set of nodes, and returns for how long it has been unchanged.
func (m *nodeSetAge) update(now time.Time, s *topology.State) time.Duration {
	var nodes []raft.NodeID
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeRemoved && !n.Drain {
			nodes = append(nodes, n.ID)
		}
	}
	if m.since.IsZero() || !slices.Equal(nodes, m.nodes) {
		m.nodes, m.since = nodes, now
	}
	return now.Sub(m.since)
}
