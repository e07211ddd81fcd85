package client

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Node is a node of the cluster. It can be the key of a map.
type Node struct {
	ID   raft.NodeID
	Name string
	Zone string
	// Addr and RedisAddr are the addresses that the node advertises for its gRPC port and its Redis port.
	Addr, RedisAddr string
}

// Route says where the keys of a shard are.
type Route struct {
	// Shard never changes for a key. InShard takes it, and Event has it too.
	Shard int
	// Group is the group that serves the shard. It is 0 while a new cluster has not assigned the shard.
	Group raft.GroupID
	// Leader is the node to which the client sends the shard's writes. It is zero while no leader is known, as during an
	// election.
	Leader Node
	// Replicas lists the nodes with a voting replica of the group, including those that are down.
	Replicas []Node
}

// Locate returns the route of a key, which need not exist. It names the leader that the client's own requests use.
//
// If no leader is known, Locate waits like any other call. When its time is up, it returns an error that matches
// ErrUnavailable, together with the rest of the route if that is known.
//
// The first call makes the client follow the cluster as Routes does, until a minute after the last call. Meanwhile Locate
// sends no request, and reflects an election or a move within a second. A route can still be out of date by the time you
// use it, so treat it as a hint.
func (c *Client) Locate(ctx context.Context, key string) (Route, error) {
	view, shards, err := c.routes.locate(ctx, c.database, []string{key})
	var route Route
	if view.shardMap != nil {
		route = view.route(shards[0])
	}
	if err != nil {
		route.Leader = Node{}
		return route, fmt.Errorf("locate %q: %w", clip(key), err)
	}
	return route, nil
}

// GroupByNode groups keys by the nodes that lead their shards, all as of one time. The keys of a node keep their order,
// including duplicates. It waits and fails like Locate, until all keys have a leader.
func (c *Client) GroupByNode(ctx context.Context, keys ...string) (map[Node][]string, error) {
	view, shards, err := c.routes.locate(ctx, c.database, keys)
	if err != nil {
		return nil, fmt.Errorf("group keys by node: %w", err)
	}
	byNode := make(map[Node][]string)
	for i, key := range keys {
		leader := nodeOf(view.shardMap, view.leaders[view.owners[shards[i]]].Leader)
		byNode[leader] = append(byNode[leader], key)
	}
	return byNode, nil
}

const (
	// firstRoutesWait is how long Routes waits for all leaders before it yields for the first time.
	firstRoutesWait = time.Second
	// routesPause is the time between two looks at the routes. It bounds the work while they keep changing.
	routesPause = 20 * time.Millisecond
)

// Routes follows the routes of all shards. It first yields all of them, indexed by shard. After that it yields those whose
// group, leader or replicas have changed, sorted by shard. It does so within a second of an election or of the hand-off
// of a shard, even if the client sends no requests, and wakes no idle group. If the loop's body is slow, it gets the
// latest routes, and skips those in between.
//
// The sequence ends with an error: that of ctx, ErrClosed, or ErrUnavailable if the client gets no shard map within
// Options.Timeout. Once it has begun, it outlasts any failure of the cluster.
//
// If Options.Dialer neither is nor embeds a GRPCDialer, the client gets no announcements. It then asks each group's leader
// about once a second, and needs a few seconds to notice a frozen one.
func (c *Client) Routes(ctx context.Context) iter.Seq2[[]Route, error] {
	return func(yield func([]Route, error) bool) {
		if err := c.routes.yieldChanges(ctx, c.database, func(routes []Route) bool { return yield(routes, nil) }); err != nil {
			yield(nil, fmt.Errorf("routes: %w", err))
		}
	}
}

// yieldChanges implements Client.Routes. It returns nil if the function yield has returned false.
func (t *routeTracker) yieldChanges(ctx context.Context, database int, yield func([]Route) bool) error {
	mapper := keyMapper{database: database}
	if err := mapper.err(); err != nil {
		return err
	}
	m, err := t.waitMap(ctx)
	if err != nil {
		return err
	}
	defer t.addIterator()()
	shards := everyShard(m)
	patience := time.After(firstRoutesWait)
	var yielded routeView
	for {
		changed := t.changed.Wait()
		view := t.view(shards)
		if view.shardMap != nil && (patience == nil || len(view.unsettled(shards)) == 0) {
			patience = nil
			if routes := view.changesSince(yielded, shards); len(routes) > 0 && !yield(routes) {
				return nil
			}
			yielded = view
		}
		if err := tick.Sleep(ctx, routesPause); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-patience:
			patience = nil
		case <-ctx.Done():
			return ctx.Err()
		case <-t.client.ctx.Done():
			return ErrClosed
		}
	}
}

