package statestore

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// storePair applies the same operations to a store on Pebble and to the model, and compares them. The memtable is so
// large that Pebble only flushes on request, with one exception: an install or destroy may also flush the data of other
// replicas.
type storePair struct {
	t           *rapid.T
	fs          *vfs.MemFS
	model       *Model
	pebbleStore *Store
	modelStore  *Store
	index       raft.Index
	openViews   []heldViews
}

// heldViews are views of both stores from the same moment.
type heldViews struct{ pebble, model *View }

func newStorePair(t *rapid.T) *storePair {
	p := &storePair{t: t, fs: vfs.NewCrashableMem(), model: NewModel()}
	p.open()
	return p
}

func (p *storePair) open() {
	store, err := Open(Options{Dir: "state", FS: p.fs, Logger: quiet(), MemTableBytes: 4 << 20, OnFatal: func(err error) { panic(err) }})
	if err != nil {
		p.t.Fatalf("open: %v", err)
	}
	store.engine.(*pebbleEngine).pointDeletesMax = rapid.SampledFrom([]int{0, 1, 3, pointDeletesMax}).Draw(p.t, "pointDeletesMax")
	store.engine.(*pebbleEngine).ingester.runBytes = rapid.SampledFrom([]int{1, 6, 12}).Draw(p.t, "runBytes")
	store.engine.(*pebbleEngine).buffers.hot.resize(hotParts * rapid.SampledFrom([]int{1, 300, 1 << 20}).Draw(p.t, "hot bytes"))
	p.pebbleStore = store
	p.modelStore = OpenModel(p.model, nil)
}

// compareStores applies an operation to both stores and compares the results.
func compareStores(p *storePair, operation func(*Store) string) {
	p.t.Helper()
	if got, want := operation(p.pebbleStore), operation(p.modelStore); got != want {
		p.t.Fatalf("the store has\n%s\nand the model\n%s", got, want)
	}
}

func (p *storePair) drawID() raft.ReplicaKey {
	return key(rapid.Uint64Range(2, 3).Draw(p.t, "group"), rapid.Uint64Range(1, 2).Draw(p.t, "replica"))
}

func (p *storePair) drawKey(name string) []byte {
	return rapid.SliceOfN(rapid.SampledFrom([]byte("abcd\x00\xff")), 1, 2).Draw(p.t, name)
}

func (p *storePair) drawBound(name string) []byte {
	if rapid.IntRange(0, 3).Draw(p.t, name+" open") == 0 {
		return nil
	}
	return p.drawKey(name)
}

// drawSpan draws two bounds in ascending order, as the store requires.
func (p *storePair) drawSpan() (lo, hi []byte) {
	lo = p.drawBound("lo")
	hi = p.drawBound("hi")
	if hi != nil && string(lo) > string(hi) {
		lo, hi = hi, lo
	}
	return lo, hi
}

func (p *storePair) commit(*rapid.T) { p.batch(func(*Batch) {}) }

// bulk flushes after the commit, because the model does not know that bulk data
// becomes durable early.
func (p *storePair) bulk(t *rapid.T) {
	p.batch((*Batch).Bulk)
	p.flush(t)
}

// batch applies a batch of several operations, with reads in between.
func (p *storePair) batch(prepare func(*Batch)) {
	id := p.drawID()
	p.index++
	var ops []func(*Batch) string
	for range rapid.IntRange(0, 8).Draw(p.t, "ops") {
		k := p.drawKey("key")
		lo, hi := p.drawSpan()
		switch rapid.IntRange(0, 7).Draw(p.t, "op") {
		case 0, 1, 2:
			v := fmt.Appendf(nil, "v%d", rapid.IntRange(0, 99).Draw(p.t, "value"))
			ops = append(ops, func(b *Batch) string { b.Set(k, v); return "" })
		case 7:
			v := fmt.Appendf(nil, "v%d", rapid.IntRange(0, 99).Draw(p.t, "value"))
			cut := rapid.IntRange(0, len(v)).Draw(p.t, "cut")
			ops = append(ops, func(b *Batch) string { b.SetJoined(k, v[:cut], v[cut:]); return "" })
		case 3:
			ops = append(ops, func(b *Batch) string { b.Delete(k); return "" })
		case 4:
			// Delete ranges only rarely, because that may drain the buffer.
			if rapid.IntRange(0, 2).Draw(p.t, "range") == 0 {
				ops = append(ops, func(b *Batch) string { b.DeleteRange(lo, hi); return "" })
			}
		case 5:
			ops = append(ops, func(b *Batch) string { return getText(b.Get(k)) })
		case 6:
			moves := p.drawMoves()
			ops = append(ops, func(b *Batch) string { return scanText(b.Iter(lo, hi)) + applyMoves(b.Iter(lo, hi), moves) })
		}
	}
	isDropped := rapid.IntRange(0, 9).Draw(p.t, "dropped") == 0
	compareStores(p, func(s *Store) string {
		b := s.Replica(id).NewBatch()
		prepare(b)
		var text []string
		for _, op := range ops {
			text = append(text, op(b))
		}
		if isDropped {
			b.Close()
		} else {
			b.SetApplied(p.index, 1, membership())
			text = append(text, fmt.Sprint(b.Commit()))
		}
		return strings.Join(text, "\n")
	})
}

