package multiraft

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// keepNoLog makes hosts keep no entries for lagging members, so that those need a snapshot.
func keepNoLog(o *Options) { o.Limits.LogKeepBytes = 1 }

// leaveBehind stops a node, and compacts the log entries that it would need. The world must use keepNoLog.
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
	w.corrupt(1, "k9", []byte("w"))
	w.startNode(3)
	w.run(5 * time.Second)
	w.wantValues("k9", "w", "v", "v")
	if len(w.reports) != 1 {
		t.Errorf("got %d reports, want one about the dispute", len(w.reports))
	}
	w.mustPropose(2, "9=settled")
	w.idle(repair.DisputePause)
	w.wantValues("k9", "settled", "settled", "settled")
}

// The nodes 1 and 2 have the same wrong record, so node 2 would confirm the snapshot for node 5.
func TestASnapshotDecidesNoDisputeAmongFiveVoters(t *testing.T) {
	w := newWorld(t, 5, func(o *Options) {
		withPeers(o)
		keepNoLog(o)
	})
	w.group(2, 1 /* preferred */, 1, 2, 3, 4, 5)
	w.mustPropose(2, "9=v")
	w.idle(15 * time.Second)
	w.leaveBehind(5)
	w.corrupt(1, "k9", []byte("w"))
	w.corrupt(2, "k9", []byte("w"))
	if v := w.trust(0); v[0].Finding != Disputed {
		t.Fatalf("got the verdicts %+v, want a dispute", v)
	}
	w.startNode(5)
	w.idle(5 * time.Second)
	if w.nodes[5].host.Stats().SnapshotsInstalled > 0 {
		t.Fatal("a snapshot was sent during the dispute")
	}
	w.trust(3)
	w.idle(10 * time.Second)
	w.wantValues("k9", "v", "v", "v", "v", "v")
}

func TestADisputeDoesNotKeepTheLog(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k9", []byte("w"))
	w.haltOn(3)
	w.idle(10 * time.Second)
	if r, _ := w.nodes[1].host.find(2); len(w.reports) == 0 || r.keepAllUntil.After(w.now) {
		t.Errorf("after %d reports of a dispute, the leader keeps its whole log for another %v", len(w.reports), r.keepAllUntil.Sub(w.now))
	}
}

// A record of the leader goes wrong at each moment of a snapshot in turn. It is the first key, which is read first.
func TestARecordThatGoesWrongDuringASnapshotGetsNoMajority(t *testing.T) {
	for delay := time.Duration(0); ; delay += 4 * time.Millisecond {
		w := newComparedWorld(t, keepNoLog)
		w.leaveBehind(3)
		w.startNode(3)
		w.run(delay)
		if w.nodes[3].host.Stats().SnapshotsInstalled > 0 {
			return
		}
		w.corrupt(1, "!first", []byte("w"))
		w.idle(3 * time.Second)
		if _, err := w.nodes[1].host.Compare(t.Context(), 2, nil); err != nil {
			t.Fatal(err)
		}
		if _, isCopied, _ := w.stateOf(3).Get([]byte("!first")); isCopied || w.stateOf(2).Different() {
			t.Fatalf("after %v: the record was copied: %t, the right replica was outvoted: %t", delay, isCopied, w.stateOf(2).Different())
		}
	}
}

func TestASnapshotWithoutAWitnessIsNotDelayed(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.leaveBehind(3)
	w.crash(2)
	w.startNode(3)
	w.run(time.Second)
	w.wantValues("k0", "new", "new", "new")
	if n := w.nodes[1].host.Stats().UnconfirmedCopies; n != 1 {
		t.Errorf("got %d unconfirmed copies, want 1", n)
	}
}

func TestDamageAtAWitnessDoesNotEndTheComparison(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k9", []byte("w"))
	w.nodes[2].states.Damage(replicaOn(2), []byte("k1"), []byte("k2"))
	w.nodes[3].states.Damage(replicaOn(3), []byte("#a"), []byte("#b"))
	w.mustPropose(2, "#a")
	w.run(10 * time.Second)
	w.wantValues("k9", "w", "v", "v")
}

func TestALearnerIsQueuedWhileItsLeaderCompares(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.leaveBehind(3)
	// A marked leader compares the replicas first.
	if err := w.stateOf(1).SetUnconfirmed(true); err != nil {
		t.Fatal(err)
	}
	w.startNode(3)
	leader := w.nodes[1].host
	w.until("the comparison has begun", func() bool { return len(leader.views.kept) > 0 })
	r, _ := leader.find(2)
	// Make replica 3 look like a learner, because Snapshots lists only learners.
	r.voters.Store(&[]raft.NodeID{1, 2})
	if got, want := leader.Snapshots(), []SnapshotProgress{{For: replicaOn(3), Queued: true}}; !slices.Equal(got, want) {
		t.Errorf("Snapshots returned %v, want %v", got, want)
	}
}

