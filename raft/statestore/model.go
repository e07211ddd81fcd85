package statestore

import (
	"bytes"
	"slices"
	"sync"

	"github.com/google/btree"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// Model is an in-memory store for tests and simulations. Every commit creates a
// new version. The caller decides which versions have become durable (Flush,
// FlushSome) and when the machine crashes (Crash). Like a disk, a Model outlives
// the Stores that are opened on it.
type Model struct {
	mu        sync.Mutex
	onFlushed func()
	durable   *modelTree
	// versions holds the commits that are not durable, oldest first. Reads see
	// the last one. The trees share common parts.
	versions    []*modelTree
	flushWanted bool
	// level is 0 until the store is prepared for a feature level.
	level uint32
	// generation counts the crashes. Stores that were opened before the last crash have no
	// effect.
	generation uint64
	damage     modelDamage
}

type modelTree = btree.BTreeG[modelPair]

type modelPair struct{ key, value []byte }

// modelDegree is the degree of the B-tree. It is small, so that tests also split
// nodes.
const modelDegree = 8

// NewModel returns an empty Model.
func NewModel() *Model {
	less := func(a, b modelPair) bool { return bytes.Compare(a.key, b.key) < 0 }
	return &Model{durable: btree.NewG(modelDegree, less)}
}

// OpenModel opens a store on m. onFlushed, if not nil, is called by Flush,
// FlushSome and installs.
func OpenModel(m *Model, onFlushed func()) *Store {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.onFlushed = onFlushed
	return newStore(modelEngine{model: m, generation: m.generation})
}

// Unflushed returns the number of commits that a crash would lose.
func (m *Model) Unflushed() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.versions)
}

// FlushWanted reports whether AsyncFlush was called since the last flush.
func (m *Model) FlushWanted() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.flushWanted
}

// FlushSome makes the oldest n unflushed commits durable.
func (m *Model) FlushSome(n int) {
	m.mu.Lock()
	n = min(n, len(m.versions))
	if n > 0 {
		m.durable = m.versions[n-1]
		m.versions = append([]*modelTree(nil), m.versions[n:]...)
	}
	m.flushWanted = m.flushWanted && len(m.versions) > 0
	onFlushed := m.onFlushed
	m.mu.Unlock()
	if onFlushed != nil {
		onFlushed()
	}
}

// Flush makes all commits durable.
func (m *Model) Flush() { m.FlushSome(m.Unflushed()) }

// Crash loses everything that is not durable. Stores that were opened before
// return ErrClosed and change nothing.
func (m *Model) Crash() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.versions = nil
	m.flushWanted = false
	m.generation++
	m.onFlushed = nil
}

// newest returns the tree that reads see. The caller holds the lock.
func (m *Model) newest() *modelTree {
	if n := len(m.versions); n > 0 {
		return m.versions[n-1]
	}
	return m.durable
}

// cloneNewest returns a private copy of what reads see.
func (m *Model) cloneNewest() *modelTree {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.newest().Clone()
}

// cloneDurable returns a private copy of the data that would survive a crash.
func (m *Model) cloneDurable() *modelTree {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.durable.Clone()
}

// change creates a new version by applying ops to the newest one.
func (m *Model) change(generation uint64, ops []modelOp) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if generation != m.generation {
		return ErrClosed
	}
	newTree := m.newest().Clone()
	for _, op := range ops {
		op(newTree)
	}
	m.versions = append(m.versions, newTree)
	return nil
}

// replace durably replaces the keys in [lo, hi) by the given pairs, and calls clearDamage with that span.
// Unflushed commits to other keys stay unflushed.
func (m *Model) replace(generation uint64, lo, hi []byte, pairs []modelPair, clearDamage func(span.Span)) error {
	m.mu.Lock()
	if generation != m.generation {
		m.mu.Unlock()
		return ErrClosed
	}
	clearDamage(span.Of(lo, hi))
	for _, tree := range append(m.versions, m.durable) {
		deleteSpan(tree, lo, hi)
		for _, p := range pairs {
			tree.ReplaceOrInsert(p)
		}
	}
	onFlushed := m.onFlushed
	m.mu.Unlock()
	if onFlushed != nil {
		onFlushed()
	}
	return nil
}

