package multiraft

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// damageRange makes [lo, hi) of a replica unreadable, and lets its node notice. The key lo must exist.
func (w *world) damageRange(id raft.NodeID, lo, hi string) {
	w.t.Helper()
	n := w.nodes[id]
	n.states.Damage(replicaOn(id), []byte(lo), []byte(hi))
	if _, _, err := n.host.opts.States.Replica(replicaOn(id)).Get([]byte(lo)); !statestore.IsDamage(err) {
		w.t.Fatalf("reading the damaged key returned %v, want an error about damage", err)
	}
}

func TestDamageOnEveryReplicaIsPatchedUnderLoad(t *testing.T) {
	w := newComparedWorld(t)
	stop := w.writeAllTheTime()
	w.run(100 * time.Millisecond)
	// Node 3 needs ranges from both other nodes, including keys that are being written.
	w.damageRange(1, "k2", "k4")
	w.damageRange(2, "k7", "k9")
	w.damageRange(3, "k1", "k9")
	w.until("node 3 is repaired", func() bool { return !w.stateOf(3).Damaged() })
	stop()
	w.waitUntilUndamaged()
	w.run(time.Second)
	w.wantFindings(Equal, Equal, Equal)
	for _, r := range w.repairs {
		if r.Snapshot {
			t.Errorf("replica %v has needed a snapshot", r.Key)
		}
	}
	if len(w.repairs) != 3 {
		t.Errorf("got the repairs %+v, want one for each of the three replicas", w.repairs)
	}
}

// TestAPatchContinuesAfterDamageAtItsSource damages both sources inside the range, without letting them notice. So they
// cannot be repaired first, and the first piece ends at damage whichever of them supplies it.
func TestAPatchContinuesAfterDamageAtItsSource(t *testing.T) {
	w := newComparedWorld(t)
	w.nodes[1].states.Damage(replicaOn(1), []byte("k3"), []byte("k4"))
	w.nodes[2].states.Damage(replicaOn(2), []byte("k6"), []byte("k7"))
	w.damageRange(3, "k1", "k9")
	w.until("node 3 is repaired", func() bool { return !w.stateOf(3).Damaged() })
	for i := range 10 {
		if value, _, err := w.stateOf(3).Get(fmt.Appendf(nil, "k%d", i)); err != nil || string(value) != "v" {
			t.Errorf("node 3 has k%d=%q (%v), want v", i, value, err)
		}
	}
}

func TestLostRangesAreNamedAndKept(t *testing.T) {
	w := newComparedWorld(t)
	for _, id := range w.nodeIDs {
		w.damageRange(id, "k2", "k3")
	}
	w.damageRange(2, "k7", "k8")
	w.run(5 * time.Second)
	for _, id := range w.nodeIDs {
		lost := w.nodes[id].host.Lost(2)
		if len(lost) != 1 || string(lost[0].Lo) != "k2" || len(w.stateOf(id).Unreadable()) != 1 {
			t.Errorf("node %d reports %q as lost, and its unreadable ranges are %q", id, lost, w.stateOf(id).Unreadable())
		}
	}
	w.mustPropose(2, "#a")
	w.wantValues("k2", "v", "v", "v")
	if c := w.wantFindings(Unreadable, Unreadable, Unreadable); string(c.Next) != "k3" {
		t.Errorf("the comparison continues at %q, want k3, the end of the lost range", c.Next)
	}
}

func TestNothingIsLostWhileAReplicaIsDown(t *testing.T) {
	w := newComparedWorld(t)
	w.crash(3)
	w.damage("k2", 1, 2)
	w.run(5 * time.Second)
	if lost := w.nodes[2].host.Lost(2); lost != nil {
		t.Errorf("node 2 reports %q as lost, although node 3 has not been asked", lost)
	}
	w.startNode(3)
	w.waitUntilUndamaged()
	w.wantValues("k2", "v", "v", "v")
}

func TestAPatchDoesNotSpreadAWrongRecord(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k2", []byte("w"))
	w.damage("k2", 3)
	w.idle(time.Minute)
	w.wantValues("k2", "w", "v", "v")
	if len(w.reports) == 0 {
		t.Error("the dispute was not reported")
	}
}