// drain drains the buffer of one replica or of all.
func (p *storePair) drain(*rapid.T) {
	e := p.pebbleStore.engine.(*pebbleEngine)
	drain := e.buffers.drain
	if rapid.Bool().Draw(p.t, "one") {
		b := e.buffers.forKey(appendPrefix(nil, p.drawID()))
		drain = b.drain
		if rapid.Bool().Draw(p.t, "in the background") {
			drain = func() error {
				b.commitMu.Lock()
				defer b.commitMu.Unlock()
				if b.memtable == nil {
					return nil
				}
				return b.startBackgroundDrain(noPause)
			}
		}
	}
	if err := drain(); err != nil {
		p.t.Fatalf("drain: %v", err)
	}
}

// openView creates a view that stays open during later operations.
func (p *storePair) openView(*rapid.T) {
	id := p.drawID()
	var h heldViews
	for _, v := range []struct {
		view  **View
		store *Store
	}{{&h.pebble, p.pebbleStore}, {&h.model, p.modelStore}} {
		var err error
		*v.view, err = v.store.Replica(id).View()
		if err != nil {
			p.t.Fatalf("view: %v", err)
		}
	}
	p.openViews = append(p.openViews, h)
}

// compareView compares a pair of open views, and may close it.
func (p *storePair) compareView(*rapid.T) {
	if len(p.openViews) == 0 {
		return
	}
	i := rapid.IntRange(0, len(p.openViews)-1).Draw(p.t, "view")
	h, k := p.openViews[i], p.drawKey("get")
	lo, hi := p.drawSpan()
	moves := p.drawMoves()
	text := func(v *View) string {
		return getText(v.Get(k)) + scanText(v.NewIter(nil, nil)) + applyMoves(v.NewIter(lo, hi), moves)
	}
	if got, want := text(h.pebble), text(h.model); got != want {
		p.t.Fatalf("the store's view has\n%s\nand the model's\n%s", got, want)
	}
	if rapid.Bool().Draw(p.t, "close the view") {
		p.openViews[i] = p.openViews[len(p.openViews)-1]
		p.openViews = p.openViews[:len(p.openViews)-1]
		h.close(p)
	}
}

func (h heldViews) close(p *storePair) {
	if err := errors.Join(h.pebble.Close(), h.model.Close()); err != nil {
		p.t.Fatalf("close view: %v", err)
	}
}

func (p *storePair) closeViews() {
	for _, h := range p.openViews {
		h.close(p)
	}
	p.openViews = nil
}

// drawMoves draws a list of iterator moves.
func (p *storePair) drawMoves() (moves []func(*Iter) bool) {
	for range rapid.IntRange(0, 8).Draw(p.t, "moves") {
		k := p.drawKey("seek")
		moves = append(moves, rapid.SampledFrom([]func(*Iter) bool{
			(*Iter).First, (*Iter).Last, (*Iter).Next, (*Iter).Prev, (*Iter).Next, (*Iter).Prev,
			func(i *Iter) bool { return i.SeekGE(k) },
			func(i *Iter) bool { return i.SeekLT(k) },
		}).Draw(p.t, "move"))
	}
	return moves
}

// applyMoves moves an iterator, starting at the first key, and describes each position.
func applyMoves(iter *Iter, moves []func(*Iter) bool) string {
	text := fmt.Sprint(iter.First())
	for _, move := range moves {
		if move(iter) {
			text += fmt.Sprintf(" %q=%q", iter.Key(), iter.Value())
		} else {
			text += " -"
		}
	}
	return text + fmt.Sprint(iter.Close())
}

func getText(value []byte, ok bool, err error) string { return fmt.Sprintf("%q %v %v", value, ok, err) }

func scanText(iter *Iter) string {
	var text []string
	for ok := iter.First(); ok; ok = iter.Next() {
		text = append(text, fmt.Sprintf("%q=%q", iter.Key(), iter.Value()))
	}
	text = append(text, fmt.Sprint(iter.Close()))
	return strings.Join(text, " ")
}

