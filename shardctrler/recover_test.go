package shardctrler

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A Recover is sent to the node of the chosen replica, because the group has no leader.
func TestARecoveryIsSentToItsNode(t *testing.T) {
	r := settledCluster(t)
	g := r.state.Groups[1]
	r.apply(t, topology.RecoverGroup{Group: g.ID, Node: g.Members[1].Node, Replica: g.Members[1].Replica})
	o := r.state.Operations[0]
	b := o.Body.(topology.Recover)
	out := r.turn(NewReconciler(), time.Now(), topology.Observed{})
	if len(out.Sends) != 1 || out.Sends[0].Request.OperationId != uint64(o.ID) || out.Sends[0].To != b.Node {
		t.Fatalf("got the sends %+v, want one to the replica's node", out.Sends)
	}
	if q := out.Sends[0].Request.GetRecover(); q.GetReplica() != uint64(b.Replica) || q.GetEpoch() != b.Epoch || q.GetFloor() != uint64(b.Floor) {
		t.Errorf("the request %+v does not match the operation", q)
	}
}

// A group is recovered from the best log by Raft's election rule, preferring voters and logs that have lost no
// entries. The recovery is refused while a leader could be elected, or while a node does not respond.
func TestWhatAGroupIsRecoveredFrom(t *testing.T) {
	r := settledCluster(t)
	r.apply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 3, State: shardmap.NodeDown}}}})
	type localReplica = flotillav1.LocalReplica
	report := func(node uint64, l *localReplica) *flotillav1.NodeReport {
		l.Group, l.NodeId, l.ReplicaId = 2, node, node
		if l.Voters == nil {
			l.Voters = []uint64{1, 2, 3, 4, 5}
		}
		return &flotillav1.NodeReport{NodeId: node, Replica: l}
	}
	// Node 2 has lost its log.
	withoutLog := &flotillav1.NodeReport{NodeId: 2}
	// damagedAndIntact returns a damaged replica whose log ends at index 10, and an intact one whose log ends at
	// the given index.
	damagedAndIntact := func(lastIndex uint64) []*flotillav1.NodeReport {
		return []*flotillav1.NodeReport{report(1, &localReplica{LastIndex: 10, Damaged: true}), report(2, &localReplica{LastIndex: lastIndex})}
	}
	// Each case ends with the node that the operator names, the node that should be chosen, and a part of the expected
	// refusal. Node 0 means none.
	for _, x := range []struct {
		name        string
		reports     []*flotillav1.NodeReport
		fromNode    uint64
		wantNode    uint64
		wantRefusal string
	}{
		{"a later term", []*flotillav1.NodeReport{report(1, &localReplica{LastTerm: 3, LastIndex: 50}), report(2, &localReplica{LastTerm: 4, LastIndex: 10})}, 0, 2, ""},
		{"a longer log", []*flotillav1.NodeReport{report(2, &localReplica{LastTerm: 4, LastIndex: 10}), report(1, &localReplica{LastTerm: 4, LastIndex: 11})}, 0, 1, ""},
		{"a log that has lost no entries", []*flotillav1.NodeReport{report(1, &localReplica{LastTerm: 9, Suspect: true}), report(2, &localReplica{LastTerm: 4})}, 0, 2, ""},
		{"a voter", []*flotillav1.NodeReport{report(1, &localReplica{LastTerm: 9, Voters: []uint64{2, 3, 4, 5}}), report(2, &localReplica{LastTerm: 4})}, 0, 2, ""},
		{"the operator's choice", []*flotillav1.NodeReport{report(1, &localReplica{LastTerm: 9}), report(2, &localReplica{LastTerm: 4})}, 2, 2, ""},
		{"the last replica, although its log was cut", []*flotillav1.NodeReport{withoutLog, report(1, &localReplica{Voters: []uint64{1}, Suspect: true})}, 0, 1, ""},
		{"intact data, if the logs are equal", damagedAndIntact(10), 0, 2, ""},
		{"intact data with the longer log", damagedAndIntact(11), 0, 2, ""},
		{"intact data with the shorter log", damagedAndIntact(9), 0, 0, "--from"},
		{"intact data with the shorter log, if the operator says so", damagedAndIntact(9), 2, 2, ""},
		{"damaged data, if there is no other", []*flotillav1.NodeReport{report(1, &localReplica{Damaged: true}), withoutLog}, 0, 0, "--from"},
		{"damaged data, if the operator says so", []*flotillav1.NodeReport{report(1, &localReplica{Damaged: true}), withoutLog}, 1, 1, ""},
		{"an unreadable membership", []*flotillav1.NodeReport{report(1, &localReplica{Damaged: true, Voters: []uint64{}}), withoutLog}, 1, 0, "membership"},
		{"a damaged one leads", []*flotillav1.NodeReport{report(1, &localReplica{Damaged: true, Leads: true}), withoutLog}, 0, 0, "flotilla verify"},
		{"nobody", nil, 0, 0, "no running node"},
		{"one leads", []*flotillav1.NodeReport{report(1, &localReplica{Leads: true}), withoutLog}, 0, 0, "needs no recovery"},
		{"a majority", []*flotillav1.NodeReport{report(1, &localReplica{Voters: []uint64{1, 2, 3}}), report(2, &localReplica{Voters: []uint64{1, 2, 3}})}, 0, 0, "needs no recovery"},
		{"a majority of the outgoing voters only", []*flotillav1.NodeReport{report(1, &localReplica{Epoch: 4, Voters: []uint64{4, 5, 6}, Outgoing: []uint64{1, 2, 3}}), report(2, &localReplica{Epoch: 3, Voters: []uint64{1, 2, 3}})}, 0, 2, ""},
		{"one does not answer", []*flotillav1.NodeReport{report(1, &localReplica{})}, 0, 0, "did not report"},
		{"one does not answer, but the operator has chosen a node", []*flotillav1.NodeReport{report(1, &localReplica{})}, 1, 1, ""},
		{"a chosen node without a replica", []*flotillav1.NodeReport{report(1, &localReplica{}), withoutLog}, 2, 0, "choose a node that"},
	} {
		recovery, command, err := planRecovery(r.state, x.reports, &flotillav1.RecoverGroup{Group: 2, Node: x.fromNode})
		switch {
		case x.wantRefusal != "" && (err == nil || !strings.Contains(err.Error(), x.wantRefusal)):
			t.Errorf("%s: planRecovery returned %v, %v; want an error with %q", x.name, recovery, err, x.wantRefusal)
		case x.wantRefusal == "" && (err != nil || recovery.Node != x.wantNode || uint64(command.Node) != x.wantNode || uint64(command.Replica) != x.wantNode):
			t.Errorf("%s: planRecovery returned %v, %+v, %v; want a recovery from node %d", x.name, recovery, command, err, x.wantNode)
		}
	}
}
