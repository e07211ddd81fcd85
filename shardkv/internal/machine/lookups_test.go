package machine

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
)

// newOneShardRig returns a replica with shard 0 at the latest feature level.
func newOneShardRig(t fataler) *rig { return newRigAtLevel(t, protocol.Highest) }

func newRigAtLevel(t fataler, level uint32) *rig {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, &RaiseLevel{Level: level})
	return r
}

// forbidReading damages the record of a key in shard 0, so that an entry that reads it fails the test.
func (r *rig) forbidReading(t fataler, key string) {
	b := r.replica.NewBatch()
	b.Set(valueKey(0, r.machine.shards[0].Incarnation, []byte(key)), []byte("?"))
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatalf("commit: %v", err)
	}
}

// TestASetReadsNothingInAUsedShard checks that a plain put does not read the key that it overwrites, even if other keys
// of the shard have pages. After a restart, this holds again once the scan for keys with pages has finished.
func TestASetReadsNothingInAUsedShard(t *testing.T) {
	r := newOneShardRig(t)
	// A receipt is the stored reply to a ONCE command. It is named like a page, but must not cause reads.
	receipt := Op{Kind: OpPut, Key: keyname.Receipt([]byte("a"), []byte("id")), Type: typeReceipt, Value: []byte("reply")}
	r.applyOne(t, epoch, plain(0, append(largeSet("large", 7, 3), receipt)...))
	r.forbidReading(t, "a")
	r.applyOne(t, epoch, plain(0, put("a", "value")))

	// Neither other keys nor the size of a collection may lengthen the scan for keys with pages.
	for i := range 2 * stepRecords {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprint(i), "value")))
	}
	r.applyOne(t, epoch, plain(0, largeSet("huge", 8, 2*stepRecords)...))
	r.restart(t)
	for range wastedReadsPerStep {
		r.applyOne(t, epoch, plain(0, put("a", "value")))
	}
	r.forbidReading(t, "a")
	r.applyOne(t, epoch, plain(0, put("a", "value")))
}

// TestAScanFindsAllKeysWithPages checks that the scan after a restart finds every key with pages, including keys in
// other databases and keys that get pages during or after the scan. The restarted replica must store the same bytes as
// one that kept running, even if a key is marked as a large collection but has no page.
func TestAScanFindsAllKeysWithPages(t *testing.T) {
	for _, level := range []uint32{protocol.Level3, protocol.Level4} {
		steadyRig, restartedRig := newRigAtLevel(t, level), newRigAtLevel(t, level)
		applyToBoth := func(ops ...Op) {
			steadyRig.applyOne(t, epoch, plain(0, ops...))
			restartedRig.applyOne(t, epoch, plain(0, ops...))
		}
		// wasteReads overwrites a key without pages often enough to advance the scan by the given number of steps.
		wasteReads := func(steps int) {
			for range steps * wastedReadsPerStep {
				applyToBoth(put("5", "value"))
			}
		}
		for i := range 2 * stepRecords {
			applyToBoth(Op{Kind: OpPut, Key: keyname.Receipt([]byte("5"), fmt.Append(nil, i)), Type: typeReceipt})
		}
		largeKeys := []string{"\x00", "large", string(keyname.InDatabase(3, []byte("large"))), "\xff\xff\xff"}
		for _, key := range largeKeys {
			applyToBoth(largeSet(key, 7, 3)...)
		}
		lateSet := largeSet("late pages", 7, 3)
		applyToBoth(largeSet("no page", 7, 3)[0], lateSet[0])
		applyToBoth(largeSet("!", 7, 20*cleanupPagesMax)...)
		restartedRig.restart(t)
		wasteReads(1)
		applyToBoth(largeSet("0 behind the scan", 7, 3)...)
		wasteReads(3)
		if (restartedRig.machine.shards[0].paged.filter != nil) != (level == protocol.Level4) {
			t.Fatal("a scan must end at level 4, and none must begin below it")
		}
		applyToBoth(lateSet[1:]...)
		// Removing this key's pages takes many entries, so the pages of the keys overwritten below stay for a while.
		applyToBoth(del("!"))
		for _, key := range append(largeKeys, "no page", "late pages", "0 behind the scan") {
			applyToBoth(put(key, "value"))
			want, _ := steadyRig.contents(t)
			if got, _ := restartedRig.contents(t); got != want {
				t.Fatalf("level %d: after %q was overwritten, the replicas differ", level, key)
			}
		}
	}
}

// newBatchWithRead returns a batch of programs that has read a key of shard 0 at the given time, and that writes
// another key.
func (r *rig) newBatchWithRead(t fataler, key string, time int64) *ProgramBatch {
	basis, version := NewBasis(r.index), uint64(0)
	stored, exists, err := r.replica.Get(valueKey(0, r.machine.shards[0].Incarnation, []byte(key)))
	if record, _ := decodeRecord(stored); exists {
		basis.NoteRead(&record, time)
		if record.liveAt(time) {
			version = record.Version
		}
	}
	if err != nil {
		t.Fatalf("read: %v", err)
	}
	return &ProgramBatch{Basis: basis, Parts: []TxnPart{{Compares: versionCompares(key, version), Ops: []Op{put("result", key)}}}}
}

