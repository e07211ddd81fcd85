package closedstate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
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

// Groups is the part of shardkv.Server that knows why a group is closed to clients (its closure; nil if it is open).
type Groups interface {
	Closure(raft.GroupID) *flotillav1.Closure
	Halted(raft.GroupID) bool
	Origin(raft.GroupID) (name, location string)
}

// Options connects a Tracker with the rest of the node.
type Options struct {
	View   *clusterview.View
	Groups Groups
	// Dial returns the connection to a node's address.
	Dial func(addr string) (grpc.ClientConnInterface, error)
	// Archives returns the latest report of each archive.
	Archives func(now time.Time) []*flotillav1.KnownArchive
	// Allows reports whether the caller of a call may use a gRPC method.
	Allows func(ctx context.Context, method string) bool
}

// Tracker reports whether the cluster is closed to clients, because it is frozen, a
// standby, or the target of a restore or an import. It serves health checks and clients
// that wait for messages. Requests for keys do not need it, because the groups refuse those
// themselves.
type Tracker struct {
	flotillav1.UnimplementedClosuresServer
	options Options

	local  atomic.Pointer[localGroups]
	remote atomic.Pointer[remoteClosure]
	// refreshWanted signals that the method Follow should ask another node and update the field remote.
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

// New returns a tracker. The caller must run its method Follow.
func New(o Options) *Tracker { return &Tracker{options: o, refreshWanted: make(chan struct{}, 1)} }

// usableGroups returns the local groups whose replicas have not halted.
func (c *Tracker) usableGroups() []raft.GroupID {
	return slices.DeleteFunc(slices.Clone(c.localGroups()), c.options.Groups.Halted)
}

// localGroups returns the groups of the current map that have shards and a voter on this node.
func (c *Tracker) localGroups() []raft.GroupID {
	m := c.options.View.Map()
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
	self := c.options.View.Self()
	votesHere := func(member shardmap.Member) bool { return member.Node == self && !member.Learner }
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
func (c *Tracker) firstClosure(groups []raft.GroupID) *flotillav1.Closure {
	for _, id := range groups {
		if closure := c.options.Groups.Closure(id); closure != nil {
			return closure
		}
	}
	return nil
}

// Describe implements flotillav1.ClosuresServer.
func (c *Tracker) Describe(ctx context.Context, q *flotillav1.DescribeClosureRequest) (*flotillav1.DescribeClosureResponse, error) {
	if self, known := c.options.View.Identity(); !known || self.ClusterID != q.GetClusterId() {
		return nil, status.Error(codes.FailedPrecondition, "the node does not belong to that cluster")
	}
	groups := c.usableGroups()
	if len(groups) == 0 && len(c.localGroups()) > 0 {
		return nil, status.Error(codes.Unavailable, "the node's replicas are damaged")
	}
	r := &flotillav1.DescribeClosureResponse{
		Closure:   c.firstClosure(groups),
		Archives:  c.options.Archives(time.Now()),
		MayFreeze: c.options.Allows(ctx, flotillav1.Backup_Close_FullMethodName),
	}
	if len(groups) > 0 { // The first group is the oldest.
		r.Restored, r.Followed = c.options.Groups.Origin(groups[0])
	}
	return r, nil
}

// CheckOpen returns an error unless the cluster is known to take writes from clients.
func (c *Tracker) CheckOpen(ctx context.Context) (err error) {
	groups := c.usableGroups()
	closure := c.firstClosure(groups)
	if len(groups) == 0 {
		closure, err = c.ask(ctx)
	}
	if closure != nil {
		return errors.New(report.ClosedStateOfGroup(closure, time.Now()).Text())
	}
	return err
}

// Refusal returns why clients should use another cluster, or "" if they may stay. It never
// waits, and is cheap enough for each PUBLISH. A restore or an import is no reason, because
// this cluster is the one that will serve.
func (c *Tracker) Refusal() string {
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
func (c *Tracker) lastKnown() *flotillav1.Closure {
	for _, id := range c.localGroups() {
		if closure := c.options.Groups.Closure(id); !c.options.Groups.Halted(id) {
			return closure
		}
	}
	wakeup.Send(c.refreshWanted)
	if last := c.remote.Load(); last != nil && time.Since(last.received) < closureResponseTTL {
		return last.closure
	}
	return nil
}

// Follow refreshes c.remote whenever lastKnown asks for it, until ctx ends. So an idle node
// sends no requests.
func (c *Tracker) Follow(ctx context.Context) {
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
func (c *Tracker) ask(ctx context.Context) (closure *flotillav1.Closure, err error) {
	err = errors.New("no node has shards")
	m := c.options.View.Map()
	if m == nil || len(m.Shards) == 0 {
		return nil, err
	}
	self := c.options.View.Self()
	group, _ := m.Group(m.Shards[uint64(self)%uint64(len(m.Shards))].Group)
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

func (c *Tracker) askNode(ctx context.Context, id raft.NodeID, cluster string) (*flotillav1.Closure, error) {
	ctx, cancel := context.WithTimeout(ctx, closureAskTimeout)
	defer cancel()
	conn, err := c.options.Dial(c.options.View.Address(id))
	if err != nil {
		return nil, err
	}
	r, err := flotillav1.NewClosuresClient(conn).Describe(ctx, &flotillav1.DescribeClosureRequest{ClusterId: cluster})
	return r.GetClosure(), err
}