// transfer replaces one replica's state by another's, as a snapshot does.
func (p *storePair) transfer(*rapid.T) {
	from, to := p.drawID(), p.drawID()
	compareStores(p, func(s *Store) string {
		snapshot, err := s.Replica(from).Snapshot()
		if errors.Is(err, ErrNoState) {
			return "no state"
		}
		if err != nil {
			p.t.Fatalf("snapshot: %v", err)
		}
		install := s.Replica(to).NewInstall(snapshot.Mark)
		text := fmt.Sprintf("%+v", snapshot.Mark)
		for {
			chunk, err := snapshot.Next()
			if err == io.EOF {
				break
			}
			// Both stores must produce the same bytes.
			text += fmt.Sprintf(" %x %v", chunk, err)
			if err := install.Add(chunk); err != nil {
				p.t.Fatalf("add: %v", err)
			}
		}
		return text + fmt.Sprint(install.Finish(), snapshot.Close())
	})
	p.syncModel()
}

func (p *storePair) destroy(*rapid.T) {
	id := p.drawID()
	compareStores(p, func(s *Store) string { return fmt.Sprint(s.Replica(id).Destroy()) })
	p.syncModel()
}

// syncModel flushes the model if Pebble has flushed everything on its own.
func (p *storePair) syncModel() {
	if durableText(p, p.pebbleStore) == appliedText(p, p.pebbleStore) {
		p.model.Flush()
	}
}

func (p *storePair) flush(*rapid.T) {
	compareStores(p, func(s *Store) string { return fmt.Sprint(s.Flush()) })
}

func (p *storePair) reopen(*rapid.T) {
	p.closeViews()
	compareStores(p, func(s *Store) string { return fmt.Sprint(s.Close()) })
	p.open()
}

func (p *storePair) crash(*rapid.T) {
	p.closeViews()
	clone := p.fs.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(1, 1))})
	if err := p.pebbleStore.Close(); err != nil {
		p.t.Fatalf("close: %v", err)
	}
	p.fs = clone
	p.model.Crash()
	p.open()
}

func durableText(p *storePair, s *Store) string { return eachText(p, s.EachDurable) }
func appliedText(p *storePair, s *Store) string { return eachText(p, s.EachApplied) }

func eachText(p *storePair, each func(func(raft.ReplicaKey, raft.Index)) error) string {
	text := ""
	if err := each(func(id raft.ReplicaKey, index raft.Index) { text += fmt.Sprint(id, index, " ") }); err != nil {
		p.t.Fatalf("list: %v", err)
	}
	return text
}

func (p *storePair) compare(*rapid.T) {
	// List the applied indexes only rarely, because that drains the buffers.
	if rapid.IntRange(0, 3).Draw(p.t, "list") == 0 {
		compareStores(p, func(s *Store) string { return appliedText(p, s) })
	}
	compareStores(p, func(s *Store) string { return durableText(p, s) })
	id, k := p.drawID(), p.drawKey("get")
	lo, hi := p.drawSpan()
	moves := p.drawMoves()
	compareStores(p, func(s *Store) string {
		return p.replicaText(s.Replica(id), k, lo, hi) + applyMoves(s.Replica(id).NewIter(lo, hi), moves)
	})
}

func (p *storePair) replicaText(r *Replica, k, lo, hi []byte) string {
	prefetcher := r.NewPrefetcher()
	for _, key := range slices.Repeat([][]byte{k, lo, hi}, memtable.FetchedAtOnce) {
		prefetcher.Add(key)
	}
	prefetcher.Flush()
	view, err := r.View()
	if err != nil {
		p.t.Fatalf("view: %v", err)
	}
	index, term, m, err := view.Applied()
	mark, installed, markErr := r.SnapshotMark()
	durable, durableErr := r.DurableApplied()
	text := []string{
		scanText(r.NewIter(nil, nil)), scanText(r.NewIter(lo, hi)), scanText(view.NewIter(lo, hi)),
		getText(r.Get(k)), getText(view.Get(k)),
		fmt.Sprint(index, term, m, err, mark, installed, markErr, durable, durableErr),
	}
	if err := view.Close(); err != nil {
		p.t.Fatalf("close view: %v", err)
	}
	return strings.Join(text, "\n")
}

func TestModelAgreesWithPebble(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newStorePair(t)
		defer func() {
			p.closeViews()
			if err := p.pebbleStore.Close(); err != nil {
				t.Fatalf("close: %v", err)
			}
		}()
		t.Repeat(map[string]func(*rapid.T){
			"commit": p.commit, "commit2": p.commit, "commit3": p.commit, "bulk": p.bulk,
			"move": p.transfer, "destroy": p.destroy, "flush": p.flush,
			"reopen": p.reopen, "crash": p.crash,
			"drain": p.drain, "hold": p.openView, "look": p.compareView, "look2": p.compareView,
			"": p.compare,
		})
	})
}
