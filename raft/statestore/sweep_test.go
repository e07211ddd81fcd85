package statestore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// sweepRows maps each group to its number of rows. The small replicas share their blocks.
var sweepRows = map[raft.GroupID]int{2: 4, 3: 60, 4: 3, 5: 3, 6: 24, 7: 3, 8: 4}

// sweepKey returns the key of a row. Keys of group 6 are long, so that its table gets a
// two-level index.
func sweepKey(id raft.ReplicaKey, row int) []byte {
	if id.Group == 6 {
		return append([]byte(strings.Repeat("k", 3000)), rowKey(row)...)
	}
	return rowKey(row)
}

// sweepRig is for tests that sweep over the blocks of a store and damage them. It has a store with several
// tables, and a model with the content that the store should have.
type sweepRig struct {
	t *testing.T
	// name describes the case in failure messages.
	name  string
	rng   *rand.Rand
	fs    *vfs.MemFS
	store *Store
	model *Store
	// ids lists the replicas that exist.
	ids marks
	// separatedBytesMin is the smallest size of a value that goes to a blob file.
	separatedBytesMin int
	// lacksFile is true if a file was removed from the open store. Open would fail if a
	// crash also left a new file behind.
	lacksFile bool
	// badSector is a block whose reads fail.
	badSector atomic.Pointer[tableBlock]
	// observe is called before each change to the disk.
	observe atomic.Pointer[func()]
}

// tableBlock is a part of a file.
type tableBlock struct {
	kind, path string
	block.Handle
}

func (b tableBlock) String() string { return fmt.Sprintf("%s: %s at %d", b.path, b.kind, b.Offset) }

func newSweepRig(t *testing.T, seed, separatedBytesMin int) *sweepRig {
	w := &sweepRig{t: t, separatedBytesMin: separatedBytesMin, rng: rand.New(rand.NewPCG(1, 1)), fs: vfs.NewCrashableMem(), model: OpenModel(NewModel(), nil)}
	for g := range sweepRows {
		w.ids.add(key(uint64(g), 1))
	}
	w.open()
	w.must(w.store.ForNode.Prepare(protocol.Level5))
	w.writeRows(1 /* nth */)
	w.compact()
	w.destroy(key(7, 1))
	w.writeRows(2 /* nth */)
	w.engine().pointDeletesMax = 0
	w.commit(key(3, 1), func(b *Batch) { b.DeleteRange(rowKey(20), rowKey(22)) })
	w.writeRows(9 /* nth */)
	w.rng = rand.New(rand.NewPCG(uint64(seed), 2))
	return w
}

func (w *sweepRig) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatalf("%s: %v", w.name, err)
	}
}

func (w *sweepRig) expect(ok bool, format string, args ...any) {
	if !ok {
		w.t.Helper()
		w.must(fmt.Errorf(format, args...))
	}
}

func (w *sweepRig) engine() *pebbleEngine { return w.store.engine.(*pebbleEngine) }

func (w *sweepRig) options() Options {
	fs := errorfs.Wrap(w.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if b := w.badSector.Load(); b != nil && op.Kind == errorfs.OpFileReadAt && op.Path == b.path && op.Offset == int64(b.Offset) {
			return syscall.EIO
		}
		if observe := w.observe.Load(); observe != nil && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			(*observe)()
		}
		return nil
	}))
	return Options{
		Dir: "state", FS: fs, Logger: quiet(), MemTableBytes: 8 << 20, OnDamage: func(raft.ReplicaKey) {}, Replicas: w.ids.list,
		separatedBytesMin: w.separatedBytesMin,
		// A store that has stopped may hold Pebble's locks forever. Then virtual time stands still and the test cannot end.
		OnFatal: func(err error) { panic(fmt.Sprintf("%s: %s: the store has stopped: %v", w.t.Name(), w.name, err)) },
	}
}

func (w *sweepRig) open() {
	var err error
	w.store, err = Open(w.options())
	w.must(err)
	w.lacksFile = false
}

func (w *sweepRig) close() { w.must(w.store.Close()) }

// restartOn restarts the store on the disk that a power failure has left.
func (w *sweepRig) restartOn(crashedDisk *vfs.MemFS) {
	w.close()
	w.fs = crashedDisk
	w.open()
}

