package statestore

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable/block"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// flipCold flips a bit in each block while the store is closed, so that no cache has the intact block
// afterwards. Many tests pass the first data block. It is in the last level, and holds all of group 2 and the beginning
// of group 3.
func (w *sweepRig) flipCold(blocks ...tableBlock) {
	w.close()
	for _, b := range blocks {
		w.flip(b, 0 /* bit */)
	}
	w.open()
}

// readableRows lists the rows of a replica whose values can be read.
func (w *sweepRig) readableRows(id raft.ReplicaKey) (rows []int) {
	for row := range sweepRows[id.Group] {
		if _, ok, _ := w.store.Replica(id).Get(sweepKey(id, row)); ok {
			rows = append(rows, row)
		}
	}
	return rows
}

func TestUnreadableRangesAreNarrow(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 1), w.nthBlock("data", 4))
		w.scrub()
		w.restartOn(afterPowerCut(w.fs))
		ranges := w.store.Replica(key(3, 1)).Unreadable()
		w.expect(len(ranges) == 2 && len(w.store.Damaged()) == 1, "%q are unreadable, and %v are marked; want two ranges and one replica", ranges, w.store.Damaged())
		for _, keyRange := range ranges {
			rows := strings.Count(content(w.t, w.model.Replica(key(3, 1)).NewIter(keyRange.Lo, keyRange.Hi)), "row")
			w.expect(rows <= blockBytes/1500+2, "%q has %d rows, want at most those of one block and its two neighbors", keyRange, rows)
		}
	})
}

// TestANeighbourKeepsWhatIsReadable destroys a replica that shares damage with another one. The other replica must
// keep all rows that were readable before.
func TestANeighbourKeepsWhatIsReadable(t *testing.T) {
	for _, inNewestFile := range []bool{false, true} {
		sweepTest(t, 0 /* seed */, func(w *sweepRig) {
			blocks := w.blocks()
			b := blocks[0]
			if inNewestFile {
				b = tableBlock{path: blocks[len(blocks)-1].path, Handle: block.Handle{Length: 1}}
			}
			w.flipCold(b)
			readableBefore := w.readableRows(key(3, 1))
			w.destroy(key(2, 1))
			w.restartOn(afterPowerCut(w.fs))
			w.expect(slices.Equal(readableBefore, w.readableRows(key(3, 1))), "of the rows %v, only %v are left", readableBefore, w.readableRows(key(3, 1)))
			w.compact()
			w.expect(fileText(w.t, w.fs, "state/kept/"+w.fs.PathBase(b.path)) != nil, "the damaged file is gone")
			w.heal()
		})
	}
}

func TestASalvageBeyondItsLimitKeepsTheAppliedRecord(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 0))
		w.engine().exciser.salvageBytes = 0
		w.destroy(key(2, 1))
		_, err := w.store.Replica(key(3, 1)).DurableApplied()
		w.must(err)
		w.heal()
	})
}

func TestASalvageLosesNoConcurrentCommit(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 0))
		w.scrub()
		var drainer sync.WaitGroup
		var once sync.Once
		e := w.engine()
		observe := func() {
			if _, err := w.fs.Stat("state/" + keptDir); err != nil {
				return
			}
			// keptDir exists, so the salvage has copied the readable records and will now excise their range. Commit
			// and drain at exactly this point.
			once.Do(func() {
				w.commit(key(3, 1), func(b *Batch) { b.Set(rowKey(1), []byte("late")) })
				drainer.Go(func() { _ = e.drain() })
				if e.buffers.writes.TryRLock() {
					e.buffers.writes.RUnlock()
					drainer.Wait()
				}
			})
		}
		w.observe.Store(&observe)
		w.destroy(key(2, 1))
		w.observe.Store(nil)
		drainer.Wait()
		w.close()
		w.open()
		wantGet(w.t, w.store.Replica(key(3, 1)).Get, "row01", "late")
	})
}

func TestHolesSurviveTheDamageOfTheirList(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 0))
		w.destroy(key(2, 1))
		w.flipCold(tableBlock{path: "state/" + damageMapName, Handle: block.Handle{Offset: 16, Length: 1}})
		w.heal()
	})
}

func TestABatchWithARangeDeletionSeesHoles(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("data", 0))
		w.destroy(key(2, 1))
		w.engine().pointDeletesMax = 0
		b := w.store.Replica(key(3, 1)).NewBatch()
		defer b.Close()
		b.DeleteRange(rowKey(50), nil)
		_, _, err := b.Get([]byte("a"))
		it := b.Iter(nil, nil)
		it.First()
		w.expect(IsDamage(it.Close()) && IsDamage(err), "a read in a hole has succeeded, want an error about damage")
	})
}

func TestUnrepairedDamageDoesNotBlockWrites(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flipCold(w.nthBlock("range deletions", 0))
		for range cutDepth + 8 {
			w.writeRows(20 /* nth */)
			w.commit(key(3, 1), func(*Batch) {})
			time.Sleep(time.Second)
		}
		w.must(w.store.Flush())
		time.Sleep(time.Minute)
		depth := w.engine().db.Metrics().Levels[0].Sublevels
		w.expect(depth < cutDepth, "level 0 has the depth %d, want less than cutDepth", depth)
		w.heal()
	})
}

func TestADamagedFilterIsRewritten(t *testing.T) {
	for n := range 3 {
		sweepTest(t, 0 /* seed */, func(w *sweepRig) {
			b := w.nthBlock("filter", n)
			w.flipCold(b)
			for _, id := range w.ids.list() {
				w.checkReplica(w.store.Replica(id), nil)
			}
			time.Sleep(10 * time.Second)
			file, _ := pebblefiles.TableNumber(w.fs, b.path)
			w.expect(len(w.engine().files.TablesIn(file))+len(w.store.Damaged()) == 0, "the file of the block %v has not been rewritten, or the replicas %v are marked", b, w.store.Damaged())
			w.check(true /* isLocated */)
		})
	}
}

