package multiraft

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// crashWithoutRecord stops node 3, and makes the applied record of its replica unreadable.
func (w *world) crashWithoutRecord() raft.ReplicaKey {
	key := raft.ReplicaKey{Group: 2, Replica: 3}
	w.nodes[3].states.Flush()
	w.run(5 * time.Second)
	w.crash(3)
	w.nodes[3].states.DamageApplied(key)
	return key
}

func TestAReplicaStartsWithoutItsAppliedRecord(t *testing.T) {
	for _, keep := range []int64{1, 1 << 20} {
		w := newDamageWorld(t, func(o *Options) { o.Limits.FollowerKeepBytes = keep })
		w.group(3, 1, 1, 2, 3)
		w.mustPropose(3, "a")
		w.mustPropose(2, "b")
		last := w.statusOf(1).Last
		w.crashWithoutRecord()
		w.crash(1)
		w.up(3)
		w.mustPropose(3, "b")
		w.run(10 * time.Second)
		if s := w.statusOf(3); s.Damage != raft.Halted || s.Suspect || s.Last != last || s.Leader.Node != 0 || (s.Applied > 0) != (keep == 1) {
			t.Fatalf("want a halted replica with the log through %d that elects nobody: %+v", last, s)
		}

		w.up(1)
		w.untilWhole()
		w.crash(1)
		w.mustPropose(2, "c")
		w.up(1)
		w.same(2, 3)
	}
}

func TestLeftoverStateWithoutItsAppliedRecordIsDeleted(t *testing.T) {
	w := newDamageWorld(t, nil)
	key, n := w.crashWithoutRecord(), w.nodes[3]
	log, err := n.log.Open()
	if err == nil {
		err = log.Remove(key)
	}
	if err != nil {
		t.Fatal(err)
	}
	_ = log.Close()
	w.up(3)
	if n.states.HasDamage(key) {
		t.Error("the state is still there")
	}
}