func TestAHaltedReplicaIsRepairedAfterTheOthers(t *testing.T) {
	w := newComparedWorld(t)
	w.nodes[1].states.Damage(replicaOn(1), []byte("k1"), []byte("k2"))
	w.nodes[2].states.Damage(replicaOn(2), []byte("k5"), []byte("k6"))
	w.nodes[3].states.Damage(replicaOn(3), []byte("#a"), []byte("#b"))
	w.mustPropose(2, "#a")
	w.until("node 3 halts", func() bool { return w.statusOf(3).Damage == raft.Halted })
	w.waitUntilUndamaged()
	w.waitForAgreement(2, 12)
	w.wantValues("#a", "xx", "xx", "xx")
}

func TestReplicasThatHaltAtOneEntryRepairEachOther(t *testing.T) {
	w := newComparedWorld(t)
	w.haltAtOneEntry()
	w.waitUntilUndamaged()
}

func TestALostRecordDoesNotKeepReplicasHalted(t *testing.T) {
	w := newComparedWorld(t)
	w.damage("k2", 1, 2, 3)
	w.idle(5 * time.Second)
	if leader := w.leader(2); leader != 1 {
		if err := w.nodes[leader].host.Transfer(2, 1); err != nil {
			t.Fatal(err)
		}
		w.run(time.Second)
	}
	w.haltAtOneEntry()
}

// haltAtOneEntry damages a different key on each replica, and proposes one entry that reads all three keys. All replicas
// halt at that entry. The function waits until they have repaired each other and applied it.
func (w *world) haltAtOneEntry() {
	keys := []string{"#a", "#b", "#c"}
	w.mustPropose(2, "#b")
	w.mustPropose(2, "#c")
	w.waitForAgreement(2, 13)
	// Pause the followers at different entries, so that the failing entry is at a different position in each one's
	// batch.
	for _, id := range []raft.NodeID{2, 3} {
		r, _ := w.nodes[id].host.find(2)
		r.apply.pause()
		w.mustPropose(2, "#d")
		w.run(time.Second)
	}
	for i, id := range w.nodeIDs {
		w.nodes[id].states.Damage(replicaOn(id), []byte(keys[i]), []byte(keys[i]+"\x00"))
		w.nodes[1].host.Propose(2, []byte(keys[i]), func(Result) {})
	}
	w.run(300 * time.Millisecond)
	for _, id := range []raft.NodeID{2, 3} {
		if r, _ := w.nodes[id].host.find(2); r.apply.resume() {
			w.nodes[id].host.appliers.schedule(r)
		}
	}
	w.run(time.Second)
	w.waitForAgreement(2, 18)
	for _, key := range append(keys, "#d") {
		w.wantValues(key, "xx", "xx", "xx")
	}
}

func TestACrashAtAnyTimeOfAPatch(t *testing.T) {
	w := newComparedWorld(t)
	for delay := time.Duration(0); delay < 40*time.Millisecond; delay += 3 * time.Millisecond {
		for _, victim := range w.nodeIDs {
			w.mustPropose(2, "#a")
			w.damageRange(2, "k1", "k3")
			w.damageRange(3, "k5", "k7")
			w.run(delay)
			w.crash(victim)
			w.startNode(victim)
			w.run(time.Second)
			w.waitUntilUndamaged()
			w.run(time.Second)
			w.wantFindings(Equal, Equal, Equal)
		}
	}
}

func TestAPartlyDamagedReplicaContradictsAPatch(t *testing.T) {
	for _, wrongKey := range []string{"k2", "k7"} {
		w := newComparedWorld(t)
		w.corrupt(1, wrongKey, []byte("w"))
		w.nodes[2].states.Damage(replicaOn(2), []byte("k4"), []byte("k5"))
		w.damageRange(3, "k1", "k9")
		w.run(5 * time.Second)
		w.wantValues(wrongKey, "w", "v", "v")
	}
}

func TestADamagedReplicaBehindTheLogTakesASnapshotSoon(t *testing.T) {
	w := newComparedWorld(t, keepNoLog)
	w.damageRange(3, "k1", "k2")
	w.leaveBehind(3)
	w.startNode(3)
	w.run(3 * time.Second)
	if w.stateOf(3).Damaged() {
		t.Error("the replica is still damaged")
	}
}

func TestAnIdleReplicaSuppliesOneThatHasHaltedAtItsIndex(t *testing.T) {
	w := newComparedWorld(t)
	c := transport.Checkpoint{Replica: replicaOn(2), Index: w.statusOf(2).Applied}
	piece, err := w.nodes[2].host.ReadCheckpoint(t.Context(), c, transport.PieceRequest{Lo: []byte("k1"), Hi: []byte("k3"), BytesMax: 100})
	if err != nil || len(piece.Records) != 2 {
		t.Errorf("ReadCheckpoint at the applied index returned %+v and error %v, want two records", piece, err)
	}
}

