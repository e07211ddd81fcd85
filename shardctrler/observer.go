package shardctrler

import (
	"context"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Observer follows the status of the cluster. The nodes tell it only what has changed since it asked
// last, so it can ask often. One goroutine at a time uses it.
type Observer struct {
	c     *Controller
	nodes map[raft.NodeID]*observed

	m        *shardmap.Map // of the last answer
	shards   map[raft.GroupID]uint64
	answered []raft.NodeID
	made     map[uint64]madeStatus
	statuses []*flotillav1.GroupStatus // all that were made; never modified
}

// madeStatus is the status of a group, and the leader's report from which it was made; nil: there was none.
type madeStatus struct {
	reported, status *flotillav1.GroupStatus
}

// observed is what a node has told of the groups that it leads.
type observed struct {
	revision uint64 // 0: it does not number them
	groups   map[uint64]*flotillav1.GroupStatus
	ids      []uint64
}

// Observe begins to follow the status of the cluster. There is nothing to close.
func (c *Controller) Observe() *Observer {
	return &Observer{c: c, nodes: make(map[raft.NodeID]*observed), made: make(map[uint64]madeStatus)}
}

// GetStatus returns what Controller.GetStatus does. The caller must not modify Groups. As long as
// no group changes, Groups is the same slice, and a group that does not change is the same pointer.
// Lags are rounded down, and a node that was ready may not be so for some seconds before it says so.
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
func (o *Observer) collect(ctx context.Context, m *shardmap.Map, r *flotillav1.GetStatusRequest) []report {
	return o.c.collectEach(ctx, m, func(node raft.NodeID) *flotillav1.GetNodeReportRequest {
		q := reportRequest(r)
		q.GroupsAfter = new(uint64)
		if known := o.nodes[node]; known != nil {
			*q.GroupsAfter = known.revision
		}
		return q
	})
}

// record keeps what the nodes have told of their groups, and returns the groups that have changed.
func (o *Observer) record(reports []report) (changed map[uint64]bool) {
	changed = make(map[uint64]bool)
	for _, r := range reports {
		if r.report == nil {
			continue
		}
		known := o.nodes[r.node]
		if known == nil {
			known = new(observed)
			o.nodes[r.node] = known
		}
		known.record(r.report, changed)
		r.report.Led = known.ids
	}
	return changed
}

func (n *observed) record(r *flotillav1.NodeReport, changed map[uint64]bool) {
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
func (o *Observer) combine(m *shardmap.Map, reports []report, changed map[uint64]bool) []*flotillav1.GroupStatus {
	answered := make([]raft.NodeID, 0, len(reports))
	for _, r := range reports {
		if r.report != nil {
			answered = append(answered, r.node)
		}
	}
	all := m != o.m || !slices.Equal(answered, o.answered)
	if !all && len(changed) == 0 {
		return o.statuses
	}
	if m != o.m {
		maps.DeleteFunc(o.nodes, func(id raft.NodeID, _ *observed) bool { _, there := m.Node(id); return !there })
		o.m, o.shards = m, shardCounts(m)
		o.statuses = make([]*flotillav1.GroupStatus, len(m.Groups))
	} else {
		o.statuses = slices.Clone(o.statuses)
	}
	o.answered = answered
	for i := range m.Groups {
		if all || changed[uint64(m.Groups[i].ID)] {
			o.statuses[i] = o.statusOf(&m.Groups[i])
		}
	}
	if len(o.made) > len(m.Groups) { // groups were removed
		maps.DeleteFunc(o.made, func(id uint64, _ madeStatus) bool { _, there := m.Group(raft.GroupID(id)); return !there })
	}
	return o.statuses
}

// statusOf returns the status of a group, the same as before if nothing has changed.
func (o *Observer) statusOf(g *shardmap.Group) *flotillav1.GroupStatus {
	var reported *flotillav1.GroupStatus
	for _, node := range o.answered {
		if s := o.nodes[node].groups[uint64(g.ID)]; s != nil && (reported == nil || reported.Term < s.Term) {
			reported = s
		}
	}
	before := o.made[uint64(g.ID)]
	if reported != nil && reported == before.reported && before.status.Shards == o.shards[g.ID] {
		return before.status
	}
	var status *flotillav1.GroupStatus
	if reported == nil {
		status = statusByMap(g)
	} else { // a copy, because others may be reading the report
		status = &flotillav1.GroupStatus{Id: reported.Id, LeaderNode: reported.LeaderNode, Term: reported.Term, Replicas: reported.Replicas,
			Born: reported.Born, Epoch: reported.Epoch, Joint: reported.Joint, Level: reported.Level, BackedUp: reported.BackedUp, Size: reported.Size,
			Closure: reported.Closure, Outgoing: reported.Outgoing}
	}
	status.Shards = o.shards[g.ID]
	o.made[uint64(g.ID)] = madeStatus{reported, status}
	return status
}
