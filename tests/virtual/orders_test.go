package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/raft"
)

// order is a call that changes the state of the config group, such as an operator's request to drain a node.
type order func(context.Context, *grpc.ClientConn) (proto.Message, error)

// orderOf returns the order that calls a method of a gRPC service with request.
func orderOf[C any, Q, A proto.Message](service func(grpc.ClientConnInterface) C,
	method func(C, context.Context, Q, ...grpc.CallOption) (A, error), request Q) order {
	return func(ctx context.Context, conn *grpc.ClientConn) (proto.Message, error) {
		return method(service(conn), ctx, request)
	}
}

func changeAccess(r *v1.ChangeAccessRequest) order {
	return orderOf(v1.NewAccessClient, v1.AccessClient.ChangeAccess, r)
}

func setUserRequest(name, rule string) *v1.ChangeAccessRequest {
	set := &v1.SetUser{Name: []byte(name), Rules: [][]byte{[]byte(rule)}}
	return &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_SetUser{SetUser: set}}
}

func setUser(name, rule string) order { return changeAccess(setUserRequest(name, rule)) }

func noteRestore(abandoned bool) order {
	note := &v1.RestoreNote{Backup: "backup", Abandoned: abandoned}
	return changeAccess(&v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_Restore{Restore: note}})
}

func setSetting(name, value string) order {
	return orderOf(v1.NewSettingsClient, v1.SettingsClient.SetSetting, &v1.SetSettingRequest{Name: name, Value: value})
}

func changeCluster(r *v1.ChangeClusterRequest) order {
	return orderOf(v1.NewClusterClient, v1.ClusterClient.ChangeCluster, r)
}

func moveShard(shard, to uint64) order {
	return orderOf(v1.NewClusterClient, v1.ClusterClient.MoveShard, &v1.MoveShardRequest{Shard: shard, ToGroup: to})
}

func transferLeader(group, to uint64) order {
	transfer := &v1.ExecuteRequest_TransferLeader{TransferLeader: &v1.TransferLeader{ToNode: to}}
	return orderOf(v1.NewClusterClient, v1.ClusterClient.Execute, &v1.ExecuteRequest{Group: group, Operation: transfer})
}

// orderKind is an order, together with a follow-up order whose effect a delayed copy of the first order would undo.
type orderKind struct {
	name            string
	first, followUp order
	// isRefused is true if the cluster of setUpOrders refuses the first order.
	isRefused bool
}

