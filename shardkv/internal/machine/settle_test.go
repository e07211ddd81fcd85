package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// settle applies a MoveSettle to movedShard, restarts the rig, and returns the shard. owner and generation are what the
// shard table says. recreate allows a lost shard to be recreated empty.
func (r *rig) settle(t *testing.T, owner raft.GroupID, generation uint64, recreate bool) *Shard {
	t.Helper()
	if a := r.applyOne(t, epoch, &MoveEntry{Kind: MoveSettle, Shard: movedShard, ID: 100, Generation: generation, Peer: owner, Done: recreate}); a.Refused != CodeOK {
		t.Fatalf("MoveSettle was refused: %s", a.Message)
	}
	r.restart(t) // Restart, to check that the stored state is complete.
	return r.machine.shards[movedShard]
}

// TestAnOldCopyIsDropped checks that a recovered group drops its copy, in each stage of a move, if another group serves
// the shard in a later generation. A copy that is not older stays.
func TestAnOldCopyIsDropped(t *testing.T) {
	// A lastStep of 0 means that no move has begun.
	for _, lastStep := range []MoveKind{0, MoveBeginExport, MoveHandOff} {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		r.applyOne(t, epoch, plain(movedShard, put("k", "v")))
		x := &migration{source: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
		for _, kind := range []MoveKind{MoveBeginExport, MoveHandOff} {
			if kind <= lastStep {
				x.mustApplyStep(r, t, kind, nil)
			}
		}
		if sh := r.settle(t, otherGroup, 1, false /* recreate */); sh.State == ShardAbsent {
			t.Errorf("after move entry %d: a copy that is not older was dropped", lastStep)
		}
		if sh := r.settle(t, otherGroup, 2, false /* recreate */); sh.State != ShardAbsent || sh.Generation != 2 || sh.Peer != otherGroup {
			t.Errorf("after move entry %d: the shard is %+v, want it absent at generation 2", lastStep, sh.ShardRecord)
		}
		// Only the group's record, the shard's record and the applied index may remain.
		if _, keys := r.contents(t); len(keys) > 3 {
			t.Errorf("after move entry %d these records are left: %q", lastStep, keys)
		}
		if a := r.applyOne(t, epoch, plain(movedShard, put("k", "v"))); a.Refused != CodeMoved || a.MovedTo != otherGroup {
			t.Errorf("a write got code %v and the group %d, want MOVED to the other group", a.Refused, a.MovedTo)
		}
		if a := x.applyStep(r, t, MoveBeginImport, func(c *MoveEntry) { c.ID, c.Generation = 101, 2 }); a.Refused != CodeOK {
			t.Errorf("the shard cannot come back: %s", a.Message)
		}
	}
}

// TestTheBestCopyLeftIsServed checks that a group serves its older copy of a shard if it has lost the entries that
// brought the shard back.
func TestTheBestCopyLeftIsServed(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(movedShard, put("k", "v")))
	x := &migration{source: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	x.mustApplyStep(r, t, MoveHandOff, nil)
	if sh := r.settle(t, rigGroup, 3, false /* recreate */); sh.State != ShardOwned || sh.Generation != 3 {
		t.Fatalf("the shard is %+v, want it owned at generation 3", sh.ShardRecord)
	}
	if a := r.applyOne(t, epoch, plain(movedShard, get("k"))); a.Refused != CodeOK || string(a.Results[0].Value) != "v" {
		t.Errorf("a get returned %+v, want the value v", a)
	}
}

// TestALostShardBeginsAnew checks that a lost shard is recreated empty only if an operator asks for it, and that its
// versions start above all earlier ones.
func TestALostShardBeginsAnew(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 0)
	if sh := r.settle(t, rigGroup, 3, false /* recreate */); sh != nil && sh.State != ShardAbsent {
		t.Fatalf("without a request to recreate it, the shard is %+v, want it absent", sh.ShardRecord)
	}
	if sh := r.settle(t, rigGroup, 3, true /* recreate */); sh.State != ShardOwned || sh.Generation != 3 {
		t.Fatalf("the shard is %+v, want it owned at generation 3", sh.ShardRecord)
	}
	a := r.applyOne(t, epoch, plain(movedShard, put("k", "v")))
	if a.Refused != CodeOK || a.Results[0].Version <= 2*writesPerGeneration {
		t.Errorf("the first write has version %d and code %v, want a version above those of earlier generations", a.Results[0].Version, a.Refused)
	}
	if sh := r.settle(t, rigGroup, 3, true /* recreate */); sh.Writes != 3*writesPerGeneration+1 {
		t.Errorf("after a second request to recreate it, the shard's write count is %d, want it unchanged", sh.Writes)
	}
}