// haltOn makes a follower halt at a write.
func (w *world) haltOn(id raft.NodeID) {
	w.nodes[id].states.Damage(replicaOn(id), []byte("#a"), []byte("#b"))
	w.mustPropose(2, "#a")
	w.until("the replica halts", func() bool { return w.statusOf(id).Damage == raft.Halted })
}

func TestARepairWaitsForAWitnessThatRestarts(t *testing.T) {
	for name, damage := range map[string]func(*comparedWorld){
		"patch":    func(w *comparedWorld) { w.damage("k9", 3) },
		"snapshot": func(w *comparedWorld) { w.haltOn(3) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newComparedWorld(t)
			w.corrupt(1, "k9", []byte("w"))
			w.crash(2)
			damage(w)
			w.idle(repair.WitnessTimeout / 2)
			w.startNode(2)
			w.idle(2 * repair.WitnessTimeout)
			w.wantValues("k9", "w", "v", "v")
		})
	}
}

func TestASnapshotWaitsForAWitnessOnlyForAWhile(t *testing.T) {
	w := newComparedWorld(t)
	w.crash(2)
	w.haltOn(3)
	w.idle(repair.WitnessTimeout + 5*time.Second)
	w.wantValues("#a", "xx", "x", "xx")
}

// Node 1 has a wrong key k25, which lies in node 3's unreadable range. Node 3 can still tell that it has no such key, so
// it must dispute the records that node 1 supplies.
func TestAReceiverContradictsAnUnconfirmedCopy(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k25", []byte("w"))
	w.crash(2)
	w.damageRange(3, "k2", "k3")
	w.idle(3 * repair.WitnessTimeout)
	w.wantValues("k25", "w", "", "")
	if len(w.reports) == 0 {
		t.Error("the dispute was not reported")
	}
}

// trust compares the keys from k9 on, and resolves any dispute in favor of the given node.
func (w *world) trust(id raft.NodeID) []Verdict {
	w.t.Helper()
	c, err := w.nodes[w.leader(2)].host.CompareTrusting(w.t.Context(), 2, statestore.KeyRange{Lo: []byte("k9")}, id)
	if err != nil {
		w.t.Fatal(err)
	}
	return c.Replicas
}

func TestAnOperatorDecidesADispute(t *testing.T) {
	// The map gives the value of k9 that all replicas must end up with if the operator trusts a node.
	for trusted, want := range map[raft.NodeID]string{1: "w", 2: "v"} {
		for _, halts := range []bool{false, true} {
			w := newComparedWorld(t, keepNoLog)
			w.corrupt(1, "k9", []byte("w"))
			if halts {
				w.haltOn(3)
			} else {
				w.leaveBehind(3)
				w.startNode(3)
			}
			w.idle(5 * time.Second)
			if v := w.trust(3); v[0].Finding != Disputed || !v[2].NeedsCopy {
				t.Fatalf("trusting a replica that cannot be read gave the verdicts %+v, want a dispute, and NeedsCopy for node 3", v)
			}
			w.trust(trusted)
			w.idle(5 * time.Second)
			w.wantValues("k9", want, want, want)
			w.wantFindings(Equal, Equal, Equal)
		}
	}
}

func TestATrustedReplicaDoesNotOverrideAMajority(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k9", []byte("w"))
	if v := w.trust(1); v[0].Finding != Different || v[1].Finding != Equal {
		t.Errorf("got the verdicts %+v, want the trusted node 1 to be Different and node 2 Equal", v)
	}
}

func TestADamagedReplicaWinsNoDispute(t *testing.T) {
	w := newComparedWorld(t)
	w.crash(3)
	w.corrupt(1, "k9", []byte("w"))
	w.damage("k1", 2)
	if v := w.trust(2); v[0].Finding != Disputed {
		t.Errorf("got the verdicts %+v, want a dispute", v)
	}
}

// copyWithoutAWitness lets node 3 copy k9 from node 1 while node 2, the only witness that could confirm the record, is
// down.
func (w *comparedWorld) copyWithoutAWitness(bySnapshot bool) {
	w.crash(2)
	if bySnapshot {
		w.haltOn(3)
	} else {
		w.damage("k9", 3)
	}
	w.idle(repair.WitnessTimeout + 5*time.Second)
	w.startNode(2)
	w.idle(5 * time.Second)
}

