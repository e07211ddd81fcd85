package shardctrler

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// These constants limit forwarding. The node that the client has called keeps retrying until the deadline. A node that
// gets a forwarded call tries each likely leader once, and does not retry.
const (
	hopsMax = 3
	// hopsKey is the header that counts how often a call has been forwarded.
	hopsKey = "flotilla-hops"
	// callTimeout applies to calls without a deadline.
	callTimeout = 5 * time.Second
	// forwardTimeout limits the first attempt on another node. It doubles with each retry.
	forwardTimeout    = 2 * time.Second
	forwardBackoffMin = 20 * time.Millisecond
	forwardBackoffMax = 200 * time.Millisecond
)

var (
	errNoMap    = errors.New("this node has no shard map yet")
	errNoLeader = errors.New("this node does not know the leader of the config group")
	errHops     = errors.New("the leader of the config group was not found within 3 hops")
)

// hopsOf returns how many times a call has been forwarded.
func hopsOf(ctx context.Context) int {
	md, _ := metadata.FromIncomingContext(ctx)
	values := md.Get(hopsKey)
	if len(values) == 0 {
		return 0
	}
	hops, err := strconv.Atoi(values[0])
	if err != nil || hops < 0 {
		return hopsMax
	}
	return hops
}

// oneMoreHop returns the context for forwarding a call.
func oneMoreHop(ctx context.Context) context.Context {
	caller := access.CallerOf(ctx)
	md := metadata.Pairs(hopsKey, strconv.Itoa(hopsOf(ctx)+1), access.NameHeader, caller.Name(), access.HostHeader, access.HostOf(caller))
	return orders.ForwardStamp(metadata.NewOutgoingContext(ctx, md))
}

// withCallTimeout gives a call a deadline if it has none.
func withCallTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, callTimeout)
}

// errElsewhere is how a local handler says that this node cannot handle the call, so that it must be forwarded.
var errElsewhere = errors.New("another node has to do this")

// clusterMethod is a method of the Cluster service, with the request type Q and the response type A.
type clusterMethod[Q, A any] = func(flotillav1.ClusterClient, context.Context, Q, ...grpc.CallOption) (A, error)

// forward handles a call of the Cluster service by calling the function local. If that returns errElsewhere,
// forward sends the call to another node.
func forward[Q, A any](ctx context.Context, c *Controller, method clusterMethod[Q, A],
	r Q, local func(context.Context) (A, error)) (A, error) {
	return forwardTo(ctx, c, local, remoteCluster(method, r))
}

// remoteCluster returns a function that makes a call of the Cluster service at another node.
func remoteCluster[Q, A any](method clusterMethod[Q, A], r Q) func(context.Context, grpc.ClientConnInterface) (A, error) {
	return func(ctx context.Context, conn grpc.ClientConnInterface) (A, error) {
		return method(flotillav1.NewClusterClient(conn), ctx, r)
	}
}

// readState is like forward, for a call that only reads the latest state.
func readState[Q, A any](ctx context.Context, c *Controller, method clusterMethod[Q, A],
	r Q, respond func(*topology.State) (A, error)) (A, error) {
	return forward(ctx, c, method, r, func(ctx context.Context) (A, error) {
		s, err := c.latestState(ctx)
		if err != nil {
			var none A
			return none, err
		}
		return respond(s)
	})
}

// forwardTo is like forward, for a call of any service.
func forwardTo[A any](ctx context.Context, c *Controller, local func(context.Context) (A, error), remote func(context.Context, grpc.ClientConnInterface) (A, error)) (A, error) {
	ctx, cancel := withCallTimeout(ctx)
	defer cancel()
	var none A
	if err := c.CheckOpened(); err != nil {
		return none, err
	}
	pauses := backoff.Backoff{First: forwardBackoffMin, Max: forwardBackoffMax, Factor: 1.5}
	for tries, timeout := 0, forwardTimeout; ; tries, timeout = tries+1, 2*timeout {
		viewChanged := c.viewChanged()
		v, err := forwardOnce(ctx, c, timeout, local, remote)
		if err == nil || isFinal(err) || hopsOf(ctx) > 0 {
			return v, c.toStatus(err)
		}
		sleep(ctx, pauses.Delay(tries), viewChanged)
		if ctx.Err() != nil || c.ctx.Err() != nil {
			return none, status.Error(codes.Unavailable, "no node could answer in time: "+status.Convert(toStatus(err)).Message())
		}
	}
}