// TestTheBestCopyLeftCanBeMoved checks that a settled copy can be moved again, even if it was never verified against
// its source, which is gone.
func TestTheBestCopyLeftCanBeMoved(t *testing.T) {
	source, r := newRig(t), newRig(t)
	source.assignShards(t, epoch, 1)
	r.assignShards(t, epoch, 0)
	x := &migration{source: source, target: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	x.handOver(t, 1<<20)
	if sh := r.settle(t, rigGroup, 4, false /* recreate */); sh.State != ShardOwned || sh.Generation != 4 {
		t.Fatalf("the shard is %+v, want it owned at generation 4", sh.ShardRecord)
	}
	x.mustApplyStep(r, t, MoveBeginExport, func(c *MoveEntry) { c.ID, c.Generation = 101, 4 })
}

// TestARecoveredGroupWaitsForTheTable checks that a recovered group takes part in no transaction until its shards have
// been compared with the shard table. Another group may serve one of its shards by now, and may have decided a
// transaction there.
func TestARecoveredGroupWaitsForTheTable(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("a", "1"))))
	r.floor = 5
	r.applyOne(t, epoch, &Settled{Floor: 4}) // This Settled belongs to an earlier recovery.
	steps := []Command{newPrepare(2, stepNumber(9, 2), part(0, put("b", "1"))), newDecide(3, part(0, put("c", "1"))), &AskVerdict{Home: stepNumber(0, 4)}, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold}}
	for _, c := range steps {
		wantCode(t, r.applyOne(t, epoch, c), CodeUnavailable)
	}
	wantCode(t, r.applyOne(t, epoch, plain(0, put("b", "2"))), CodeOK)
	r.applyOne(t, epoch, &Settled{Floor: 5})
	r.restart(t)
	for _, c := range steps {
		wantCode(t, r.applyOne(t, epoch, c), CodeOK)
	}
	r.floor = 9 // The group is recovered again.
	wantCode(t, r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(0, 4)}), CodeUnavailable)
}

// TestARemadeHomeReleasesLocks asks for a verdict from a home shard that was recreated empty. Whatever the home had
// decided, participants are told to abort, and a late Decide has no effect.
func TestARemadeHomeReleasesLocks(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 0)
	r.raiseToHighestLevel(t, epoch)
	r.settle(t, rigGroup, 3, true /* recreate */)
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(movedShard, 7)}), VerdictAborted)
	wantVerdict(t, r.applyOne(t, epoch, newDecide(7, part(movedShard, put("a", "1")))), VerdictAborted)
}

// TestALostShardLeavesItsTransactions drops one of two shards that a transaction has locked. The part in the other
// shard must keep waiting for the home's decision.
func TestALostShardLeavesItsTransactions(t *testing.T) {
	for lostShard := range shardmap.ShardID(2) {
		r := newRigAtHighestLevel(t, 2)
		r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("a", "1")), part(1, put("b", "1"))))
		r.applyOne(t, epoch, newPrepare(2, stepNumber(9, 2), part(lostShard, put("c", "1"))))
		r.applyOne(t, epoch, &MoveEntry{Kind: MoveSettle, Shard: lostShard, ID: 100, Generation: 2, Peer: otherGroup})
		r.restart(t)
		remainingShard := 1 - lostShard
		if r.machine.shards[lostShard].Locked() || !r.machine.shards[remainingShard].Locked() || len(r.machine.txns.intents) != 1 {
			t.Fatalf("after shard %d was dropped the intents are %+v, want one that locks only the other shard", lostShard, r.machine.txns.intents)
		}
		if a := r.applyOne(t, epoch, &Resolve{Number: stepNumber(1, 1), Verdict: VerdictComparesHold}); a.Verdict != VerdictComparesHold || len(a.Results) != 1 {
			t.Fatalf("Resolve got %s, want the result of the remaining part", show(a))
		}
		r.wantValue(t, remainingShard, []string{"a", "b"}[remainingShard], "1")
		r.expireAll(t, epoch+2*hour)
	}
}
