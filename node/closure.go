package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These times apply to a node without shards, which has to ask other nodes whether the
// cluster is closed.
const (
	closureAskTimeout = 500 * time.Millisecond
	closureAskPause   = 500 * time.Millisecond
	// closureResponseTTL is how long the node relies on a response.
	closureResponseTTL = 3 * time.Second
)

// closures reports whether the cluster is closed to clients, because it is frozen, a
// standby, or the target of a restore or an import. It serves health checks and clients
// that wait for messages. Requests for keys do not need it, because the groups refuse those
// themselves.
type closures struct {
	flotillav1.UnimplementedClosuresServer
	node *Node

	local  atomic.Pointer[localGroups]
	remote atomic.Pointer[remoteClosure]
	// refreshWanted signals that the method follow should ask another node and update the field remote.
	refreshWanted chan struct{}
}

// localGroups lists the groups of a map that have shards and a voter on this node. Only
// such a replica reliably shows whether the cluster is closed: a group that was added to a
// closed cluster is open, and a learner may have no state yet.
type localGroups struct {
	shardMap *shardmap.Map
	ids      []raft.GroupID
}

// remoteClosure is the response of another node.
type remoteClosure struct {
	closure  *flotillav1.Closure
	received time.Time
}

func newClosures(n *Node) *closures { return &closures{node: n, refreshWanted: make(chan struct{}, 1)} }

// usableGroups returns the local groups whose replicas have not halted.
func (c *closures) usableGroups() []raft.GroupID {
	return slices.DeleteFunc(slices.Clone(c.localGroups()), c.node.kv.Halted)
}

// localGroups returns the groups of the current map that have shards and a voter on this node.
func (c *closures) localGroups() []raft.GroupID {
	m := c.node.ctrl.Maps().Current()
	if m == nil {
		return nil
	}
	if cached := c.local.Load(); cached != nil && cached.shardMap == m {
		return cached.ids
	}
	hasShards := make(map[raft.GroupID]bool)
	for _, a := range m.Shards {
		hasShards[a.Group] = true
	}
	self, _ := c.node.ctrl.Identity()
	votesHere := func(member shardmap.Member) bool { return member.Node == self.Node && !member.Learner }
	local := &localGroups{shardMap: m}
	for _, g := range m.Groups {
		if hasShards[g.ID] && slices.ContainsFunc(g.Members, votesHere) {
			local.ids = append(local.ids, g.ID)
		}
	}
	c.local.Store(local)
	return local.ids
}

// firstClosure returns why the first closed group is closed, or nil if all are open.
func (c *closures) firstClosure(groups []raft.GroupID) *flotillav1.Closure {
	for _, id := range groups {
		if closure := c.node.kv.Closure(id); closure != nil {
			return closure
		}
	}
	return nil
}

// Describe implements flotillav1.ClosuresServer.
func (c *closures) Describe(ctx context.Context, q *flotillav1.DescribeClosureRequest) (*flotillav1.DescribeClosureResponse, error) {
	n := c.node
	if self, known := n.ctrl.Identity(); !known || self.ClusterID != q.GetClusterId() {
		return nil, status.Error(codes.FailedPrecondition, "the node does not belong to that cluster")
	}
	groups := c.usableGroups()
	if len(groups) == 0 && len(c.localGroups()) > 0 {
		return nil, status.Error(codes.Unavailable, "the node's replicas are damaged")
	}
	r := &flotillav1.DescribeClosureResponse{
		Closure:   c.firstClosure(groups),
		Archives:  n.archives.describe(time.Now()),
		MayFreeze: n.servers.guard.Allows(ctx, flotillav1.Backup_Close_FullMethodName),
	}
	if len(groups) > 0 { // The first group is the oldest.
		r.Restored, r.Followed = n.kv.Origin(groups[0])
	}
	return r, nil
}

// checkOpen returns an error unless the cluster is known to take writes from clients.
func (c *closures) checkOpen(ctx context.Context) (err error) {
	groups := c.usableGroups()
	closure := c.firstClosure(groups)
	if len(groups) == 0 {
		closure, err = c.ask(ctx)
	}
	if closure != nil {
		return errors.New(report.GroupClosure(closure, time.Now()).Text())
	}
	return err
}

// Refusal returns why clients should use another cluster, or "" if they may stay. It never
// waits, and is cheap enough for each PUBLISH. A restore or an import is no reason, because
// this cluster is the one that will serve.
func (c *closures) Refusal() string {
	switch closure := c.lastKnown(); closure.GetReason() {
	case flotillav1.Closure_FREEZE:
		return "the cluster is " + protocol.FreezeText(closure.GetName())
	case flotillav1.Closure_FOLLOW:
		return "the cluster is a standby: it serves after flotilla take-over"
	}
	return ""
}

// lastKnown returns the closure of the first usable local group. If there is none, it requests a refresh, and returns the
// recent response of another node. nil means that the cluster is open, or that its state is unknown.
func (c *closures) lastKnown() *flotillav1.Closure {
	for _, id := range c.localGroups() {
		if closure := c.node.kv.Closure(id); !c.node.kv.Halted(id) {
			return closure
		}
	}
	wakeup.Send(c.refreshWanted)
	if last := c.remote.Load(); last != nil && time.Since(last.received) < closureResponseTTL {
		return last.closure
	}
	return nil
}

// follow refreshes c.remote whenever lastKnown asks for it, until ctx ends. So an idle node
// sends no requests.
func (c *closures) follow(ctx context.Context) {
	for tick.Sleep(ctx, closureAskPause) == nil {
		select {
		case <-c.refreshWanted:
		case <-ctx.Done():
			return
		}
		if closure, err := c.ask(ctx); err == nil {
			c.remote.Store(&remoteClosure{closure: closure, received: time.Now()})
		}
	}
}

// ask gets the closure from a voter of a group with shards. The node's ID selects the group, which spreads the load.
func (c *closures) ask(ctx context.Context) (closure *flotillav1.Closure, err error) {
	err = errors.New("no node has shards")
	m := c.node.ctrl.Maps().Current()
	if m == nil || len(m.Shards) == 0 {
		return nil, err
	}
	self, _ := c.node.ctrl.Identity()
	group, _ := m.Group(m.Shards[uint64(self.Node)%uint64(len(m.Shards))].Group)
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		if closure, err = c.askNode(ctx, member.Node, m.ClusterID); err == nil {
			return closure, nil
		}
	}
	return nil, fmt.Errorf("cannot find out whether the cluster serves: %w", err)
}

func (c *closures) askNode(ctx context.Context, id raft.NodeID, cluster string) (*flotillav1.Closure, error) {
	ctx, cancel := context.WithTimeout(ctx, closureAskTimeout)
	defer cancel()
	conn, err := c.node.conns.get(c.node.view.Address(id))
	if err != nil {
		return nil, err
	}
	r, err := flotillav1.NewClosuresClient(conn).Describe(ctx, &flotillav1.DescribeClosureRequest{ClusterId: cluster})
	return r.GetClosure(), err
}
