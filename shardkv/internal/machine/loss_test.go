package machine

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// makeUnreadable damages a record of shard 0, and lets the store notice.
func (r *rig) makeUnreadable(t *testing.T, name []byte) statestore.KeyRange {
	key := valueKey(0, r.machine.shards[0].Incarnation, name)
	keys := statestore.KeyRange{Lo: key, Hi: append(key[:len(key):len(key)], 0)}
	r.model.OnDamage(func(raft.ReplicaKey) {})
	r.model.Damage(r.replica.ID(), keys.Lo, keys.Hi)
	if _, _, err := r.replica.Get(key); !statestore.IsDamage(err) {
		t.Fatalf("got %v, want an error about damage", err)
	}
	return keys
}

// lose deletes a key of shard 0 as a recovery does. backlog is the number of entries that are not applied yet.
func (r *rig) lose(t *testing.T, name string, backlog raft.Index) {
	r.storeLoss(t, name, backlog)
	r.restart(t)
}

// storeLoss is like lose, but changes only the store.
func (r *rig) storeLoss(t *testing.T, name string, backlog raft.Index) {
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	key := valueKey(0, r.machine.shards[0].Incarnation, []byte(name))
	deleted := []statestore.KeyRange{{Lo: key, Hi: append(slices.Clip(key), 0)}}
	b := r.replica.NewBatch()
	b.Delete(key)
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := errors.Join(RecordLoss(view, b, []shardmap.ShardID{0}, deleted, r.index+backlog), b.Commit()); err != nil {
		t.Fatal(err)
	}
}

func (r *rig) has(t *testing.T, shard shardmap.ShardID, name []byte) bool {
	return r.applyOne(t, epoch, plain(shard, Op{Kind: OpGet, Key: name, NoValue: true})).Results[0].Existed
}

// TestALossSkipsAVersion checks the gap by which watches notice that they have missed the deletion.
func TestALossSkipsAVersion(t *testing.T) {
	r := newOneShardRig(t)
	write := func() uint64 { return r.applyOne(t, epoch, plain(0, put("key", "value"))).Results[0].Version }
	first, second := write(), write()
	r.lose(t, "key", 0 /* backlog */)
	if third := write(); second != first+1 || third != second+2 {
		t.Errorf("got the versions %d, %d and, after a loss, %d; want steps of 1 and 2", first, second, third)
	}
}

// TestTheBacklogBringsBackNoLostValue applies a batch that a lost leader has read after the index of the loss.
func TestTheBacklogBringsBackNoLostValue(t *testing.T) {
	for _, isFrameBatch := range []bool{false, true} {
		r := newOneShardRig(t)
		r.applyOne(t, epoch, plain(0, append(largeSet("large", 7, 3), put("intact", "value"))...))
		lost, intact := r.newBatchWithRead(t, "large", epoch), r.newBatchWithRead(t, "intact", epoch)
		lost.Parts[0].Ops = largeSet("large", 7, 3)[:2]
		lost.IsFrameBatch = isFrameBatch
		r.lose(t, "large", 10 /* backlog */)
		r.applyOne(t, epoch, TimeOnly{})
		r.applyOne(t, epoch, TimeOnly{})
		lost.Basis.AppliedIndex = r.index
		if r.applyOne(t, epoch, lost); r.has(t, 0, []byte("large")) {
			t.Errorf("a part of the value is back (frames: %v)", isFrameBatch)
		}
		if !r.applyOne(t, epoch, intact).Compared {
			t.Error("a batch on another key of the shard is lost")
		}
	}
}

// TestTheBacklogTrustsNoDivergedVersion compares versions that the survivor has assigned after the loss. The lost
// replicas have given them to other values. Shard 1 diverges because a batch fails, and shard 2 does not.
func TestTheBacklogTrustsNoDivergedVersion(t *testing.T) {
	for _, basis := range []Basis{{}, NewBasis(1)} {
		r := newRigAtHighestLevel(t, 3)
		write := func(shard shardmap.ShardID, key string) TxnPart {
			version := r.applyOne(t, epoch, plain(shard, put(key, "value"))).Results[0].Version
			return TxnPart{Shard: shard, Compares: versionCompares(key, version), Ops: []Op{put(key, "changed")}}
		}
		holds := func(parts ...TxnPart) bool {
			return r.applyOne(t, epoch, &ProgramBatch{Basis: basis, Parts: parts}).Compared
		}
		lost := write(0, "lost")
		r.lose(t, "lost", 7 /* backlog */)
		got := []bool{holds(lost, part(1, put("key", "value")))}
		r.restart(t)
		got = append(got, holds(write(0, "key")), holds(write(1, "key")), holds(write(2, "key")))
		// The backlog has ended.
		got = append(got, holds(write(0, "key")))
		if want := []bool{false, false, false, true, true}; !slices.Equal(got, want) {
			t.Errorf("with the basis %v, the batches take effect: %v, want %v", basis, got, want)
		}
	}
}

