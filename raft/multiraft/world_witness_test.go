package multiraft

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func keepNoLog(o *Options) { o.Limits.LogKeepBytes = 1 }

// leaveBehind stops a node, and cuts the log that it would need. The world must have been made with keepNoLog.
func (w *world) leaveBehind(id raft.NodeID) {
	w.crash(id)
	for range 50 {
		w.mustPropose(2, "0=new")
	}
	w.run(3 * time.Second)
}

func TestAWrongLeaderSendsNoSnapshotToALaggingFollower(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.leaveBehind(3)
	w.falsify(1, "k9", []byte("w"))
	w.up(3)
	w.run(5 * time.Second)
	w.wantValues("k9", "w", "v", "v")
	if len(w.reports) != 1 {
		t.Errorf("got %d reports, want one of the dispute", len(w.reports))
	}
	w.mustPropose(2, "9=settled")
	w.run(disputePause)
	w.wantValues("k9", "settled", "settled", "settled")
}

func TestASnapshotWithoutAWitnessIsNotDelayed(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.leaveBehind(3)
	w.crash(2)
	w.up(3)
	w.run(time.Second)
	w.wantValues("k0", "new", "new", "new")
	if n := w.nodes[1].host.Stats().UnconfirmedCopies; n != 1 {
		t.Errorf("got %d unconfirmed copies, want 1", n)
	}
}

func TestDamageAtAWitnessDoesNotEndTheComparison(t *testing.T) {
	w := newComparedWorld(t)
	w.falsify(1, "k9", []byte("w"))
	w.nodes[2].states.Damage(replicaOn(2), []byte("k1"), []byte("k2"))
	w.nodes[3].states.Damage(replicaOn(3), []byte("#a"), []byte("#b"))
	w.mustPropose(2, "#a")
	w.run(10 * time.Second)
	w.wantValues("k9", "w", "v", "v")
}

func TestALearnerIsQueuedWhileItsLeaderCompares(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.leaveBehind(3)
	w.up(3)
	leader := w.nodes[1].host
	w.until("the comparison has begun", func() bool { return len(leader.views.kept) > 0 })
	r, _ := leader.find(2)
	r.voters.Store(&[]raft.NodeID{1, 2}) // Only learners are listed.
	if got, want := leader.Snapshots(), []SnapshotProgress{{For: replicaOn(3), Queued: true}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
