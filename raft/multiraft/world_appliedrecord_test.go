package multiraft

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// crashWithoutRecord stops nodes, and makes each replica's applied record unreadable. That is the record in the state
// store that holds the applied index and membership.
func (w *world) crashWithoutRecord(ids ...raft.NodeID) {
	for _, id := range ids {
		w.nodes[id].states.Flush()
	}
	w.idle(5 * time.Second)
	for _, id := range ids {
		w.crash(id)
		w.nodes[id].states.DamageApplied(replicaOn(id))
	}
}

// A group recovers if only one of its three replicas can still read its applied record.
func TestOneAppliedRecordIsEnough(t *testing.T) {
	// With 1 byte the followers compact their logs, and with 1 MiB they keep all entries.
	for _, keepBytes := range []int64{1, 1 << 20} {
		for _, node3Lags := range []bool{false, true} {
			w := newComparedWorld(t, func(o *Options) { o.Limits.FollowerKeepBytes = keepBytes })
			if node3Lags {
				w.crash(3) // Only a damaged replica can win the next election.
			}
			w.mustPropose(2, "#a")
			w.crashWithoutRecord(1, 2)
			w.startNode(1)
			w.startNode(2)
			if s := w.statusOf(2); s.Damage != raft.Halted || s.Suspect || (s.Applied > 0) != (keepBytes == 1) {
				t.Fatalf("want a halted replica at the start of its log: %+v", s)
			}
			if node3Lags {
				w.startNode(3)
			}
			w.waitUntilUndamaged()
			w.waitForAgreement(2, 12)
			w.wantValues("#a", "xx", "xx", "xx")
		}
	}
}

func TestASurvivorWithoutItsAppliedRecordIgnoresLostReplicas(t *testing.T) {
	w := newDamageWorld(t, func(o *Options) { o.Limits.FollowerKeepBytes = 1 })
	w.crash(1)
	w.crash(2)
	if err := w.nodes[3].host.Recover(replicaOn(3), 1000 /* epoch */, 10 /* floor */); err != nil {
		t.Fatal(err)
	}
	w.idle(20 * time.Second)
	// This write's sync makes the log compaction durable.
	w.propose(3, 2, "b")
	w.crashWithoutRecord(3)
	for _, id := range w.nodeIDs {
		w.startNode(id)
	}
	if log, err := w.nodes[3].store.Load(replicaOn(3)); err != nil || len(log.Memberships) > 0 {
		t.Fatalf("want a log without the entry of the recovery: %+v, %v", log, err)
	}
	w.idle(10 * time.Second)
	if s := w.statusOf(3); s.Membership.Floor != 10 || s.Leader.Node != 3 {
		t.Errorf("the survivor has forgotten its recovery: %+v", s)
	}
}

// logWithoutMemberships keeps no membership at a compaction, like the logs that early releases have stored.
type logWithoutMemberships struct{ Log }

func (l logWithoutMemberships) CompactKeeping(id raft.ReplicaKey, through raft.Index, _ raft.Membership) {
	l.Compact(id, through)
}

// A replica whose log has no membership, and that loses its applied record, knows no members, and must not vote.
func TestAReplicaThatKnowsNoMembersDoesNotVote(t *testing.T) {
	w := newDamageWorld(t, func(o *Options) {
		o.Limits.FollowerKeepBytes = 1
		o.Log = logWithoutMemberships{o.Log}
	})
	w.group(3, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(3, "a")
	w.mustPropose(2, "b")
	last := w.statusOf(1).Last
	w.crashWithoutRecord(3)
	w.crash(1)
	w.startNode(3)
	w.mustPropose(3, "b")
	w.idle(10 * time.Second)
	if s := w.statusOf(3); s.Damage != raft.Halted || s.Suspect || s.Last != last || s.Leader.Node != 0 {
		t.Fatalf("want a halted replica with the log through %d that elects nobody: %+v", last, s)
	}

	w.startNode(1)
	w.waitUntilUndamaged()
	w.crash(1)
	w.mustPropose(2, "c")
	w.startNode(1)
	w.waitForAgreement(2, 3)
}

func TestLeftoverStateWithoutItsAppliedRecordIsDeleted(t *testing.T) {
	w := newDamageWorld(t, nil)
	w.crashWithoutRecord(3)
	key, n := replicaOn(3), w.nodes[3]
	log, err := n.log.Open()
	if err == nil {
		err = log.Remove(key)
	}
	if err != nil {
		t.Fatal(err)
	}
	_ = log.Close()
	w.startNode(3)
	if n.states.HasDamage(key) {
		t.Error("the damaged state of the removed replica still exists after the start")
	}
}