func deleteSpan(tree *modelTree, lo, hi []byte) {
	var pairs []modelPair
	ascend(tree, lo, hi, func(p modelPair) bool {
		pairs = append(pairs, p)
		return true
	})
	for _, p := range pairs {
		tree.Delete(p)
	}
}

func ascend(tree *modelTree, lo, hi []byte, visit func(modelPair) bool) {
	tree.AscendGreaterOrEqual(modelPair{key: lo}, func(p modelPair) bool {
		return (hi == nil || bytes.Compare(p.key, hi) < 0) && visit(p)
	})
}

func treeGet(tree *modelTree, key []byte) ([]byte, bool) {
	p, ok := tree.Get(modelPair{key: key})
	if !ok {
		return nil, false
	}
	return append([]byte{}, p.value...), true
}

// modelEngine is the engine on a Model.
type modelEngine struct {
	model      *Model
	generation uint64
	// ignoresDamage is true if the engine ignores damage; see Model.Inspect.
	ignoresDamage bool
}

func (e modelEngine) get(key, _ []byte) ([]byte, bool, error) {
	if err := e.check(key); err != nil {
		return nil, false, err
	}
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	value, ok := treeGet(e.model.newest(), key)
	return value, ok, nil
}

func (e modelEngine) newIter(lo, hi []byte) (rawIter, error) {
	return &modelIter{engine: e, tree: e.model.cloneNewest(), lo: lo, hi: hi}, nil
}

func (e modelEngine) estimateBytes(lo, hi []byte) (n int64, err error) {
	e.ignoresDamage = true // An estimate reads no blocks of keys.
	it := &modelIter{engine: e, tree: e.model.cloneNewest(), lo: lo, hi: hi}
	for ok := it.First(); ok; ok = it.Next() {
		n += int64(len(it.Key()) + len(it.Value()))
	}
	return n, it.Close()
}

func (e modelEngine) newDurableIter(lo, hi []byte) (rawIter, error) {
	return &modelIter{engine: e, tree: e.model.cloneDurable(), lo: lo, hi: hi}, nil
}

func (e modelEngine) durableApplied(prefix []byte) ([]byte, bool, error) {
	return modelView{e, e.model.cloneDurable()}.get(prefix, nil)
}

func (e modelEngine) prefetch([]byte, []uint32)             {}
func (e modelEngine) waitsForDisk() bool                    { return false }
func (e modelEngine) lookAhead(*Replica, [][]byte, int) int { return 0 }

func (e modelEngine) bufferedBytes([]byte) int  { return 0 }
func (e modelEngine) drainReplica([]byte) error { return nil }

func (e modelEngine) newBatch(r *Replica) rawBatch { return &modelBatch{engine: e, prefix: r.prefix} }

func (e modelEngine) newView([]byte, []byte) (rawView, error) {
	return modelView{e, e.model.cloneNewest()}, nil
}

func (e modelEngine) newReader(lo, hi []byte) (rawView, error) { return e.newView(lo, hi) }

func (e modelEngine) newScanView(lo, hi []byte) (rawView, error) { return e.newView(lo, hi) }

func (e modelEngine) newSnapshot([]byte, []byte) (rawView, error) {
	return modelView{e, e.model.cloneNewest()}, nil
}

func (e modelEngine) newInstall(lo, hi []byte) rawInstall {
	return &modelInstall{engine: e, lo: lo, hi: hi}
}

func (e modelEngine) excise(lo, hi []byte) error {
	return e.model.replace(e.generation, lo, hi, nil, e.model.damage.clearReplica)
}

func (e modelEngine) flush() error {
	if !e.isCurrent() {
		return ErrClosed
	}
	e.model.Flush()
	return nil
}

// isCurrent reports whether there was no crash since the store was opened.
func (e modelEngine) isCurrent() bool {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	return e.generation == e.model.generation
}

func (e modelEngine) asyncFlush() error {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	e.model.flushWanted = true
	return nil
}

func (e modelEngine) close() error { return e.flush() }

func (e modelEngine) level() uint32 {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	return max(1, e.model.level)
}

func (e modelEngine) prepare(level uint32) error {
	e.model.mu.Lock()
	defer e.model.mu.Unlock()
	if e.generation != e.model.generation {
		return ErrClosed
	}
	e.model.level = max(e.model.level, level)
	return nil
}