// commit makes the same change to the store and to the model.
func (w *sweepRig) commit(id raft.ReplicaKey, change func(*Batch)) {
	index, err := w.model.Replica(id).Index()
	w.must(err)
	for _, s := range []*Store{w.store, w.model} {
		b := s.Replica(id).NewBatch()
		change(b)
		b.SetApplied(index+1, 1, membership())
		w.must(b.Commit())
	}
}

// writeRows changes each nth row, and flushes. Group 5 changes only if nth is 1, so that it stays idle
// after the initial fill.
func (w *sweepRig) writeRows(nth int) {
	for _, id := range w.ids.list() {
		for row := w.rng.IntN(nth); row < sweepRows[id.Group] && (id.Group != 5 || nth == 1); row += nth {
			// The values of groups 3 and 6 are padded to 1500 and 5000 bytes.
			value := fmt.Appendf(nil, "%0*d", map[raft.GroupID]int{3: 1500, 6: 5000}[id.Group], w.rng.Int())
			if nth > 1 && w.rng.IntN(5) == 0 {
				w.commit(id, func(b *Batch) { b.Delete(sweepKey(id, row)) })
			} else {
				w.commit(id, func(b *Batch) { b.Set(sweepKey(id, row), value) })
			}
		}
	}
	w.must(w.store.Flush())
}

func (w *sweepRig) compact() {
	w.must(w.engine().db.Compact(w.t.Context(), []byte{0}, []byte{1}, false /* parallelize */))
}

func (w *sweepRig) destroy(id raft.ReplicaKey) {
	w.ids.remove(id)
	w.must(errors.Join(w.store.Replica(id).Destroy(), w.model.Replica(id).Destroy()))
}

// blocks lists the blocks of all files, from the oldest file to the newest.
func (w *sweepRig) blocks() (all []tableBlock) {
	seen := map[uint64]bool{}
	for _, t := range slices.Backward(w.engine().files.Tables()) {
		if seen[pebblefiles.FileNumber(t)] {
			continue
		}
		seen[pebblefiles.FileNumber(t)] = true
		var layout *sstable.Layout
		w.must(w.engine().files.ReadTable(t, func(r pebblefiles.Reader) (err error) { layout, err = r.Layout(); return err }))
		add := func(kind string, handles ...block.Handle) {
			for _, h := range handles {
				if h.Length > 0 {
					all = append(all, tableBlock{kind, w.engine().files.TablePath(pebblefiles.FileNumber(t)), h})
				}
			}
		}
		for _, h := range layout.Data {
			add("data", h.Handle)
		}
		add("index", layout.Index...)
		add("top index", layout.TopIndex)
		add("filter", layout.Filter[0].Handle)
		add("range deletions", layout.RangeDel)
		add("properties", layout.Properties)
		add("metaindex", layout.MetaIndex)
		add("footer", layout.Footer)
		add("truncated", layout.Properties)
		add("missing", layout.Footer)
		add("value list", layout.BlobReferenceIndex)
	}
	for _, f := range w.engine().files.Blobs() {
		path := w.engine().files.BlobPath(f.Number)
		reader, err := w.engine().files.OpenBlob(f.Number, func(f vfs.File) vfs.File { return f })
		w.must(err)
		layout, err := reader.Layout()
		w.must(err)
		for _, h := range layout.Values {
			all = append(all, tableBlock{"values", path, h})
		}
		footer := layout.Footer
		all = append(all, tableBlock{"blob index", path, layout.Index}, tableBlock{"blob footer", path, footer},
			tableBlock{"truncated", path, footer}, tableBlock{"missing", path, footer})
		reader.Close()
	}
	return all
}

// nthBlock returns the nth block of a kind.
func (w *sweepRig) nthBlock(kind string, n int) tableBlock {
	return slices.DeleteFunc(w.blocks(), func(b tableBlock) bool { return b.kind != kind })[n]
}

// flip flips a bit. Pebble searches for flipped bits, which is quick if the bit is near the
// start of the block.
func (w *sweepRig) flip(b tableBlock, bit uint64) {
	f, err := w.fs.OpenReadWrite(b.path, vfs.WriteCategoryUnspecified)
	w.must(err)
	oneByte, offset := []byte{0}, int64(b.Offset+bit/8%b.Length)
	// The read fails if the file was truncated.
	if _, err := f.ReadAt(oneByte, offset); err == nil {
		_, err = f.WriteAt([]byte{oneByte[0] ^ 1<<(bit%8)}, offset)
		w.must(err)
	}
	w.must(errors.Join(f.Sync(), f.Close()))
}

