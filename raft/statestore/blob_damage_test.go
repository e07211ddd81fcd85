package statestore

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// freshBlob writes all rows again, and returns the second block of values in the only blob file. That block
// has rows of group 3.
func (w *sweepRig) freshBlob() tableBlock {
	w.writeRows(1 /* nth */)
	w.compact()
	time.Sleep(2 * garbagePause)
	return w.nthBlock("values", 1)
}

func TestAReadFindsDamageInABlobFile(t *testing.T) {
	blobSweepTest(t, 0 /* seed */, func(w *sweepRig) {
		id := key(3, 1)
		w.flipCold(w.freshBlob())
		b := w.store.Replica(id).NewBatch()
		it := b.Iter(nil, nil)
		for ok := it.First(); ok; ok = it.Next() {
			w.expect(len(it.Value()) == 1500, "%s has %d bytes, want 1500", it.Key(), len(it.Value()))
		}
		b.SetApplied(1000, 1 /* term */, membership())
		w.expect(IsDamage(it.Close()) && IsDamage(b.Commit()), "the batch has not noticed the damage")
		time.Sleep(time.Second)
		w.restartOn(afterPowerCut(w.fs))
		ranges := w.store.Replica(id).Unreadable()
		w.expect(len(ranges) == 1 && slices.Equal(w.store.Damaged(), []raft.ReplicaKey{id}), "the ranges %q are unreadable and the replicas %v are marked, want one range in group 3", ranges, w.store.Damaged())
		for _, row := range w.readableRows(id) {
			w.expect(!span.Of(ranges[0].Lo, ranges[0].Hi).Contains(rowKey(row)), "row %d is readable, although it is in the unreadable range", row)
		}
		w.heal()
	})
}

// TestARewriteWaitsForTheRepair makes many values of a damaged blob file dead, so that Pebble tries to rewrite it. The
// attempt must find the damage, and the file must be rewritten once a patch has repaired the replica.
func TestARewriteWaitsForTheRepair(t *testing.T) {
	blobSweepTest(t, 0 /* seed */, func(w *sweepRig) {
		b := w.freshBlob()
		w.flipCold(b)
		w.commit(key(6, 1), func(b *Batch) { b.DeleteRange(nil, nil) })
		w.must(w.store.Flush())
		w.compact()
		time.Sleep(3 * garbagePause)
		r := w.store.Replica(key(3, 1))
		w.expect(r.Damaged(), "the rewrite has not found the damage")
		w.must(patchFrom(w.model.Replica(r.id), r, r.Unreadable()[0]))
		time.Sleep(3 * garbagePause)
		_, err := w.fs.Stat(b.path)
		w.expect(isNotExist(err) && !r.Damaged(), "the damaged file is still there")

		// The rewritten file has a new number, while the tables still refer to it by its old number.
		w.flipCold(w.nthBlock("values", 2))
		w.scrub()
		w.expect(len(w.store.Damaged()) == 1, "the replicas %v are marked, want one", w.store.Damaged())
		w.heal()
	})
}

func TestDamagedValuesThatAreCachedOrOverwrittenNeedNoRepair(t *testing.T) {
	for _, cached := range []bool{false, true} {
		blobSweepTest(t, 0 /* seed */, func(w *sweepRig) {
			b := w.freshBlob()
			if cached {
				w.check(true /* isLocated */)
			}
			w.flip(b, 0 /* bit */)
			w.scrub()
			w.expect(len(w.store.Damaged()) == 1, "the replicas %v are marked, want one", w.store.Damaged())
			if !cached {
				w.writeRows(1 /* nth */)
			}
			time.Sleep(2 * recheckFirst)
			w.restartOn(afterPowerCut(w.fs))
			w.scrub()
			w.expect(len(w.store.Damaged()) == 0, "%v are still marked", w.store.Damaged())
			w.check(true /* isLocated */)
		})
	}
}

func TestABlobFileWithTheContentOfAnother(t *testing.T) {
	blobSweepTest(t, 0 /* seed */, func(w *sweepRig) {
		olderContent := fileText(w.t, w.fs, w.freshBlob().path)
		path := w.freshBlob().path
		w.close()
		w.must(disk.WriteFile(w.fs, path, olderContent))
		w.open()
		w.check(false /* isLocated */)
		w.heal()
	})
}

func TestOpenRefusesAMissingBlobFileBesideAnUnknownOne(t *testing.T) {
	blobSweepTest(t, 0 /* seed */, func(w *sweepRig) {
		path := w.freshBlob().path
		w.close()
		w.must(w.fs.Rename(path, "state/pebble/000999.blob"))
		_, err := Open(w.options())
		w.expect(errors.As(err, new(*DamagedError)), "Open has returned %v, want a DamagedError", err)
		w.must(w.fs.Rename("state/pebble/000999.blob", path))
		w.open()
		w.check(true /* isLocated */)
	})
}
