package machine

import (
	"bytes"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestTheHashOfAnItem checks that the hash depends on all of an item, but not on how its record is divided into parts.
func TestTheHashOfAnItem(t *testing.T) {
	type sum struct{ high, low uint64 }
	hash := func(kind byte, name string, stored ...[]byte) (s sum) {
		s.high, s.low = ByDigests.hash(kind, []byte(name), stored)
		return s
	}
	seen := make(map[sum]bool)
	for _, size := range []int{1, 16, 17, 129, 241, 1024, 1025, 100_000} {
		stored := bytes.Repeat([]byte{'x'}, size)
		if whole, divided := hash(kindValue, "a", stored), hash(kindValue, "a", stored[:size/2], stored[size/2:]); whole != divided {
			t.Errorf("a record of %d bytes has the hash %v, and %v if it is divided", size, whole, divided)
		}
		changed := append(bytes.Clone(stored[1:]), 'y')
		for _, s := range []sum{hash(kindValue, "a", stored), hash(kindValue, "b", stored), hash(kindAnswer, "a", stored), hash(kindValue, "a", changed)} {
			if seen[s] {
				t.Errorf("two items with %d bytes have the same hash", size)
			}
			seen[s] = true
		}
	}
}

// startMoveAt is like startMove, with both groups at a feature level and the keys a, b and c.
func startMoveAt(t *testing.T, level uint32) *migration {
	x := startMove(t, epoch, &RaiseLevel{Level: level}, plain(movedShard, put("a", "1"), put("b", "2"), put("c", "3")))
	x.target.applyOne(t, epoch, &RaiseLevel{Level: level})
	return x
}

// TestAMoveKeepsItsVerification raises the level and restarts both groups during a move. Only a move that began below level
// 6 stores tombstones.
func TestAMoveKeepsItsVerification(t *testing.T) {
	for level, want := range map[uint32]Verification{protocol.Level5: ByPages, protocol.Level6: ByDigests} {
		x := startMoveAt(t, level)
		for range 2 {
			for _, r := range []*rig{x.source, x.target} {
				r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level6})
				r.restart(t)
			}
			x.mustApplyStep(x.source, t, MoveBeginExport, nil)
			x.copyPage(t, 1)
		}
		x.handOver(t, 1)
		x.target.applyOne(t, epoch, plain(movedShard, Op{Kind: OpDelete, Key: []byte("a")}))
		x.target.view(t, func(view *statestore.View) error {
			it := view.NewIter([]byte{kindTombstone}, []byte{kindTombstone + 1})
			if got := x.target.machine.shards[movedShard].Verification; got != want || it.First() != (want == ByPages) {
				t.Errorf("level %d: the target has the verification %d, want %d; it has a tombstone: %t", level, got, want, it.First())
			}
			return it.Close()
		})
		x.finish(t)
	}
}

func TestAChunkByDigestsNeedsItsLevel(t *testing.T) {
	x := startMoveAt(t, protocol.Level5)
	wantCode(t, x.applyStep(x.target, t, MoveChunk, func(c *MoveEntry) { c.Verification = ByDigests }), CodeInvalid)
}

// TestTheDigestAtAMark checks that a replica reports the digest that its copy had at the mark, or none.
func TestTheDigestAtAMark(t *testing.T) {
	x := startMoveAt(t, protocol.Level6)
	r := x.source
	status := func() *ExportStatus {
		sh := r.machine.shards[movedShard]
		return &ExportStatus{Shard: movedShard, Record: sh.ShardRecord, Export: *sh.export}
	}
	for _, change := range []Op{put("a", "changed"), {Kind: OpClear}, put("d", "4")} {
		index, want := r.index, r.digestOfCopy(t)
		r.applyOne(t, epoch, plain(movedShard, change))
		if got, ok := status().DigestAt(index); !ok || got != want {
			t.Fatalf("the digest at the mark is %v (%t), want %v", got, ok, want)
		}
		x.mustApplyStep(r, t, MoveBeginExport, nil)
		if _, ok := status().DigestAt(index); ok {
			t.Fatal("the replica reports the digest of a later mark for an earlier one")
		}
	}
	r.restart(t)
	if _, ok := status().DigestAt(r.index); ok {
		t.Error("a restarted replica reports a digest for a mark that it does not know")
	}

	// The scan takes its view after the batch, and so sees a write that has followed the mark.
	r = newOneShardRig(t)
	r.apply(t, newEntry(epoch, &MoveEntry{Kind: MoveBeginExport, ID: 1, Generation: 1}, plain(movedShard, put("a", "1"))))
	if _, ok := status().DigestAt(r.index); ok {
		t.Error("the replica reports a digest for the mark that includes a later write")
	}
}

// TestAnUnreadableKeyIsNoDifference checks that damage is reported as an error, and without the name of a key.
func TestAnUnreadableKeyIsNoDifference(t *testing.T) {
	x := startMoveAt(t, protocol.Level5)
	x.handOver(t, 1<<20)
	var page CopyPage
	x.source.view(t, func(view *statestore.View) (err error) {
		page, err = ScanCopy(view, movedShard, x.source.machine.shards[movedShard].Incarnation, nil, 1<<20, allVersions)
		return err
	})
	x.target.makeUnreadable(t, []byte("b"))
	sh := x.target.machine.shards[movedShard]
	x.target.view(t, func(view *statestore.View) error {
		difference, err := FirstDifference(view, &ImportStatus{Record: sh.ShardRecord, Import: *sh.importState}, page.Items(), nil, nil)
		if difference != (Difference{}) || !statestore.IsDamage(err) {
			t.Errorf("got %+v and the error %v, want only damage", difference, err)
		}
		return nil
	})
}