// damage damages a block according to its kind. It removes or truncates the file, makes the block a bad sector, or
// flips a bit.
func (w *sweepRig) damage(b tableBlock) {
	if _, err := w.fs.Stat(b.path); err != nil {
		return
	}
	switch {
	case b.kind == "missing":
		w.must(w.fs.Remove(b.path))
		w.lacksFile = true
	case b.kind == "truncated":
		w.must(disk.WriteFile(w.fs, b.path, fileText(w.t, w.fs, b.path)[:b.Offset]))
	case w.rng.IntN(4) > 0 || !w.badSector.CompareAndSwap(nil, &b):
		w.flip(b, w.rng.Uint64N(512))
	}
}

// scrub checks all files, which locates all damage.
func (w *sweepRig) scrub() {
	files, err := w.store.ForNode.Files(0)
	w.must(err)
	for _, f := range files {
		_, err := f.Check(w.t.Context(), filecheck.Unmetered)
		w.must(err)
	}
}

// check reads all keys in all ways. Each read must be right, or fail with damage. If all damage has been located,
// reads outside the unreadable ranges must not fail.
func (w *sweepRig) check(isLocated bool) {
	w.t.Helper()
	for _, listReplicas := range []func(func(raft.ReplicaKey, raft.Index)) error{w.store.EachApplied, w.store.EachDurable} {
		listed := map[raft.ReplicaKey]raft.Index{}
		damaged := w.store.Damaged()
		w.must(listReplicas(func(id raft.ReplicaKey, index raft.Index) { listed[id] = index }))
		for _, id := range w.ids.list() {
			want, _ := w.model.Replica(id).Index()
			mayBeMissing := !isLocated || slices.Contains(damaged, id)
			isExcused := listed[id] == 0 && mayBeMissing
			w.expect(listed[id] == want || isExcused, "%v is listed with index %d, want %d", id, listed[id], want)
		}
	}
	for _, id := range w.ids.list() {
		unreadable := []KeyRange{{}}
		if isLocated {
			unreadable = w.store.Replica(id).Unreadable()
		}
		w.checkReplica(w.store.Replica(id), unreadable)
	}
}

func (w *sweepRig) checkReplica(r *Replica, unreadable []KeyRange) {
	model := w.model.Replica(r.id)
	view, err := r.View()
	w.must(err)
	defer view.Close()
	isExcused := func(err error) bool { return IsDamage(err) && len(unreadable) > 0 }
	wantIndex, _ := model.Index()
	index, err := r.Index()
	w.expect(index == wantIndex || isExcused(err), "%v has the wrong index %d (error: %v)", r.id, index, err)
	for row := range sweepRows[r.id.Group] {
		k := sweepKey(r.id, row)
		want, wantOK, _ := model.Get(k)
		mayFail := slices.ContainsFunc(unreadable, func(keyRange KeyRange) bool {
			return !span.Less(k, keyRange.Lo) && (keyRange.Hi == nil || span.Less(k, keyRange.Hi))
		})
		for _, get := range []func([]byte) ([]byte, bool, error){view.Get, r.Get} {
			got, ok, err := get(k)
			isRight := err == nil && ok == wantOK && string(got) == string(want)
			failsRightly := IsDamage(err) && mayFail
			w.expect(isRight || failsRightly, "%v row %d has a wrong result: found %v, error %v", r.id, row, ok, err)
		}
	}
	w.checkScan(r.NewIter, model, KeyRange{}, len(unreadable) > 0)
	start := []byte{0}
	for _, keyRange := range unreadable {
		if keyRange.Lo != nil {
			w.checkScan(view.NewIter, model, KeyRange{start, keyRange.Lo}, false /* mayFail */)
		}
		start = keyRange.Hi
	}
	if start != nil {
		w.checkScan(view.NewIter, model, KeyRange{Lo: start}, false /* mayFail */)
	}
	got, err := streamOf(r)
	want, _ := streamOf(model)
	w.expect(got == want || isExcused(err), "the snapshot of %v is wrong: %v", r.id, err)
}