// TestUndisturbedFramesReadNothing checks that neither a batch of frames nor a frame with a plain put reads its key.
// "Undisturbed" means that the key was not written after the leader read it.
func TestUndisturbedFramesReadNothing(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, append(largeSet("large", 7, 3), put("hash", "fields"))...))
	batch := r.newBatchWithRead(t, "hash", epoch)
	batch.IsFrameBatch = true
	batch.Parts[0].Ops = []Op{put("hash", "new")}
	putOp := frame.Op{Kind: frame.Put, Key: []byte("string"), Value: []byte("new")}
	putFrame := &Frame{Commands: frame.End(putOp.Append(frame.Begin(nil, frame.Head{Kind: frame.Writes})), 0)}
	putFrame.Session = Session{ID: SessionID{Birth: epoch}, Seq: 1}
	for i, key := range []string{"hash", "string"} {
		r.forbidReading(t, key)
		a := r.applyOne(t, epoch, []Command{batch, putFrame}[i])
		stored, _, err := r.replica.Get(valueKey(0, r.machine.shards[0].Incarnation, []byte(key)))
		if record, _ := decodeRecord(stored); err != nil || string(record.Value) != "new" {
			t.Errorf("after the answer %s, the key %s stores %q (error %v), want the new value", show(a), key, stored, err)
		}
	}
}

// TestAnUndisturbedBatchReadsNothing checks that a batch skips the compare of a key that was not written after the leader
// read it.
func TestAnUndisturbedBatchReadsNothing(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, put("hash", "fields")))
	for range 2 {
		batch := r.newBatchWithRead(t, "hash", epoch)
		batch.Parts[0].Ops = []Op{put("hash", "more fields")}
		r.forbidReading(t, "hash")
		if a := r.applyOne(t, epoch, batch); !a.Compared {
			t.Errorf("the batch got %s, want it to take effect", show(a))
		}
		r.applyOne(t, epoch, plain(0, put("other", "value")))
	}
}

func TestAComparedKeyIsDeletedWithoutReading(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, put("list", "element")))
	batch := r.newBatchWithRead(t, "list", epoch)
	batch.Parts[0].Ops = []Op{{Kind: OpDelete, Key: []byte("list"), Shrinks: true}}
	r.forbidReading(t, "list")
	r.applyOne(t, epoch, batch)
	if compare := r.newBatchWithRead(t, "list", epoch).Parts[0].Compares[0]; compare.Version != 0 {
		t.Errorf("the key still has version %d", compare.Version)
	}
}

func TestAnOperationThatShrinksNeedsLevelFour(t *testing.T) {
	for _, o := range []Op{del("key"), put("key", "value"), {Kind: OpPut, Type: typeLargeString}} {
		levelWithoutShrinks := LevelOf([]Op{o})
		o.Shrinks = true
		if got := LevelOf([]Op{o}); got != protocol.Level4 || levelWithoutShrinks >= protocol.Level4 {
			t.Errorf("%+v needs level %d, and level %d without Shrinks", o, got, levelWithoutShrinks)
		}
	}
}

func TestAKeyThatHasExpiredSinceItWasReadIsCompared(t *testing.T) {
	r, expiringPut := newOneShardRig(t), put("key", "value")
	// The TTL is so short that the key expires before an entry removes it.
	expiringPut.TTL = expiryStep / 2
	r.applyOne(t, epoch, plain(0, expiringPut))
	if batch := r.newBatchWithRead(t, "key", epoch); r.applyOne(t, epoch+expiryStep/2, batch).Compared {
		t.Error("the batch has taken effect, although the key that it read has expired")
	}
}

func TestABasisOfAnEarlierTermIsCompared(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, put("key", "value")))
	batch := r.newBatchWithRead(t, "key", epoch)
	// Pretend that the key was absent when the batch read it. The machine notices that only if it ignores the Basis.
	batch.Parts[0].Compares = versionCompares("key", 0)
	r.termChanges++
	if r.applyOne(t, epoch, batch).Compared {
		t.Error("the batch has taken effect, although its compare does not hold")
	}
}

// TestABasisChangesNoOutcome applies the same batches to two replicas, and expects equal answers. One replica gets
// them with a Basis, which lets it skip reads, and the other without. Between a batch's read and its entry, keys are
// written, deleted and cleared, time moves in both directions, and the first replica is restored.
func TestABasisChangesNoOutcome(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		withBasis, withoutBasis, now := newOneShardRig(t), newOneShardRig(t), int64(epoch)
		var pendingBatches []*ProgramBatch
		for range 300 {
			key := rapid.SampledFrom([]string{"a", "b"}).Draw(t, "key")
			expiringPut := put(key, "value")
			expiringPut.TTL = 150
			var c, commandWithoutBasis Command
			switch step := rapid.IntRange(0, 19).Draw(t, "step"); {
			case step < 5:
				pendingBatches = append(pendingBatches, withBasis.newBatchWithRead(t, key, now+rapid.Int64Range(0, 200).Draw(t, "ahead")))
				continue
			case step < 11 && len(pendingBatches) > 0:
				c = pendingBatches[0]
				commandWithoutBasis = &ProgramBatch{Parts: pendingBatches[0].Parts}
				pendingBatches = pendingBatches[1:]
			case step == 11:
				// Simulate a snapshot that is installed in the same term.
				if _, err := withBasis.machine.Reload(withBasis.replica); err != nil {
					t.Fatalf("reloading the machine: %v", err)
				}
				continue
			case step < 15:
				now += rapid.SampledFrom([]int64{30, 70, 160, -3000}).Draw(t, "time")
				c, commandWithoutBasis = TimeOnly{}, TimeOnly{}
			default:
				ops := []Op{put(key, "value"), expiringPut, expiringPut, del(key), {Kind: OpClear}}
				c = plain(0, ops[step-15])
				commandWithoutBasis = c
			}
			if got, want := withBasis.applyOne(t, now, c), withoutBasis.applyOne(t, now, commandWithoutBasis); show(got) != show(want) {
				t.Fatalf("%+v got %s, and without a basis %s", c, show(got), show(want))
			}
		}
	})
}