func TestADamageMarkIsClearedWhenTheDamageIsGone(t *testing.T) {
	for name, prepare := range map[string]func(*sweepRig, tableBlock){
		"the fault has ended": func(w *sweepRig, b tableBlock) {
			w.flipCold(b)
			w.scrub()
			time.Sleep(4 * recheckFirst)
			w.flip(b, 0 /* bit */)
		},
		"the cache has the block": func(w *sweepRig, b tableBlock) {
			w.check(true /* isLocated */)
			w.flip(b, 0 /* bit */)
			w.scrub()
		},
		"one read has failed": func(w *sweepRig, _ tableBlock) { w.store.Replica(key(3, 1)).Contain(errHole) },
		"one read has failed before a restart": func(w *sweepRig, _ tableBlock) {
			w.store.Replica(key(3, 1)).Contain(errHole)
			w.restartOn(afterPowerCut(w.fs))
		},
	} {
		sweepTest(t, 0 /* seed */, func(w *sweepRig) {
			w.name = name
			prepare(w, w.nthBlock("data", 0))
			w.expect(len(w.store.Damaged()) > 0, "nothing is marked")
			time.Sleep(4 * recheckFirst)
			w.expect(len(w.store.Damaged()) == 0, "%v are still marked", w.store.Damaged())
			w.restartOn(afterPowerCut(w.fs))
			w.check(true /* isLocated */)
		})
	}
}

func TestAppliedRecordsAreRescuedFromMemory(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.flip(w.nthBlock("footer", 2), 0 /* bit */)
		w.scrub()
		synctest.Wait()
		w.restartOn(afterPowerCut(w.fs))
		recordCount := 0
		w.must(w.store.EachDurable(func(raft.ReplicaKey, raft.Index) { recordCount++ }))
		w.expect(recordCount == len(w.ids.list()), "only %d records are readable", recordCount)
		view, err := w.store.Replica(key(3, 1)).View()
		w.must(err)
		_, err = view.Index()
		w.must(errors.Join(err, view.Close()))
	})
}

func TestOpenRefusesTablesThatDoNotMatchTheManifest(t *testing.T) {
	for name, change := range map[string]func(w *sweepRig, oldest, newest string) error{
		"a missing table and an unknown one": func(w *sweepRig, oldest, _ string) error {
			return w.fs.Rename(oldest, "state/pebble/000999.sst")
		},
		"the content of another table": func(w *sweepRig, oldest, newest string) error {
			return disk.WriteFile(w.fs, oldest, fileText(w.t, w.fs, newest))
		},
	} {
		sweepTest(t, 0 /* seed */, func(w *sweepRig) {
			oldest, newest := w.nthBlock("footer", 0).path, w.nthBlock("footer", 2).path
			w.close()
			w.must(change(w, oldest, newest))
			s, err := Open(w.options())
			if err == nil {
				w.store = s
			}
			w.expect(errors.As(err, new(*DamagedError)), "%s: Open returned %v, want a DamagedError", name, err)
		})
	}
}

// TestAnExciseBesideDamageLosesNothing uses a store without damage containment, which checks nothing before an excise.
// The excise must fail, because Pebble would otherwise drop the part of the table before the damaged block.
func TestAnExciseBesideDamageLosesNothing(t *testing.T) {
	d := newDamageRig(t, protocol.Level4)
	d.flip(2 /* group */, 99 /* row */)
	s := openTest(t, d.options)
	if err := s.Replica(key(3, 1)).Destroy(); !errors.Is(err, pebblefiles.ErrExciseUnreadable) {
		t.Fatalf("Destroy has returned %v, want pebblefiles.ErrExciseUnreadable", err)
	}
}

// If bulk data falls between two keys of a table, Pebble splits the table. For that it reads the blocks on
// both sides of the new data.
func TestBulkDataBesideDamage(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		id := key(2, 1)
		w.commit(id, func(b *Batch) {
			for _, k := range []string{"a1", "a2", "a3", "a4", "a5", "a6", "b1", "b9", "c"} {
				b.Set([]byte(k), make([]byte, 2*blockBytes))
			}
		})
		w.must(w.store.Flush())
		w.compact()
		// This block holds b1. Pebble would skip it if it were near the applied record.
		w.flipCold(w.nthBlock("data", 6))
		w.engine().ingester.runBytes = 1000
		w.commit(id, func(b *Batch) {
			b.Bulk()
			b.Set([]byte("b5"), make([]byte, 1000))
		})
		w.must(w.store.Flush())
		w.heal()
	})
}

// TestEachFlippedBitOfAFooterIsDetected includes the bits of the format version, which decides whether the footer has a
// checksum at all.
func TestEachFlippedBitOfAFooterIsDetected(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		synctest.Wait()
		b := w.nthBlock("footer", 1)
		file, _ := pebblefiles.TableNumber(w.fs, b.path)
		for bit := range 8 * b.Length {
			w.flip(b, bit)
			d, err := w.engine().files.Locate(file)
			w.expect(d.Exists() && err == nil, "with bit %d flipped, locate returned %v and error %v, want damage", bit, d, err)
			w.flip(b, bit)
		}
	})
}

// TestAStoreWithAMissingTableComesToRest checks that the store becomes idle, although each read of the missing table
// looks like new damage. If it never does, virtual time stands still and the test hangs.
func TestAStoreWithAMissingTableComesToRest(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		b := w.nthBlock("missing", 2)
		w.close()
		w.damage(b)
		w.open()
		time.Sleep(time.Second)
		w.heal()
	})
}
