package shardctrler

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/verifier"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Only an operator can recover a group that has permanently lost its majority. The group then continues from one
// replica. The config group chooses that replica, so no two replicas can continue separately. The lost replicas are no
// longer members: if their nodes come back, they delete them.

// carryOutRecover carries out a Recover on the node of the replica.
func carryOutRecover(groups Groups, st GroupStatus, r *flotillav1.Recover) *flotillav1.ExecuteResponse {
	key := raft.ReplicaKey{Group: st.Group, Replica: raft.ReplicaID(r.GetReplica())}
	if key.Replica != st.Self {
		return &flotillav1.ExecuteResponse{Message: fmt.Sprintf("this node has replica %[2]d of group %[1]d", st.Group, st.Self)}
	}
	if err := groups.Recover(key, r.GetEpoch(), raft.ReplicaID(r.GetFloor())); err != nil {
		return &flotillav1.ExecuteResponse{Message: err.Error()}
	}
	return &flotillav1.ExecuteResponse{Accepted: true, Message: "begun"}
}

// recoverGroup handles a request to recover a group on the leader of the config group. In a dry run, it only reports
// which replica it would use.
func (c *Controller) recoverGroup(ctx context.Context, r *flotillav1.RecoverGroup, dryRun bool) (
	*flotillav1.ChangeClusterResponse, error) {
	response := new(flotillav1.ChangeClusterResponse)
	choose := func(s *topology.State) (_ topology.Command, err error) {
		reports := receivedReports(c.collect(ctx, s.Map(), &flotillav1.GetNodeReportRequest{ReplicaOf: r.GetGroup()}))
		var command topology.RecoverGroup
		if response.Recovery, command, err = planRecovery(s, reports, r); err == nil {
			err = s.CheckRecover(command)
		}
		return command, err
	}
	if dryRun {
		s, err := c.leaderState(ctx)
		if err == nil {
			_, err = choose(s)
		}
		return response, err
	}
	outcome, _, err := c.decideOrder(ctx, order{subject: subjectLayout, command: choose, note: func() []byte {
		// Marshal cannot fail, because the message contains only numbers.
		note, _ := proto.Marshal(response)
		return note
	}})
	if err != nil {
		return nil, err
	}
	return response, proto.Unmarshal(outcome.Note, response)
}

// planRecovery chooses the replica to recover a group from, among those that nodes have reported. It refuses if
// these replicas could elect a leader.
func planRecovery(s *topology.State, reports []*flotillav1.NodeReport, r *flotillav1.RecoverGroup) (*flotillav1.Recovery, topology.RecoverGroup, error) {
	command := topology.RecoverGroup{Group: raft.GroupID(r.GetGroup()), Node: raft.NodeID(r.GetNode())}
	g, ok := s.Group(command.Group)
	if !ok || g.ID == raft.ConfigGroup {
		// The group cannot be recovered, and CheckRecover says why.
		return nil, command, s.CheckRecover(command)
	}
	recovery := &flotillav1.Recovery{Group: r.GetGroup()}
	var silentNodes []raft.NodeID
	for _, m := range g.Members {
		i := slices.IndexFunc(reports, func(n *flotillav1.NodeReport) bool { return raft.NodeID(n.GetNodeId()) == m.Node })
		switch {
		case i >= 0 && reports[i].GetReplica().GetReplicaId() == uint64(m.Replica):
			recovery.Replicas = append(recovery.Replicas, reports[i].GetReplica())
		case i >= 0:
			// The node has lost the replica's log.
		case s.IsUp(m.Node):
			silentNodes = append(silentNodes, m.Node)
		default:
			recovery.LostNodes = append(recovery.LostNodes, uint64(m.Node))
		}
	}
	slices.Sort(recovery.LostNodes)
	slices.SortFunc(recovery.Replicas, func(a, b *flotillav1.LocalReplica) int { return cmp.Compare(a.GetNodeId(), b.GetNodeId()) })
	for _, m := range s.Moves {
		if m.Active() && (m.From == g.ID || m.To == g.ID) {
			recovery.Moving = append(recovery.Moving, uint64(m.Shard))
		}
	}
	if err := checkRecoveryNeeded(recovery.Replicas, command, silentNodes); err != nil && (command.Node == 0 || !verifier.HasHalted(s.Map(), g.ID, reports)) {
		return nil, command, err
	}
	chosen, err := chooseReplica(recovery.Replicas, command)
	if err != nil {
		return nil, command, err
	}
	if chosen.GetDamaged() && len(chosen.GetVoters()) == 0 {
		return nil, command, topology.Stalef("the replica on node %d cannot read the membership of group %d, "+
			"so the group cannot continue from it: see \"flotilla group recover --help\"", phrase.Node(chosen.GetNodeId()), command.Group)
	}
	if lacksOwnRecords(chosen, reports) {
		return nil, command, topology.Stalef("the replica on node %d cannot read the group's own records, so group %d cannot continue "+
			"from it: start a node with another replica, or see \"flotilla group recover --help\"", phrase.Node(chosen.GetNodeId()), command.Group)
	}
	command.Node, command.Replica = raft.NodeID(chosen.GetNodeId()), raft.ReplicaID(chosen.GetReplicaId())
	recovery.Node = chosen.GetNodeId()
	return recovery, command, nil
}

