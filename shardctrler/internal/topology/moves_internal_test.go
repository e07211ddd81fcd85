package topology

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestOnlyAServedMoveCanBeFinished(t *testing.T) {
	d := newDraft(&State{Moves: []Move{{ID: 1}, {ID: 2, State: MoveServed}, {ID: 3, State: MoveFailed}}}, 1 /* index */, 0 /* stamp */)
	for id := range OperationID(4) {
		err := d.finishMove(FinishMove{Move: id})
		if m, _ := d.Move(id); m.Forced != (id == 2) || m.Forced != (err == nil) {
			t.Errorf("after FinishMove, move %d is %+v, and the error is %v; want success only for the served move 2", id, m, err)
		}
	}
}

// If the replicas of the config group differ, the map and its users get a new revision: the index of the entry.
func TestADifferentConfigReplicaRenewsTheMap(t *testing.T) {
	d := newDraft(&State{Nodes: []Node{{ID: 1}}, Access: Access{Revision: 3}}, 7 /* index */, 0 /* stamp */)
	d.reportFindings(ReportFindings{Node: 1, Findings: []Finding{{Number: 1, Kind: FindingDifferent, Group: raft.ConfigGroup}}})
	if m := d.Map(); m.Revision != 7 || m.Access.Revision != 7 {
		t.Errorf("the map has revision %d, and its users have %d", m.Revision, m.Access.Revision)
	}
}
