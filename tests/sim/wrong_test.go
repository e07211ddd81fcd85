package sim

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestOnlyARecentHaltExcusesACopyWithoutItsWitness(t *testing.T) {
	x := &wrongRecord{w: new(world), haltedAt: make(map[raft.ReplicaKey]time.Duration)}
	witness := raft.ReplicaKey{Group: 2, Replica: 3}
	for _, step := range []struct {
		after     time.Duration
		damage    raft.Damage
		isExcused bool
	}{{0, raft.Unreadable, false}, {0, raft.Halted, true}, {haltedNewsAge, raft.Whole, true}, {1, raft.Whole, false}} {
		x.w.now += step.after
		x.onSend(&raft.Message{Group: witness.Group, From: witness.Replica, Body: &raft.AppendEntriesReply{Damage: step.damage}})
		if got := x.hasJustHalted(witness); got != step.isExcused {
			t.Errorf("%+v: the copy is excused: %t", step, got)
		}
	}
}
