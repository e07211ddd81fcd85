package machine

import (
	"errors"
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

func TestABatchFromBeforeALossIsCompared(t *testing.T) {
	r := newOneShardRig(t)
	version := r.applyOne(t, epoch, plain(0, put("key", "value"))).Results[0].Version
	batch := r.newBatchWithRead(t, "key", epoch)
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	b := r.replica.NewBatch()
	b.Delete(valueKey(0, r.machine.shards[0].Incarnation, []byte("key")))
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := errors.Join(RecordLoss(view, b, []shardmap.ShardID{0}), b.Commit()); err != nil {
		t.Fatal(err)
	}
	if _, err := r.machine.Reload(r.replica); err != nil || r.machine.LossIndex() != r.index || r.machine.Writes(0) != version+1 {
		t.Fatalf("got %v, the loss at %d and %d writes; want it at %d, and %d writes", err, r.machine.LossIndex(), r.machine.Writes(0), r.index, version+1)
	}
	if r.applyOne(t, epoch, batch).Compared {
		t.Error("the batch has taken effect, although the key that it has read is gone")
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
	r.runScan = func(s *DigestScan) { scanErrs = append(scanErrs, s.Run()) }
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