func streamOf(r *Replica) (stream string, err error) {
	snapshot, err := r.Snapshot()
	if err != nil {
		return "", err
	}
	defer snapshot.Close()
	for err == nil {
		var chunk []byte
		chunk, err = snapshot.Next()
		stream += string(chunk)
	}
	return stream, err
}

func (w *sweepRig) checkScan(open func(lo, hi []byte) *Iter, model *Replica, keyRange KeyRange, mayFail bool) {
	k := sweepKey(model.id, w.rng.IntN(sweepRows[model.id.Group]))
	for direction, moves := range [][2]func(*Iter) bool{
		{(*Iter).First, (*Iter).Next},
		{(*Iter).Last, (*Iter).Prev},
		{func(it *Iter) bool { return it.SeekGE(k) }, (*Iter).Prev},
		{func(it *Iter) bool { return it.SeekLT(k) }, (*Iter).Next},
	} {
		isAboveLo, isBelowHi := span.Less(keyRange.Lo, k), keyRange.Hi == nil || span.Less(k, keyRange.Hi)
		if isInside := isAboveLo && isBelowHi; direction >= 2 && !isInside {
			// A seek out of bounds may follow a range deletion into the damage.
			return
		}
		got, want := open(keyRange.Lo, keyRange.Hi), model.NewIter(keyRange.Lo, keyRange.Hi)
		isCorrect := true
		for move := moves[0]; isCorrect; move = moves[1] {
			wantMore := move(want)
			if !move(got) {
				endsRightly := !wantMore && got.Error() == nil
				failsRightly := IsDamage(got.Error()) && mayFail
				isCorrect = endsRightly || failsRightly
				break
			}
			isCorrect = wantMore && string(got.Key()) == string(want.Key()) && string(got.Value()) == string(want.Value())
		}
		w.expect(isCorrect, "%v: scan %d of %.8q is wrong: %v", model.id, direction, keyRange, got.Close())
	}
}

// patchFrom patches a range with the records of another replica.
func patchFrom(source, target *Replica, keyRange KeyRange) error {
	p := target.NewPatch(keyRange)
	defer p.Abort()
	it := source.NewIter(keyRange.Lo, keyRange.Hi)
	for ok := it.First(); ok; ok = it.Next() {
		_ = p.Add(it.Key(), it.Value()) // Finish repeats the error.
	}
	return errors.Join(it.Close(), p.Finish())
}

// repair replaces all or a part of a replica.
func (w *sweepRig) repair(id raft.ReplicaKey) {
	r, model := w.store.Replica(id), w.model.Replica(id)
	ranges := r.Unreadable()
	if _, err := r.Index(); err != nil || len(ranges) == 0 || w.rng.IntN(4) == 0 {
		copyTo(w.t, model, r)
		return
	}
	keyRange := ranges[w.rng.IntN(len(ranges))]
	if k := sweepKey(id, w.rng.IntN(2*sweepRows[id.Group])); span.Less(keyRange.Lo, k) && span.Less(k, keyRange.Hi) {
		keyRange.Hi = k
	}
	w.must(patchFrom(model, r, keyRange))
}

// crashDuring runs an action, and simulates a power failure before a random one of its changes to the disk, or at
// its end. It then restarts the store.
func (w *sweepRig) crashDuring(action func()) {
	var changes atomic.Int64
	crashAt, fs := w.rng.Int64N(60), w.fs
	crashedDisk := sync.OnceValue(func() *vfs.MemFS { return afterPowerCut(fs) })
	observe := func() {
		if changes.Add(1) == crashAt {
			crashedDisk()
		}
	}
	w.observe.Store(&observe)
	action()
	w.observe.Store(nil)
	w.restartOn(crashedDisk())
}

