package routing

import (
	"cmp"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Package snapshot marks the requests that read one moment together. The router only has to send a request for a view to
// the view's group and nodes, wherever its shard is now, and to remember the position of each group for checked reads.

// Position is a log index that a group has reported.
type Position struct {
	Index uint64
	// Number rises with each report of the group.
	Number uint64
}

// Snapshots is the part of a router that such reads use.
type Snapshots struct{ router *Router }

// SnapshotsOf returns that part.
func SnapshotsOf(r *Router) Snapshots { return Snapshots{r} }

// Position returns the latest position of a group, or zero.
func (s Snapshots) Position(id raft.GroupID) Position {
	r := s.router
	if g := r.routes.group(id); g != nil {
		return g.position
	}
	return Position{}
}

func (s Snapshots) learnPosition(c *Call, p *flotillav1.Response) {
	r := s.router
	if p.GetPosition() == 0 {
		return
	}
	if g := r.routes.group(c.attempt.group); g != nil {
		g.position = Position{Index: p.Position, Number: g.position.Number + 1}
	}
}

// failedSpare is a follower that could not keep a view. It may lag, so the next views try the others first.
type failedSpare struct {
	node raft.NodeID
	at   time.Time
}

const failedSpareMemory = 30 * time.Second

// SpareFailed records a failedSpare.
func (s Snapshots) SpareFailed(now time.Time, id raft.GroupID, node raft.NodeID) {
	if g := s.router.routes.group(id); g != nil {
		g.failedSpare = failedSpare{node, now}
	}
}

// Spares returns the members of a group that seem to work, the nearest first, and its leader last.
func (s Snapshots) Spares(now time.Time, id raft.GroupID) (nodes []raft.NodeID) {
	r := s.router
	g := r.routes.group(id)
	if g == nil {
		return nil
	}
	for _, m := range g.members {
		nodes = append(nodes, m.Node)
	}
	rank := func(node raft.NodeID) int {
		switch {
		case node == cmp.Or(g.leader, g.members[0]).Node:
			return 4
		case s.hasFailed(r.routes.node(node, "")), node == g.failedSpare.node && now.Sub(g.failedSpare.at) < failedSpareMemory:
			return 3
		}
		return s.Distance(node)
	}
	slices.SortStableFunc(nodes, func(a, b raft.NodeID) int { return rank(a) - rank(b) })
	return nodes
}

// Distance is 0 for the router's own node and for Options.PreferNode, 1 within Options.PreferZone, and otherwise 2.
func (s Snapshots) Distance(node raft.NodeID) int {
	r := s.router
	switch {
	case node == r.options.PreferNode || (r.options.Self != nil && node == r.options.Self()):
		return 0
	case r.routes.inZone(Target{Node: node}):
		return 1
	}
	return 2
}

// hasFailed reports whether a node has not responded since its connection broke, or since calls left it for its silence.
func (s Snapshots) hasFailed(node Target) bool {
	r := s.router
	l := r.links[node.Addr]
	return l != nil && (l.delay > 0 || l.silence.isBypassed)
}

// Unsettled returns the shards in which a lane has calls, or writes that may still take effect. Like the
// methods of its router, it must not be called concurrently with them.
func (l *Lane) Unsettled() []shardmap.ShardID { return slices.Sorted(maps.Keys(l.queues)) }

// groupOf returns the group to which a call has to go.
func (r *Router) groupOf(c *Call) raft.GroupID {
	if s := c.Request.GetSnapshot(); s.GetView() != 0 {
		return raft.GroupID(s.Group)
	}
	return r.routes.owner(c.shard)
}

// viewNodes returns the nodes that have the view of a call, or nil if it goes to a leader.
func (c *Call) viewNodes() []uint64 { return c.Request.GetSnapshot().GetNodes() }

// viewAttempts records how the nodes of a view have served a call. Each field is a set of positions in viewNodes.
type viewAttempts struct {
	current uint8
	// failed has the nodes that have failed since the last backoff, and lost those that do not have the view.
	failed, lost uint8
}

// chooseViewNode returns the first node that has not failed. Its address is empty if the map has none.
func (s Snapshots) chooseViewNode(c *Call) (target Target) {
	r := s.router
	v := &c.history.view
	v.current = 0
	for i, node := range c.viewNodes() {
		candidate := r.routes.node(raft.NodeID(node), "")
		if v.failed&(1<<i) == 0 && (v.current == 0 || (s.hasFailed(target) && !s.hasFailed(candidate))) {
			target, v.current = candidate, 1<<i
		}
	}
	return target
}

// viewNodeFailed continues a call after a node of its view has failed. It returns false if the call has no such nodes, or
// if the cause is one that any call may meet.
func (s Snapshots) viewNodeFailed(now time.Time, c *Call, cause Cause, d detail) bool {
	r := s.router
	v, all := &c.history.view, uint8(1<<len(c.viewNodes())-1)
	switch rule := ruleFor(cause); {
	case all == 0, rule.busy, rule.next == actionGiveUp && d.kind != refusals.ViewLost:
		return false
	case d.kind == refusals.ViewLost || cause == CauseNobody || !c.Request.Snapshot.Patient:
		v.lost |= v.current
	}
	switch v.failed |= v.current; {
	case v.lost == all:
		if d.kind != refusals.ViewLost {
			c.history.detail = detail{message: "a node that has the view has failed: " + cmp.Or(d.message, cause.String()), kind: refusals.ViewLost}
		}
		r.finish(now, c, nil, r.failure(c, ReasonInvalid))
	case v.failed == all:
		v.failed = v.lost
		r.backOff(now, c, rule{})
	default:
		r.send(now, c)
	}
	return true
}