// modelOp is one change of a batch.
type modelOp func(*modelTree)

type modelBatch struct {
	engine modelEngine
	prefix []byte
	ops    []modelOp
	size   int
	// scratch is the state with ops applied. It is nil until the first read.
	scratch *modelTree
}

func (b *modelBatch) addOp(op modelOp) {
	b.ops = append(b.ops, op)
	if b.scratch != nil {
		op(b.scratch)
	}
}

func (b *modelBatch) set(key, head, tail []byte) {
	p := modelPair{key: slices.Concat(b.prefix, key), value: slices.Concat(head, tail)}
	b.size += len(p.key) + len(p.value)
	b.addOp(func(t *modelTree) { t.ReplaceOrInsert(p) })
}

func (b *modelBatch) delete(key []byte) {
	p := modelPair{key: slices.Concat(b.prefix, key)}
	b.addOp(func(t *modelTree) { t.Delete(p) })
}

func (b *modelBatch) deleteRange(lo, hi []byte) {
	lo, hi = append([]byte{}, lo...), append([]byte{}, hi...)
	b.addOp(func(t *modelTree) { deleteSpan(t, lo, hi) })
}

func (b *modelBatch) bulk()        {}
func (b *modelBatch) changes() int { return len(b.ops) }
func (b *modelBatch) bytes() int   { return b.size }

// treeWithOps returns the state as reads of this batch see it.
func (b *modelBatch) treeWithOps() *modelTree {
	if b.scratch == nil {
		b.scratch = b.engine.model.cloneNewest()
		for _, op := range b.ops {
			op(b.scratch)
		}
	}
	return b.scratch
}

func (b *modelBatch) get(key, _ []byte) ([]byte, bool, error) {
	if err := b.engine.check(slices.Concat(b.prefix, key)); err != nil {
		return nil, false, err
	}
	value, ok := treeGet(b.treeWithOps(), slices.Concat(b.prefix, key))
	return value, ok, nil
}

func (b *modelBatch) newIter(lo, hi []byte) (rawIter, error) {
	return &modelIter{engine: b.engine, tree: b.treeWithOps().Clone(), lo: lo, hi: hi}, nil
}

func (b *modelBatch) commit() error {
	return b.engine.model.change(b.engine.generation, b.ops)
}

func (b *modelBatch) close() {}

type modelView struct {
	engine modelEngine
	tree   *modelTree
}

func (v modelView) get(key, _ []byte) ([]byte, bool, error) {
	if err := v.engine.check(key); err != nil {
		return nil, false, err
	}
	value, ok := treeGet(v.tree, key)
	return value, ok, nil
}

func (v modelView) newIter(lo, hi []byte) (rawIter, error) {
	return &modelIter{engine: v.engine, tree: v.tree.Clone(), lo: lo, hi: hi}, nil
}

func (v modelView) fork() (rawView, error) { return modelView{v.engine, v.tree.Clone()}, nil }

func (v modelView) close() error { return nil }

type modelInstall struct {
	engine modelEngine
	lo, hi []byte
	pairs  []modelPair
	bytes  int64
}

func (in *modelInstall) writtenBytes() int64 { return in.bytes }

func (in *modelInstall) add(key, value []byte) error {
	in.bytes += int64(len(key) + len(value))
	in.pairs = append(in.pairs, modelPair{key: append([]byte{}, key...), value: append([]byte{}, value...)})
	return nil
}

func (in *modelInstall) finish() error {
	return in.engine.model.replace(in.engine.generation, in.lo, in.hi, in.pairs, in.engine.model.damage.clearReplica)
}

func (in *modelInstall) abort() error { return nil }

type modelPatch struct{ modelInstall }

func (e modelEngine) newPatch(target span.Span) rawInstall {
	return &modelPatch{modelInstall{engine: e, lo: target.Lo, hi: target.Hi}}
}

func (p *modelPatch) finish() error {
	e := p.engine
	applied, err := appliedToKeep(e, span.Of(p.lo, p.hi))
	if err != nil {
		return err
	}
	if err := e.flush(); err != nil {
		return err
	}
	pairs := append(p.pairs, modelPair{p.lo[:prefixBytes], applied})
	return e.model.replace(e.generation, p.lo, p.hi, pairs, e.model.damage.clearSpan)
}