func everyShard(m *shardmap.Map) []shardmap.ShardID {
	shards := make([]shardmap.ShardID, len(m.Shards))
	for i := range shards {
		shards[i] = shardmap.ShardID(i)
	}
	return shards
}

// answerAgeMax is how long a leader's response vouches for it if nodes announce none.
const answerAgeMax = time.Second

// routeView is a copy of the router's routes for some shards.
type routeView struct {
	// shardMap is nil if the router has no map yet. The other fields are empty then.
	shardMap *shardmap.Map
	// takenAt is a reading of Options.Clock.
	takenAt time.Time
	owners  map[shardmap.ShardID]raft.GroupID
	// hinted lists the shards whose group the router knows only from a response of their previous group.
	hinted  []shardmap.ShardID
	leaders map[raft.GroupID]routing.Leadership
}

func newRouteView(table routing.Table, now time.Time, shards []shardmap.ShardID) routeView {
	v := routeView{shardMap: table.Map(), takenAt: now}
	if v.shardMap == nil {
		return v
	}
	v.owners = make(map[shardmap.ShardID]raft.GroupID, min(len(shards), len(v.shardMap.Shards)))
	v.leaders = make(map[raft.GroupID]routing.Leadership)
	for _, shard := range shards {
		group, isHint := table.Owner(shard)
		v.owners[shard] = group
		if isHint {
			v.hinted = append(v.hinted, shard)
		}
		if _, ok := v.leaders[group]; !ok {
			v.leaders[group] = table.Leadership(group)
		}
	}
	return v
}

// onePerGroup returns the first of the shards for each group that matches.
func (v routeView) onePerGroup(shards []shardmap.ShardID, matches func(routing.Leadership) bool) (found []shardmap.ShardID) {
	seen := make(map[raft.GroupID]bool)
	for _, shard := range shards {
		if group := v.owners[shard]; !seen[group] && matches(v.leaders[group]) {
			seen[group] = true
			found = append(found, shard)
		}
	}
	return found
}

// unsettled returns one of the shards for each group whose leader is unknown, or may have changed unnoticed.
func (v routeView) unsettled(shards []shardmap.ShardID) []shardmap.ShardID {
	return v.onePerGroup(shards, func(l routing.Leadership) bool {
		isCurrent := l.IsAnnounced || v.takenAt.Sub(l.AnsweredAt) < answerAgeMax
		return l.Leader.Addr == "" || !isCurrent
	})
}

func (v routeView) route(shard shardmap.ShardID) Route {
	r := v.groupRoute(v.owners[shard])
	r.Shard = int(shard)
	return r
}

// groupRoute returns what the routes of a group's shards have in common.
func (v routeView) groupRoute(id raft.GroupID) Route {
	r := Route{Group: id, Leader: nodeOf(v.shardMap, v.leaders[id].Leader)}
	group, _ := v.shardMap.Group(id)
	for _, member := range group.Members {
		if !member.Learner {
			r.Replicas = append(r.Replicas, nodeOf(v.shardMap, routing.Target{Node: member.Node}))
		}
	}
	return r
}

// changesSince returns the routes that differ from those of an earlier view of the same shards. If that view is zero, it
// returns all routes.
func (v routeView) changesSince(old routeView, shards []shardmap.ShardID) (routes []Route) {
	isSameGroup := make(map[raft.GroupID]bool)
	for group := range old.leaders {
		a, b := old.groupRoute(group), v.groupRoute(group)
		isSameGroup[group] = a.Leader == b.Leader && slices.Equal(a.Replicas, b.Replicas)
	}
	for _, shard := range shards {
		if group := v.owners[shard]; group != old.owners[shard] || !isSameGroup[group] {
			routes = append(routes, v.route(shard))
		}
	}
	return routes
}

// nodeOf describes a target. The map may lack the node, if a response has named a new one.
func nodeOf(m *shardmap.Map, target routing.Target) Node {
	n, ok := m.Node(target.Node)
	if !ok {
		return Node{ID: target.Node, Addr: target.Addr}
	}
	return Node{ID: n.ID, Name: n.Name, Zone: n.Zone, Addr: n.Addr, RedisAddr: n.RespAddr}
}
