package shardctrler

import (
	"context"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Observer follows the status of the cluster. Nodes send it only the changes since its last request, so frequent
// requests are cheap. It is not safe for concurrent use.
type Observer struct {
	c     *Controller
	nodes map[raft.NodeID]*nodeGroups

	// lastMap is the map that the last status was based on.
	lastMap        *shardmap.Map
	shardCounts    map[raft.GroupID]uint64
	respondedNodes []raft.NodeID
	cache          map[uint64]cachedStatus
	// statuses holds the status of every group. It is replaced, never modified.
	statuses []*flotillav1.GroupStatus
}

// cachedStatus is the status of a group and the leader's report that it was made from. The field reported is nil if
// there was no report.
type cachedStatus struct {
	reported, status *flotillav1.GroupStatus
}

// nodeGroups holds the groups that a node has reported as their leader.
type nodeGroups struct {
	// revision is the revision of the node's last report.
	revision uint64
	groups   map[uint64]*flotillav1.GroupStatus
	ids      []uint64
}

// Observe returns a new Observer, which does not need to be closed.
func (c *Controller) Observe() *Observer {
	return &Observer{c: c, nodes: make(map[raft.NodeID]*nodeGroups), cache: make(map[uint64]cachedStatus)}
}

// GetStatus is like Controller.GetStatus. The caller must not modify the field Groups of the result. That field is the
// same slice as long as no group changes, and an unchanged group keeps its pointer. Lags are rounded down, and a node
// may be shown as ready for a few seconds after it has stopped being ready.
func (o *Observer) GetStatus(ctx context.Context, r *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	m, err := o.c.currentMap()
	if err != nil {
		return nil, toStatus(err)
	}
	reports := o.collect(ctx, m, r)
	changed := o.record(reports)
	return o.c.statusOf(ctx, r, m, reports, o.combine(m, reports, changed)), nil
}

// collect asks all nodes for what has changed.
func (o *Observer) collect(ctx context.Context, m *shardmap.Map, r *flotillav1.GetStatusRequest) []nodeResponse {
	return o.c.collectEach(ctx, m, func(node raft.NodeID) *flotillav1.GetNodeReportRequest {
		request := reportRequest(r)
		request.GroupsAfter = new(uint64)
		if groups := o.nodes[node]; groups != nil {
			*request.GroupsAfter = groups.revision
		}
		return request
	})
}

// record stores the groups that the nodes have reported, and returns those that have changed.
func (o *Observer) record(reports []nodeResponse) (changed map[uint64]bool) {
	changed = make(map[uint64]bool)
	for _, r := range reports {
		if r.report == nil {
			continue
		}
		groups := o.nodes[r.node]
		if groups == nil {
			groups = new(nodeGroups)
			o.nodes[r.node] = groups
		}
		groups.record(r.report, changed)
		r.report.Led = groups.ids
	}
	return changed
}

func (n *nodeGroups) record(r *flotillav1.NodeReport, changed map[uint64]bool) {
	if !r.Partial || n.groups == nil {
		for id := range n.groups {
			changed[id] = true
		}
		n.groups = make(map[uint64]*flotillav1.GroupStatus, len(r.Groups))
	}
	n.revision = r.Revision
	for _, g := range r.Groups {
		n.groups[g.Id] = g
		changed[g.Id] = true
	}
	for _, id := range r.Left {
		delete(n.groups, id)
		changed[id] = true
	}
	if !r.Partial || len(r.Groups)+len(r.Left) > 0 {
		n.ids = slices.AppendSeq(make([]uint64, 0, len(n.groups)), maps.Keys(n.groups))
	}
}

// combine returns the status of all groups of the map, as groupStatuses does.
func (o *Observer) combine(m *shardmap.Map, reports []nodeResponse, changed map[uint64]bool) []*flotillav1.GroupStatus {
	respondedNodes := make([]raft.NodeID, 0, len(reports))
	for _, r := range reports {
		if r.report != nil {
			respondedNodes = append(respondedNodes, r.node)
		}
	}
	rebuildAll := m != o.lastMap || !slices.Equal(respondedNodes, o.respondedNodes)
	if !rebuildAll && len(changed) == 0 {
		return o.statuses
	}
	if m != o.lastMap {
		maps.DeleteFunc(o.nodes, func(id raft.NodeID, _ *nodeGroups) bool { _, exists := m.Node(id); return !exists })
		o.lastMap, o.shardCounts = m, shardCounts(m)
		o.statuses = make([]*flotillav1.GroupStatus, len(m.Groups))
	} else {
		o.statuses = slices.Clone(o.statuses)
	}
	o.respondedNodes = respondedNodes
	for i := range m.Groups {
		if rebuildAll || changed[uint64(m.Groups[i].ID)] {
			o.statuses[i] = o.statusOf(&m.Groups[i])
		}
	}
	// If groups have been removed, drop them from the cache.
	if len(o.cache) > len(m.Groups) {
		maps.DeleteFunc(o.cache, func(id uint64, _ cachedStatus) bool { _, exists := m.Group(raft.GroupID(id)); return !exists })
	}
	return o.statuses
}

// statusOf returns the status of a group. It returns the cached pointer if nothing has changed.
func (o *Observer) statusOf(g *shardmap.Group) *flotillav1.GroupStatus {
	var reported *flotillav1.GroupStatus
	for _, node := range o.respondedNodes {
		if s := o.nodes[node].groups[uint64(g.ID)]; s != nil && (reported == nil || reported.Term < s.Term) {
			reported = s
		}
	}
	cached := o.cache[uint64(g.ID)]
	if reported != nil && reported == cached.reported && cached.status.Shards == o.shardCounts[g.ID] {
		return cached.status
	}
	var status *flotillav1.GroupStatus
	if reported == nil {
		status = statusFromMap(g)
	} else {
		// Copy the report, because other goroutines may be reading it.
		status = &flotillav1.GroupStatus{Id: reported.Id, LeaderNode: reported.LeaderNode, Term: reported.Term, Replicas: reported.Replicas,
			Born: reported.Born, Epoch: reported.Epoch, Joint: reported.Joint, Level: reported.Level, BackedUp: reported.BackedUp, Size: reported.Size,
			Closure: reported.Closure, Outgoing: reported.Outgoing}
	}
	status.Shards = o.shardCounts[g.ID]
	o.cache[uint64(g.ID)] = cachedStatus{reported, status}
	return status
}