func TestAPatchWaitsForAWitnessOnlyForAWhile(t *testing.T) {
	w := newComparedWorld(t)
	w.crash(2)
	w.damageRange(3, "k1", "k2")
	w.idle(repair.WitnessTimeout + 2*time.Second)
	if len(w.repairs) != 1 || w.repairs[0].Snapshot || w.repairs[0].Took < repair.WitnessTimeout {
		t.Errorf("got the repairs %+v, want one patch that waited for repair.WitnessTimeout", w.repairs)
	}
}

func TestDamagedReplicasDoNotWaitForALaggingWitness(t *testing.T) {
	w := newComparedWorld(t)
	w.nodes[2].noSync = true
	w.damageRange(1, "k5", "k6")
	w.damageRange(3, "k1", "k2")
	w.run(2 * time.Second)
	if len(w.repairs) == 0 {
		t.Error("both replicas are still damaged")
	}
}

func TestRecordsBesideLostOnesArePatched(t *testing.T) {
	w := newComparedWorld(t)
	for _, id := range w.nodeIDs {
		w.damageRange(id, "k3", "k4")
		w.damageRange(id, "k6", "k7")
	}
	w.damageRange(2, "k4", "k5")
	w.damageRange(3, "k1", "k9")
	w.run(5 * time.Second)
	for _, id := range w.nodeIDs {
		for i := range 10 {
			key := fmt.Sprint("k", i)
			if got := w.nodes[id].states.HasDamageAt(replicaOn(id), []byte(key)); got != (i == 3 || i == 6) {
				t.Errorf("HasDamageAt(%s) on node %d is %v, want true only for k3 and k6", key, id, got)
			}
			w.wantValues(key, "v", "v", "v")
		}
		if lost := w.nodes[id].host.Lost(2); len(lost) != 2 {
			t.Errorf("node %d reports %q as lost, want two ranges", id, lost)
		}
	}
}

func TestReplicasThatHaltApartKeepTheirRecords(t *testing.T) {
	w := newComparedWorld(t)
	w.mustPropose(2, "#b")
	w.waitForAgreement(2, 12)
	for i, key := range []string{"k1", "#a", "#b"} {
		id := w.nodeIDs[i]
		w.nodes[id].states.Damage(replicaOn(id), []byte(key), []byte(key+"\x00"))
	}
	w.mustPropose(2, "#a")
	w.mustPropose(2, "#b")
	w.idle(2 * repair.WitnessTimeout)
	w.wantValues("#a", "xx", "x", "xx")
	w.wantValues("#b", "xx", "x", "x")
	w.wantValues("k1", "v", "v", "v")
	if len(w.repairs) > 0 || len(w.nodes[1].host.Lost(2)) != 1 {
		t.Errorf("got the repairs %+v and the lost ranges %q, want no repair and one lost range", w.repairs, w.nodes[1].host.Lost(2))
	}
}

// distantPeer is a peer behind a link of 60 ms and 25 MB/s.
type distantPeer struct{ worldPeer }

func (p distantPeer) ReadCheckpoint(ctx context.Context, c transport.Checkpoint, req transport.PieceRequest) (transport.Piece, error) {
	piece, err := p.worldPeer.ReadCheckpoint(ctx, c, req)
	delay := 55 * time.Millisecond // worldPeer adds the rest.
	if !req.DigestOnly {
		delay += time.Duration(piece.Bytes) * time.Second / 25e6
	}
	return piece, cmp.Or(err, p.w.sleep(ctx, delay))
}

func TestALargePatchOverDistantLinks(t *testing.T) {
	const megabytes, rateMin = 20, 8
	w := newComparedWorld(t, func(o *Options) {
		near := o.Peers
		o.Peers = func(id raft.NodeID) transport.Checkpoints { return distantPeer{near(id).(worldPeer)} }
	})
	for i := range 10 * megabytes {
		w.mustPropose(2, fmt.Sprintf("2%d=%s", i, strings.Repeat("v", 100_000)))
	}
	w.run(time.Second)
	began := w.nodes[3].host.now()
	w.damageRange(3, "k2", "k3")
	w.until("node 3 is repaired", func() bool { return len(w.repairs) > 0 })
	rate := megabytes / w.nodes[3].host.now().Sub(began).Seconds()
	t.Logf("%.1f MB/s", rate)
	if rate < rateMin || w.repairs[0].Snapshot {
		t.Errorf("got %+v, want a patch at %d MB/s or more", w.repairs[0], rateMin)
	}
}
