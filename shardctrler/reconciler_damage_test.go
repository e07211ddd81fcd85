package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestHowLongAReplicaIsUnrepaired(t *testing.T) {
	const notDamaged = -1
	r, began := NewReconciler(), time.Now()
	state := &topology.State{Groups: []topology.Group{{ID: 2, Members: []shardmap.Member{{Replica: 1, Node: 1}}}}}
	// The steps are one minute apart. Each has the leader's term, the replica's lag, the bytes received of a snapshot,
	// whether the leader reports damage, and the expected time for which the replica counts as unrepaired.
	for minute, step := range []struct {
		what                string
		term, lag, received int64
		damaged             bool
		wantMinutes         time.Duration
	}{
		{"the first report", 1, 0, 0, true, 0},
		{"no repair", 1, 0, 0, true, 1},
		{"a snapshot arrives", 1, 0, 500, true, 0},
		{"the next attempt gets no further", 1, 0, 400, true, 3},
		{"a new leader has not heard from the replica yet", 2, 1000, 0, false, 4},
		{"the new leader learns of the damage", 2, 0, 0, true, 5},
		{"repaired, but behind", 2, 1000, 0, false, notDamaged},
		{"new damage", 2, 0, 0, true, 0},
		{"repaired during an election", 3, 0, 0, false, notDamaged},
	} {
		in := TurnInput{Now: began.Add(time.Duration(minute) * time.Minute), State: state, Reports: []*flotillav1.NodeReport{{
			Groups: []*flotillav1.GroupStatus{{Id: 2, Term: step.term,
				Replicas: []*flotillav1.ReplicaStatus{{ReplicaId: 1, MatchLag: step.lag, Damaged: step.damaged}}}},
			Snapshots: []*flotillav1.SnapshotProgress{{Group: 2, ReplicaId: 1, ReceivedBytes: step.received}},
		}}}
		m := r.observe(in).Groups[1].Members[0]
		if m.Damaged != (step.wantMinutes != notDamaged) || m.Unrepaired != max(0, step.wantMinutes)*time.Minute {
			t.Errorf("%s: the member has the wrong Damaged or Unrepaired: %+v", step.what, m)
		}
	}
}