// setUpOrders creates a cluster in which one node is idle, and returns every kind of order.
func setUpOrders(c *nodetest.Cluster) []orderKind {
	c.Bootstrap(4, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
	c.SetSetting("balancing", "off")
	m := c.Map()
	// The data groups are 2 and 3.
	shardGroup, otherGroup, idleNode := m.Shards[0].Group, 5-m.Shards[0].Group, uint64(0)
	for _, n := range m.Nodes {
		if !slices.ContainsFunc(m.Groups[0].Members, func(r *v1.GroupMember) bool { return r.NodeId == n.Id }) {
			idleNode = n.Id
		}
	}
	leader := c.ID(c.Leader(shardGroup))
	type change = v1.ChangeClusterRequest
	drain := changeCluster(&change{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: idleNode}})
	undrain := changeCluster(&change{Change: &v1.ChangeClusterRequest_UndrainNode{UndrainNode: idleNode}})
	addGroup := changeCluster(&change{Change: &v1.ChangeClusterRequest_AddGroups{AddGroups: 1}})
	removeNode := changeCluster(&change{Change: &v1.ChangeClusterRequest_RemoveNode{RemoveNode: 99}})
	remake := changeCluster(&change{Change: &v1.ChangeClusterRequest_RemakeShard{RemakeShard: 1}})
	removeGroup := changeCluster(&change{Change: &v1.ChangeClusterRequest_RemoveGroup{RemoveGroup: 4}})
	names := &v1.DeleteUsers{Names: [][]byte{[]byte("app")}}
	deleteUser := changeAccess(&v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_DeleteUsers{DeleteUsers: names}})
	stopEnforcing := changeAccess(&v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_Enforce{}})
	recovery := &v1.ChangeClusterRequest_RecoverGroup{RecoverGroup: &v1.RecoverGroup{Group: shardGroup}}
	cancelMove := orderOf(v1.NewClusterClient, v1.ClusterClient.CancelMove, &v1.CancelMoveRequest{MoveId: 1 << 40})
	unrelated := setSetting("replace-after", "1h")
	return []orderKind{
		{name: "set a user", first: setUser("app", "on"), followUp: setUser("app", "off")},
		{name: "set a user without changing it", first: setUser("app", "off"), followUp: setUser("app", "on")},
		{name: "delete a user", first: deleteUser, followUp: setUser("app", "on")},
		{name: "stop enforcing", first: stopEnforcing, followUp: setUser("other", "on")},
		{name: "note a restore", first: noteRestore(false /* abandoned */), followUp: noteRestore(true /* abandoned */)},
		{name: "change a setting", first: setSetting("copy-rate", "1MiB"), followUp: setSetting("copy-rate", "2MiB")},
		{name: "transfer a leader", first: transferLeader(shardGroup, leader), followUp: transferLeader(shardGroup, leader)},
		{name: "move a shard", first: moveShard(0, otherGroup), followUp: moveShard(0, 0)},
		{name: "drain a node", first: drain, followUp: undrain},
		{name: "drain it again", first: drain, followUp: unrelated},
		{name: "end a drain", first: undrain, followUp: unrelated},
		{name: "pause moves", first: pauseMoves(0), followUp: resumeMoves()},
		{name: "resume moves", first: resumeMoves(), followUp: pauseMoves(0)},
		{name: "cancel all moves", first: cancelAllMoves(0), followUp: resumeMoves()},
		{name: "cancel a move", first: cancelMove, followUp: unrelated, isRefused: true},
		{name: "remove a node", first: removeNode, followUp: unrelated, isRefused: true},
		{name: "recover a group", first: changeCluster(&change{Change: recovery}), followUp: unrelated, isRefused: true},
		{name: "remake a shard", first: remake, followUp: unrelated, isRefused: true},
		{name: "add a group", first: addGroup, followUp: unrelated},
		{name: "remove a group", first: removeGroup, followUp: unrelated},
	}
}

// orderEvents returns the events that orders have caused.
func orderEvents(t *testing.T, c *nodetest.Cluster) (events []string) {
	t.Helper()
	response, err := c.ClusterClient(c.Leader(uint64(raft.ConfigGroup))).ListEvents(t.Context(), new(v1.ListEventsRequest))
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range response.Events {
		if e.User != "" {
			events = append(events, fmt.Sprintf("%s %s: %s", e.Kind, e.Subject, e.Reason))
		}
	}
	return events
}

// TestLateCopiesOfOrders replays every attempt of every kind of order at all nodes, after a later order. A copy must
// change nothing. If the order had succeeded, a copy of a numbered attempt must get the same response. All other copies
// must get Aborted, including those of the first attempt, which only fetches the order's number.
func TestLateCopiesOfOrders(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		for _, kind := range setUpOrders(c) {
			var attempts []context.Context
			response, err := orders.Send(t.Context(), orders.New(), func(ctx context.Context) (proto.Message, error) {
				attempts = append(attempts, ctx)
				return kind.first(ctx, c.Conn(len(attempts)%len(c.Nodes)))
			})
			if (err != nil) != kind.isRefused {
				t.Fatalf("the order %q returned %v; want a refusal: %t", kind.name, err, kind.isRefused)
			}
			if _, err := kind.followUp(t.Context(), c.Conn(0)); err != nil {
				t.Fatalf("after %q: %v", kind.name, err)
			}
			eventsBefore := orderEvents(t, c)
			for n, ctx := range attempts {
				for i := range c.Nodes {
					copyResponse, err := kind.first(ctx, c.Conn(i))
					wantSameResponse := n > 0 && !kind.isRefused
					hasOtherResponse := wantSameResponse && (err != nil || !sameOutcome(response, copyResponse))
					isNotAborted := !wantSameResponse && status.Code(err) != codes.Aborted
					if hasOtherResponse || isNotAborted {
						t.Errorf("%s: copy %d gets %v, %v; the order got %v", kind.name, n, copyResponse, err, response)
					}
				}
			}
			if eventsAfter := orderEvents(t, c); len(eventsAfter) != len(eventsBefore) {
				t.Errorf("%s: late copies have caused %q", kind.name, eventsAfter[len(eventsBefore):])
			}
		}
	})
}