func TestAnUnconfirmedCopyOutvotesNobody(t *testing.T) {
	for _, bySnapshot := range []bool{false, true} {
		w := newComparedWorld(t)
		w.corrupt(1, "k9", []byte("w"))
		w.copyWithoutAWitness(bySnapshot)
		// This comparison starts after k9, so it must not confirm the copy.
		if _, err := w.nodes[w.leader(2)].host.Compare(t.Context(), 2, []byte("l")); err != nil {
			t.Fatal(err)
		}
		w.wantFindings(Disputed, Disputed, Disputed)
		w.idle(5 * time.Second)
		w.wantValues("k9", "w", "v", "w")

		w.trust(2)
		w.idle(repair.DisputePause)
		w.wantValues("k9", "v", "v", "v")
	}
}

// A comparison of all keys confirms an unconfirmed copy. Afterwards, that copy can outvote a wrong replica.
func TestACopyIsConfirmedByTheNextPass(t *testing.T) {
	for _, bySnapshot := range []bool{false, true} {
		w := newComparedWorld(t)
		w.copyWithoutAWitness(bySnapshot)
		w.wantFindings(Equal, Equal, Equal)
		w.corrupt(2, "k9", []byte("w"))
		w.wantFindings(Equal, Different, Equal)
	}
}

// moveToNode4 moves the replica of a node to node 4.
func (w *world) moveToNode4(oldNode raft.NodeID) {
	w.t.Helper()
	change := func(voters, learners []raft.Member) {
		leader := w.leader(2)
		w.nodes[leader].host.ChangeMembership(2, w.statusOf(leader).Membership.Epoch, voters, learners, func(err error) {
			if err != nil {
				w.t.Error(err)
			}
		})
		w.idle(repair.WitnessTimeout + 5*time.Second)
	}
	voters, newMember := slices.Clone(w.statusOf(w.leader(2)).Membership.Voters), raft.Member{Replica: 4, Node: 4}
	w.startOn(4, ReplicaSpec{Group: 2, Replica: 4})
	change(slices.Clone(voters), []raft.Member{newMember})
	change(append(slices.DeleteFunc(voters, func(m raft.Member) bool { return m.Node == oldNode }), newMember), nil)
}

func TestCopiesOfAnUnconfirmedCopyOutvoteNobody(t *testing.T) {
	for replacedNode, damage := range map[raft.NodeID]func(*world){
		1: func(w *world) { w.haltOn(3) },
		3: func(w *world) { w.damage("k9", 3) },
	} {
		w := newWorld(t, 4, withPeers)
		w.haltOnDamage = true
		w.group(2, 1 /* preferred */, 1, 2, 3)
		w.mustPropose(2, "#a")
		w.mustPropose(2, "9=v")
		w.idle(15 * time.Second)
		w.corrupt(1, "k9", []byte("w"))
		w.nodes[1].host.opts.Log.Compact(replicaOn(1), 1) // A new replica needs a snapshot.
		w.crash(2)
		damage(w)
		w.idle(repair.WitnessTimeout + 5*time.Second)
		w.moveToNode4(replacedNode)
		w.startNode(2)
		w.idle(5 * time.Second)
		w.wantFindings(Disputed, Disputed, Disputed)
	}
}

// Node 2 can tell that k25 does not exist, although the key is in its unreadable range. Node 3's unconfirmed copy must
// not outvote it.
func TestAnUnconfirmedCopyConfirmsNoRepair(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k25", []byte("w"))
	w.copyWithoutAWitness(true /* bySnapshot */)
	w.damageRange(2, "k2", "k3")
	w.idle(2 * repair.WitnessTimeout)
	w.wantValues("k25", "w", "", "w")
}

func TestALearnerGetsTheLogOfALeaderInDispute(t *testing.T) {
	w := newWorld(t, 4, func(o *Options) {
		withPeers(o)
		o.SnapshotLearners = func() bool { return true }
	})
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "9=v")
	// The log must not fit into one message.
	for range heldCommands {
		w.mustPropose(2, "0="+strings.Repeat("x", statestore.ChunkBytes/5))
	}
	w.corrupt(1, "k9", []byte("w"))
	w.crash(3)
	w.moveToNode4(3)
	if value, _, err := w.stateOf(4).Get([]byte("k9")); string(value) != "v" {
		t.Errorf("the new replica has k9=%q (%v), want v", value, err)
	}
}