func TestATransactionBringsBackNoLostValue(t *testing.T) {
	for _, isPreparedBefore := range []bool{true, false} {
		r := newOneShardRig(t)
		version := r.applyOne(t, epoch, plain(0, largeSet("large", 7, 3)...)).Results[0].Version
		ops := append(largeSet("large", 7, 4), put("other", "value"))
		prepare := &Prepare{Session: session(1), Home: stepNumber(8, 1), Parts: []TxnPart{{Compares: versionCompares("large", version), Ops: ops}}}
		if isPreparedBefore {
			wantVerdict(t, r.applyOne(t, epoch, prepare), VerdictComparesHold)
			r.lose(t, "large", 0 /* backlog */)
		} else {
			r.lose(t, "large", 1 /* backlog */)
			wantVerdict(t, r.applyOne(t, epoch, prepare), VerdictCompareFailed)
			r.restart(t)
		}
		wantVerdict(t, r.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold}), VerdictComparesHold)
		if r.has(t, 0, []byte("large")) || r.has(t, 0, keyname.Page([]byte("large"), 7, 3)) {
			t.Errorf("a part of the value is back (prepared before the loss: %v)", isPreparedBefore)
		}
		r.wantValue(t, 0, "other", "value")
	}
}

func TestABatchFromBeforeALossIsCompared(t *testing.T) {
	// A new machine distrusts the basis anyway, because its first entry seems to begin a term. A reloaded one does not.
	for name, load := range map[string]func(*rig, fataler){"new machine": (*rig).restart, "same machine": (*rig).reload} {
		t.Run(name, func(t *testing.T) {
			r := newOneShardRig(t)
			version := r.applyOne(t, epoch, plain(0, put("key", "value"))).Results[0].Version
			batch := r.newBatchWithRead(t, "key", epoch)
			r.storeLoss(t, "key", 0 /* backlog */)
			load(r, t)
			if r.machine.LossIndex() != r.index || r.machine.Writes(0) != version+1 {
				t.Fatalf("got the loss at %d and %d writes; want it at %d, and %d writes", r.machine.LossIndex(), r.machine.Writes(0), r.index, version+1)
			}
			if r.applyOne(t, epoch, batch).Compared {
				t.Error("the batch has taken effect, although the key that it has read is gone")
			}
		})
	}
}

// TestAnUnreadablePageStopsNoOtherWrite writes often enough for a step of the scan for keys with pages.
func TestAnUnreadablePageStopsNoOtherWrite(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, largeSet("large", 7, 3)...))
	r.restart(t)
	r.makeUnreadable(t, keyname.Page([]byte("large"), 7, 0))
	for range 2 * wastedReadsPerStep {
		r.applyOne(t, epoch, plain(0, put("other", "value")))
	}
}

func TestADigestScanWaitsForTheRepair(t *testing.T) {
	r := newOneShardRig(t)
	r.applyOne(t, epoch, plain(0, put("key", "value")))
	unreadable := r.makeUnreadable(t, []byte("key"))
	var scanErrs []error
	r.runScan = func(s *DigestScan) { scanErrs = append(scanErrs, s.Run(nil)) }
	r.applyOne(t, epoch, &MoveEntry{Kind: MoveBeginExport, Shard: 0, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup})
	for range 10 {
		r.applyOne(t, epoch, plain(0, put("other", "value")))
	}
	if err := r.replica.NewPatch(unreadable).Finish(); err != nil {
		t.Fatal(err)
	}
	r.applyOne(t, epoch, TimeOnly{})
	if len(scanErrs) != 2 || scanErrs[0] == nil || scanErrs[1] != nil {
		t.Errorf("the scans returned %v, want one that fails, and one after the repair", scanErrs)
	}
}