// lacksOwnRecords reports whether a replica has damage that a recovery cannot remove, as while its state is copied anew.
func lacksOwnRecords(replica *flotillav1.LocalReplica, reports []*flotillav1.NodeReport) bool {
	for _, r := range reports {
		for _, d := range r.GetChecks().GetDamaged() {
			if d.Group == replica.Group && d.NodeId == replica.NodeId {
				return d.OwnRecords
			}
		}
	}
	return false
}

// checkRecoveryNeeded refuses a recovery that is unnecessary, or that could miss a better replica. silentNodes lists
// the nodes that are up but did not report.
func checkRecoveryNeeded(remaining []*flotillav1.LocalReplica, c topology.RecoverGroup, silentNodes []raft.NodeID) error {
	if len(remaining) == 0 {
		return topology.Stalef("no running node has a replica of group %d: start a node that has one. If all are lost, run \"flotilla group remove %d\", and then \"flotilla shard remake --group %d\"", c.Group, c.Group, c.Group)
	}
	if isBeyondRepair(remaining) {
		return nil
	}
	advice := "the group needs no recovery"
	if !slices.ContainsFunc(remaining, func(l *flotillav1.LocalReplica) bool { return !l.GetDamaged() }) {
		advice = "a recovery is only for a lost majority. For the damaged replicas, run \"flotilla verify\""
	}
	canVote := make(map[uint64]bool)
	for _, replica := range remaining {
		if replica.GetLeads() {
			return topology.Stalef("node %d leads group %d: %s", phrase.Node(replica.GetNodeId()), c.Group, advice)
		}
		canVote[replica.GetReplicaId()] = !replica.GetSuspect()
	}
	majority := func(voters []uint64) (votersUp int, hasMajority bool) {
		for _, id := range voters {
			if canVote[id] {
				votersUp++
			}
		}
		return votersUp, votersUp > len(voters)/2
	}
	latest := slices.MaxFunc(remaining, func(a, b *flotillav1.LocalReplica) int { return cmp.Compare(a.GetEpoch(), b.GetEpoch()) })
	votersUp, hasMajority := majority(latest.GetVoters())
	if _, hasOutgoingMajority := majority(latest.GetOutgoing()); hasMajority && (hasOutgoingMajority || len(latest.GetOutgoing()) == 0) {
		return topology.Stalef("group %d has a majority, %d of %d voters are up: %s", c.Group, votersUp, len(latest.GetVoters()), advice)
	}
	if len(silentNodes) > 0 && c.Node == 0 {
		return topology.Stalef("nodes %v did not report their replicas of group %d: if they have just failed, try again in a few seconds, or name the node to recover from with --from", silentNodes, c.Group)
	}
	return nil
}