// TestALateRegistrationBringsNoOldAddressBack replays a node's registration after the node has registered again with
// another address.
func TestALateRegistrationBringsNoOldAddressBack(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		register := func(addr string) (replay func()) {
			q := &v1.RegisterRequest{RandomId: strings.Repeat("0", 32), Name: "other", Addr: addr,
				Protocol: protocol.Highest, OldestProtocol: protocol.Serving}
			o, lastCtx := orderOf(v1.NewClusterClient, v1.ClusterClient.Register, q), t.Context()
			if _, err := orders.Send(t.Context(), orders.New(), func(ctx context.Context) (proto.Message, error) {
				lastCtx = ctx
				return o(ctx, c.Conn(0))
			}); err != nil {
				t.Fatal(err)
			}
			return func() { o(lastCtx, c.Conn(0)) }
		}
		register("10.9.0.1:1")
		replaySecond := register("10.9.0.2:1")
		register("10.9.0.3:1")
		replaySecond()
		if c.Map().Nodes[1].Addr != "10.9.0.3:1" {
			t.Errorf("the node is %v, want its third address", c.Map().Nodes[1])
		}
	})
}

// sameOutcome compares two responses, and ignores the parts that describe the current state.
func sameOutcome(a, b proto.Message) bool {
	switch a := a.(type) {
	case *v1.ClusterSettings, *v1.HoldsResponse:
		return true
	case *v1.ChangeAccessResponse:
		return a.Deleted == b.(*v1.ChangeAccessResponse).Deleted
	}
	return proto.Equal(a, b)
}

// TestAnAbandonedOrderDoesNotUndoALaterOne delays an order whose sender has given up, so that it has not taken effect
// when a later order on the same subject does. The delayed order must be refused. Delayed orders on other subjects
// must still succeed.
func TestAnAbandonedOrderDoesNotUndoALaterOne(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		holdBack := func(o order) (deliver func() error) {
			var heldCtx context.Context
			orders.Send(s.ctx, orders.New(), func(ctx context.Context) (proto.Message, error) {
				if stamp, _ := orders.StampOf(ctx); stamp.IsNumbered {
					heldCtx = ctx
					return nil, context.DeadlineExceeded
				}
				return o(ctx, s.Conn(0))
			})
			if heldCtx == nil {
				s.t.Fatal("the order has taken effect without a number")
			}
			return func() error { _, err := o(heldCtx, s.Conn(1)); return err }
		}
		admin := s.dial(2)
		s.mustDo(admin, "ACL SETUSER app off")
		deliverApp, deliverApple := holdBack(setUser("app", "on")), holdBack(setUser("apple", "on"))
		deliverSetting := holdBack(setSetting("replace-after", "1h"))
		s.mustDo(admin, "ACL SETUSER app off") // a no-op, but it must still supersede the delayed order
		if err := deliverApp(); status.Code(err) != codes.Aborted {
			s.t.Errorf("the late order gets %v, want Aborted", err)
		}
		if err := errors.Join(deliverApple(), deliverSetting()); err != nil {
			s.t.Errorf("the orders on other subjects get %v, want success", err)
		}
	})
}