// step performs one random action on a damaged store.
func (w *sweepRig) step(candidates []raft.ReplicaKey) {
	id := candidates[w.rng.IntN(len(candidates))]
	switch n := w.rng.IntN(12); {
	case n == 0 && len(w.ids.list()) > 3:
		w.destroy(id)
	case n == 1:
		w.writeRows(7 /* nth */)
	case n == 2:
		w.cutAll()
	case n == 3:
		err := w.engine().repairer.compactor.compactSoon(span.Of([]byte{0}, []byte{1}))
		w.expect(err == nil || IsDamage(err) || errors.Is(err, context.Canceled), "a compaction: %v", err)
	case n == 7:
		w.engine().blobs.reclaim(w.engine().damage.reports.compactionsBlocked.Load)
	case n <= 6 && !w.lacksFile:
		w.crashDuring(func() { w.repair(id) })
	default:
		w.repair(id)
	}
}

// cutAll cuts all known damage out of the files, as the store does if the damage blocks compactions.
func (w *sweepRig) cutAll() {
	e := w.engine()
	for _, file := range slices.Sorted(maps.Keys(e.damage.damageMap.Load().files)) {
		w.must(e.damage.withRepairLock(func() error { return e.repairer.cutFile(file) }))
	}
}

// heal repairs all replicas in random order, and checks that nothing of the damage remains.
func (w *sweepRig) heal() {
	for steps := 0; ; steps++ {
		w.scrub()
		w.check(true /* isLocated */)
		damaged := w.store.Damaged()
		if len(damaged) == 0 {
			break
		}
		w.expect(steps < 100, "still damaged: %v", damaged)
		w.step(damaged)
	}
	w.writeRows(1 /* nth */)
	w.compact()
	w.restartOn(afterPowerCut(w.fs))
	w.check(true /* isLocated */)
	names, err := w.fs.List("state")
	w.must(err)
	w.expect(len(w.store.Damaged()) == 0 && !slices.Contains(names, keptDir) && !slices.Contains(names, damageMapName), "marks or files of the damage are left; the directory has %v", names)
}

// sweepTest runs a test in virtual time, with all values in tables.
func sweepTest(t *testing.T, seed int, test func(*sweepRig)) { runSweep(t, seed, math.MaxInt, test) }

// blobSweepTest is sweepTest with the values of groups 3 and 6 in blob files.
func blobSweepTest(t *testing.T, seed int, test func(*sweepRig)) {
	runSweep(t, seed, 1000 /* separatedBytesMin */, test)
}

func runSweep(t *testing.T, seed, separatedBytesMin int, test func(*sweepRig)) {
	bubble.Test(t, func(t *testing.T) {
		w := newSweepRig(t, seed, separatedBytesMin)
		defer w.close()
		test(w)
	})
}

// Each block is damaged in turn, in an open or a closed store. From the third round on,
// other blocks are damaged too. The short form of the test covers every fifth block, and
// one of each kind.
func TestDamageOfEachBlock(t *testing.T) {
	t.Run("tables", func(t *testing.T) { damageEachBlock(t, sweepTest, "top index") })
	t.Run("blob files", func(t *testing.T) { damageEachBlock(t, blobSweepTest, "values") })
}

func damageEachBlock(t *testing.T, sweepTest func(*testing.T, int, func(*sweepRig)), neededKind string) {
	var blockCount int
	lastOfKind := map[string]int{}
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		for i, b := range w.blocks() {
			lastOfKind[b.kind] = i
			blockCount++
		}
		// These calls panic if the store lacks such a block.
		w.nthBlock(neededKind, 0)
		w.nthBlock("range deletions", 0)
	})
	for seed := range blockCount * size.Choose(t, 1, 8) {
		if size.Choose(t, seed%5 != 0 && !slices.Contains(slices.Collect(maps.Values(lastOfKind)), seed), false) {
			continue
		}
		sweepTest(t, seed, func(w *sweepRig) {
			blocks, round := w.blocks(), seed/blockCount
			chosen := []tableBlock{blocks[seed%len(blocks)]}
			for range round / 2 % 4 {
				chosen = append(chosen, blocks[w.rng.IntN(len(blocks))])
			}
			isClosed := (seed%blockCount+round)%2 == 0
			w.name = fmt.Sprintf("seed %d, closed %v, %v", seed, isClosed, chosen)
			if isClosed {
				w.close()
			}
			for _, b := range chosen {
				w.damage(b)
			}
			if isClosed {
				w.open()
			}
			if w.rng.IntN(2) == 0 {
				w.step(w.ids.list()) // The store does not know of the damage yet.
			}
			w.check(false /* isLocated */)
			w.heal()
		})
	}
}