// isBeyondRepair reports whether the only voter of a group is damaged. The group has a majority, but only a
// recovery can repair the replica.
func isBeyondRepair(remaining []*flotillav1.LocalReplica) bool {
	return slices.ContainsFunc(remaining, func(l *flotillav1.LocalReplica) bool {
		isOnlyVoter := slices.Equal(l.GetVoters(), []uint64{l.GetReplicaId()}) && len(l.GetOutgoing()) == 0
		hasLaterEpoch := func(o *flotillav1.LocalReplica) bool { return o.GetEpoch() > l.GetEpoch() }
		return l.GetDamaged() && isOnlyVoter && !slices.ContainsFunc(remaining, hasLaterEpoch)
	})
}

// chooseReplica returns the replica on the node that the operator has named, or else the replica with the best log.
// If that replica is damaged and all intact ones have worse logs, either choice loses data, so the operator must
// choose.
func chooseReplica(remaining []*flotillav1.LocalReplica, c topology.RecoverGroup) (*flotillav1.LocalReplica, error) {
	if c.Node != 0 {
		i := slices.IndexFunc(remaining, func(l *flotillav1.LocalReplica) bool { return raft.NodeID(l.GetNodeId()) == c.Node })
		if i < 0 {
			return nil, topology.Stalef("node %d is down or has no replica of group %d: "+
				"choose a node that \"flotilla group recover %d\" lists", phrase.Node(c.Node), c.Group, c.Group)
		}
		return remaining[i], nil
	}
	best := slices.MaxFunc(remaining, compareLogs)
	intact := slices.DeleteFunc(slices.Clone(remaining), (*flotillav1.LocalReplica).GetDamaged)
	if len(intact) == 0 {
		return nil, topology.Stalef("all remaining replicas of group %d are damaged, and the one on node %d has the latest log: "+
			"choose a node with --from, first without --accept-loss", c.Group, phrase.Node(best.GetNodeId()))
	}
	bestIntact := slices.MaxFunc(intact, compareLogs)
	if compareLogs(bestIntact, best) < 0 {
		return nil, topology.Stalef("the replica of group %d on node %d has damaged data, "+
			"and the one on node %d may lack some of its writes: choose a node with --from, first without --accept-loss",
			c.Group, phrase.Node(best.GetNodeId()), phrase.Node(bestIntact.GetNodeId()))
	}
	return bestIntact, nil
}

// compareLogs orders replicas so that the greatest has the best log. It prefers a replica that has lost no log entries,
// then a voter, and then, as an election does, the later last term and the higher last index.
func compareLogs(a, b *flotillav1.LocalReplica) int {
	rank := func(l *flotillav1.LocalReplica) (rank int) {
		if slices.Contains(l.GetVoters(), l.GetReplicaId()) {
			rank++
		}
		if !l.GetSuspect() {
			rank += 2
		}
		return rank
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.GetLastTerm(), b.GetLastTerm()),
		cmp.Compare(a.GetLastIndex(), b.GetLastIndex()))
}

// State is the replicated state of the config group. The recovery of that group reads it from a stopped node.
type State = topology.State

// After a recovery, replica IDs and epochs skip this far past the last known ones, so that none is used twice.
const (
	LostReplicas  = topology.LostReplicas
	RecoverEpochs = topology.RecoverEpochs
)

// RebuildState derives a state of the config group from a shard map, and writes it to b as the state at the given log
// index. It is used to recover a config group that has no readable replica.
func RebuildState(b *statestore.Batch, m *shardmap.Map, index raft.Index) error {
	return topology.Rebuild(b, m, index, time.Now().UnixMilli())
}
