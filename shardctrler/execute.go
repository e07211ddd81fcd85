package shardctrler

import (
	"context"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Execute carries out an operation, such as a membership change or a shard move, if this node leads the group. Operations
// come from the reconciler, the control loop at the leader of the config group (the cluster's metadata group). A leader
// transfer without an operation ID is an operator's request: the config group records it for the reconciler.
func (c *Controller) Execute(ctx context.Context, r *flotillav1.ExecuteRequest) (*flotillav1.ExecuteResponse, error) {
	id, host, _ := c.parts()
	if host == nil {
		return nil, toStatus(c.noCluster())
	}
	if r.ClusterId != "" && r.ClusterId != id.ClusterID {
		return nil, toStatus(fmt.Errorf("%w: the operation is for %s, this is %s", topology.ErrOtherCluster, r.ClusterId, id.ClusterID))
	}
	if r.OperationId == 0 {
		return c.orderTransfer(ctx, r)
	}
	if r.ClusterId == "" {
		return nil, toStatus(topology.Invalidf("the operation names no cluster"))
	}
	type outcome struct {
		answer *flotillav1.ExecuteResponse
		err    error
	}
	done := make(chan outcome, 1)
	CarryOut(host, c.options.Shards, r, func(answer *flotillav1.ExecuteResponse, err error) { done <- outcome{answer, err} })
	select {
	case o := <-done:
		return o.answer, toStatus(o.err)
	case <-ctx.Done():
		return nil, toStatus(ctx.Err())
	}
}

// CarryOut executes an operation of the reconciler if the local node leads the group. The arguments
// groups and shards give access to that node's replicas. It calls the function done at most once, possibly from another
// goroutine. If the node stops, that call may never come. An error passed to that function means that the request is
// invalid. The response reports every other outcome.
func CarryOut(groups Groups, shards Shards, r *flotillav1.ExecuteRequest, done func(*flotillav1.ExecuteResponse, error)) {
	st, ok := groups.Status(raft.GroupID(r.Group))
	recovery, isRecover := r.Operation.(*flotillav1.ExecuteRequest_Recover)
	switch {
	case !ok:
		done(&flotillav1.ExecuteResponse{Message: fmt.Sprintf("this node has no replica of group %d", r.Group)}, nil)
		return
	case isRecover:
		done(carryOutRecover(groups, st, recovery.Recover), nil)
		return
	case !st.IsLeader:
		err := &notLeaderError{Group: st.Group, Leader: st.Leader.Node}
		done(&flotillav1.ExecuteResponse{Message: err.Error(), LeaderNode: uint64(st.Leader.Node)}, nil)
		return
	}
	finish := func(message string, err error) {
		if err != nil {
			done(&flotillav1.ExecuteResponse{Message: err.Error()}, nil)
			return
		}
		done(&flotillav1.ExecuteResponse{Accepted: true, Message: message, LeaderNode: uint64(st.Leader.Node)}, nil)
	}
	switch op := r.Operation.(type) {
	case *flotillav1.ExecuteRequest_TransferLeader:
		finish(transferLeadership(groups, st, raft.NodeID(op.TransferLeader.GetToNode())))
	case *flotillav1.ExecuteRequest_ChangeMembership:
		changeMembership(groups, st, r.Epoch, mapcodec.DecodeMembers(op.ChangeMembership.GetMembers()), finish)
	case *flotillav1.ExecuteRequest_Birth:
		createShards(shards, st.Group, op.Birth, finish)
	case *flotillav1.ExecuteRequest_ImportShard:
		if op.ImportShard.GetShard() >= shardmap.ShardsMax {
			finish("", topology.Invalidf("there is no shard %d", op.ImportShard.GetShard()))
			return
		}
		shards.Import(st.Group, r.OperationId, op.ImportShard, func(report *flotillav1.MoveReport, err error) {
			if err != nil {
				finish("", err)
				return
			}
			done(&flotillav1.ExecuteResponse{Accepted: true, Message: report.GetPhase(), LeaderNode: uint64(st.Leader.Node), Move: report}, nil)
		})
	case *flotillav1.ExecuteRequest_Settle:
		shards.Settle(st.Group, r.OperationId, op.Settle, func(remaining []*flotillav1.ShardStatus, err error) {
			if err != nil {
				finish("", err)
				return
			}
			answer := &flotillav1.ExecuteResponse{Accepted: true, Message: fmt.Sprintf("it has %d shards", len(remaining)), LeaderNode: uint64(st.Leader.Node), Shards: remaining}
			if !st.isChanging() {
				answer.Epoch = st.Membership.Epoch
			}
			done(answer, nil)
		})
	default:
		done(nil, topology.Invalidf("operation %d is unknown to this version", r.OperationId))
	}
}

// transferLeadership hands leadership over to the replica on a node.
func transferLeadership(groups Groups, st GroupStatus, target raft.NodeID) (string, error) {
	if st.Leader.Node == target {
		return fmt.Sprintf("node %d leads already", target), nil
	}
	i := slices.IndexFunc(st.Membership.Voters, func(m raft.Member) bool { return m.Node == target })
	if i < 0 {
		return "", topology.Stalef("node %d has no voting replica of group %d", phrase.Node(target), st.Group)
	}
	if err := groups.Transfer(st.Group, st.Membership.Voters[i].Replica); err != nil {
		return "", err
	}
	return fmt.Sprintf("node %d hands over to node %d", st.Leader.Node, target), nil
}

// changeMembership proposes a new membership. It is idempotent.
func changeMembership(groups Groups, st GroupStatus, epoch uint64, members []shardmap.Member, finish func(string, error)) {
	current := observedMembers(st)
	switch {
	case st.isChanging():
		finish("a membership change is under way", nil)
		return
	case st.Membership.Epoch > epoch && topology.SameMembers(plainMembers(current), topology.SortedMembers(members)):
		finish("the group has this membership", nil)
		return
	case st.Membership.Epoch > epoch:
		finish("", topology.Stalef("planned for epoch %d, but the group is in epoch %d", epoch, st.Membership.Epoch))
		return
	}
	var voters, learners []raft.Member
	for _, m := range topology.SortedMembers(members) {
		if m.Learner {
			learners = append(learners, raft.Member{Replica: m.Replica, Node: m.Node})
		} else {
			voters = append(voters, raft.Member{Replica: m.Replica, Node: m.Node})
		}
	}
	groups.ChangeMembership(st.Group, epoch, voters, learners, func(err error) { finish("proposed", err) })
}

// createShards gives a new group its first shards. This node must lead the group.
func createShards(shards Shards, group raft.GroupID, b *flotillav1.Birth, finish func(string, error)) {
	ids := make([]shardmap.ShardID, len(b.GetShards()))
	for i, s := range b.GetShards() {
		if s >= shardmap.ShardsMax {
			finish("", topology.Invalidf("there is no shard %d", s))
			return
		}
		ids[i] = shardmap.ShardID(s)
	}
	shards.Birth(group, ids, shardmap.Generation(b.GetGeneration()), func(err error) {
		finish(fmt.Sprintf("born with %d shards of generation %d", len(ids), b.GetGeneration()), err)
	})
}

// orderTransfer records an operator's request for a leader transfer. All other operations
// are planned by the controller.
func (c *Controller) orderTransfer(ctx context.Context, r *flotillav1.ExecuteRequest) (*flotillav1.ExecuteResponse, error) {
	op, ok := r.Operation.(*flotillav1.ExecuteRequest_TransferLeader)
	if !ok {
		return nil, toStatus(topology.Invalidf("a request without an operation ID can only transfer leadership"))
	}
	prefer := topology.Prefer{Group: raft.GroupID(r.Group), Node: raft.NodeID(op.TransferLeader.GetToNode())}
	local := func(ctx context.Context) (*flotillav1.ExecuteResponse, error) {
		command := func(s *topology.State) (topology.Command, error) {
			_, err := c.recordSilent(ctx, s)
			return prefer, err
		}
		_, _, err := c.decideOrder(ctx, order{subject: subjectOf(subjectLayout, "leader", r.Group), command: command})
		if err != nil {
			return nil, err
		}
		return &flotillav1.ExecuteResponse{Accepted: true, Message: "recorded"}, nil
	}
	return forwardOrder(ctx, c, flotillav1.ClusterClient.Execute, r, local)
}

// plainMembers returns the members without the leader's observations.
func plainMembers(members []topology.ObservedMember) []shardmap.Member {
	plain := make([]shardmap.Member, len(members))
	for i, m := range members {
		plain[i] = m.Member
	}
	return plain
}