// isFinal reports whether an error is definitive, so that a retry would not help.
func isFinal(err error) bool {
	if errors.Is(err, topology.ErrNotInitialised) {
		return true
	}
	switch status.Code(toStatus(err)) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown:
		return false
	}
	return true
}

// forwardOnce tries the call locally, and then on each likely leader. The timeout applies to each remote attempt.
func forwardOnce[A any](ctx context.Context, c *Controller, timeout time.Duration,
	local func(context.Context) (A, error),
	remote func(context.Context, grpc.ClientConnInterface) (A, error)) (A, error) {
	v, err := local(ctx)
	if err == nil || !errors.Is(err, errElsewhere) {
		return v, err
	}
	if hopsOf(ctx) >= hopsMax {
		return v, errHops
	}
	lastErr := error(errNoLeader)
	if c.identity().Node == 0 {
		lastErr = c.noCluster()
	}
	for _, node := range c.configLeaders() {
		for _, conn := range c.Conns(node) {
			attemptCtx, cancel := context.WithTimeout(oneMoreHop(ctx), timeout)
			v, err = remote(attemptCtx, conn)
			cancel()
			if err == nil || isFinal(err) || ctx.Err() != nil {
				return v, err
			}
			lastErr = err
		}
	}
	return v, lastErr
}

// configLeaders returns the other nodes that may lead the config group, the most likely
// first.
func (c *Controller) configLeaders() []raft.NodeID {
	id, host, _ := c.parts()
	var leader raft.Member
	if host != nil {
		leader, _, _ = host.Leader(raft.ConfigGroup)
	}
	c.mu.Lock()
	hint := c.leaderHints[raft.ConfigGroup]
	c.mu.Unlock()
	nodes := configNodes(c.maps.Current(), leader.Node, hint)
	return slices.DeleteFunc(nodes, func(n raft.NodeID) bool { return n == id.Node })
}

// propose commits a command and returns its result. It returns errElsewhere if this node does not lead the config
// group.
func (c *Controller) propose(ctx context.Context, command topology.Command) (any, error) {
	leadership, leads := c.currentLeadership()
	if !leads {
		return nil, errElsewhere
	}
	switch s := leadership.machine.State(); {
	case !s.Initialised() || s.Has(protocol.Serving):
		command = withCaller(ctx, command)
	case !isAllowedBelowServing(command):
		return nil, errBelowServing
	}
	select {
	case c.proposalSem <- struct{}{}:
		defer func() { <-c.proposalSem }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	answer, err := leadership.host.Propose(ctx, topology.EncodeCommand(command))
	var notLeader *notLeaderError
	if errors.As(err, &notLeader) || errors.Is(err, errNoReplica) {
		return nil, errElsewhere
	}
	if err != nil {
		return nil, err
	}
	if refusal, ok := answer.(error); ok {
		return nil, refusal
	}
	return answer, nil
}

// latestState returns the latest state of the config group, linearizably. It returns errElsewhere if this node has no
// replica of the config group that can serve such a read.
func (c *Controller) latestState(ctx context.Context) (*topology.State, error) {
	_, host, machine := c.parts()
	if host == nil || machine == nil || machine.halted.Load() {
		return nil, errElsewhere
	}
	if _, _, known := host.Leader(raft.ConfigGroup); !known {
		return nil, errElsewhere
	}
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	if err := host.Barrier(ctx); err != nil {
		if hopsOf(ctx) == 0 {
			return nil, errElsewhere
		}
		return nil, err
	}
	s := machine.State()
	if !s.Initialised() {
		return nil, errElsewhere
	}
	return s, nil
}

// leaderState returns the latest state if this node leads the config group.
func (c *Controller) leaderState(ctx context.Context) (*topology.State, error) {
	if _, leads := c.currentLeadership(); !leads {
		return nil, errElsewhere
	}
	return c.latestState(ctx)
}

// servingState is like leaderState, for callers that take an order or run the planner. It fails below protocol.Serving.
func (c *Controller) servingState(ctx context.Context) (*topology.State, error) {
	s, err := c.leaderState(ctx)
	if err == nil && !s.Has(protocol.Serving) {
		return nil, errBelowServing
	}
	return s, err
}

// toStatus converts an error to a gRPC status, like the package-level function of that name. It also adds node
// names to the errors of the config group.
func (c *Controller) toStatus(err error) error {
	_, _, machine := c.parts()
	if machine == nil {
		return toStatus(err)
	}
	return toStatusWithNames(err, machine.State().Names())
}
