package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/google/btree"

	"github.com/flotilla-kv/flotilla/raft"
)

// Model is an in-memory log store for tests and simulations. The caller decides
// how many of the queued requests become durable (Sync) and when the machine
// crashes (Crash). Like a disk, a Model outlives the ModelStores that are opened
// on it. It has no goroutines.
type Model struct {
	// mu guards the fields below.
	mu sync.Mutex
	// volatile is the state that readers see. It includes all queued requests.
	volatile modelState
	// durable is the state that survives a crash.
	durable modelState
	queue   []modelRequest
	// syncFailed is true after Fail. Nothing more becomes durable until Open rewrites the unsynced data.
	syncFailed bool
	// cut is true if the next Open must report that the log has lost its end.
	cut    bool
	opened bool
	// crashes counts crashes and restarts. Each one disables the stores that were opened before it.
	crashes uint64
}

// modelRequest is a change that is visible but not durable yet.
type modelRequest struct {
	// state is the result of this request and all earlier ones.
	state modelState
	done  func(error)
	err   error
}

// modelState is one version of the store's content. Versions share parts of
// their B-trees. The maps of a version are never modified once it is complete.
type modelState struct {
	entries     *btree.BTreeG[modelEntry]
	groups      map[raft.ReplicaKey]modelGroup
	highest     map[raft.GroupID]raft.ReplicaID
	identity    Identity
	hasIdentity bool
	lost        bool
}

type modelEntry struct {
	id    raft.ReplicaKey
	entry raft.Entry
}

type modelGroup struct {
	record    Record
	hardState raft.HardState
	begin     logStart
	last      raft.Index
}

// modelDegree is the degree of the B-tree. It is small, so that tests also split tree nodes.
const modelDegree = 8

// NewModel returns an empty Model.
func NewModel() *Model {
	less := func(a, b modelEntry) bool {
		return cmp.Or(cmp.Compare(a.id.Group, b.id.Group), cmp.Compare(a.id.Replica, b.id.Replica), cmp.Compare(a.entry.Index, b.entry.Index)) < 0
	}
	state := modelState{
		entries: btree.NewG(modelDegree, less),
		groups:  map[raft.ReplicaKey]modelGroup{},
		highest: map[raft.GroupID]raft.ReplicaID{},
	}
	return &Model{volatile: state, durable: state}
}

// Queued returns the number of requests that are not durable yet.
func (m *Model) Queued() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.queue)
}

// Known returns the replicas that are durable, and so would exist after a
// crash now, sorted by id.
func (m *Model) Known() []raft.ReplicaKey {
	m.mu.Lock()
	defer m.mu.Unlock()
	keys := make([]raft.ReplicaKey, 0, len(m.durable.groups))
	for id := range m.durable.groups {
		keys = append(keys, id)
	}
	slices.SortFunc(keys, func(a, b raft.ReplicaKey) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Replica, b.Replica))
	})
	return keys
}

// Durable returns a replica's term, vote and last index as they would be after a
// crash now.
func (m *Model) Durable(id raft.ReplicaKey) (raft.HardState, raft.Index) {
	m.mu.Lock()
	defer m.mu.Unlock()
	g := m.durable.groups[id]
	return g.hardState, g.last
}

// Sync makes the oldest n queued requests durable and then calls their done
// functions in order.
func (m *Model) Sync(n int) {
	m.mu.Lock()
	n = min(n, len(m.queue))
	synced := m.queue[:n:n]
	m.queue = m.queue[n:]
	if n > 0 && !m.syncFailed {
		m.durable = synced[n-1].state
	}
	m.mu.Unlock()
	for _, r := range synced {
		r.done(r.err)
	}
}

// SyncAll makes everything durable that is queued now.
func (m *Model) SyncAll() { m.Sync(m.Queued()) }

// Fail fails all queued requests with err, like a full or broken disk. Their
// data is not durable, but the next process can still read it; see Restart.
// Unlike a real store, the model accepts further requests. It relies on its
// owner to stop at the first error.
func (m *Model) Fail(err error) {
	m.mu.Lock()
	failed := m.queue
	m.queue = nil
	m.syncFailed = m.syncFailed || len(failed) > 0
	m.mu.Unlock()
	for _, r := range failed {
		r.done(err)
	}
}

// Restart simulates the end of the process without a reboot. The next process sees everything that was written,
// including data that is not durable.
func (m *Model) Restart() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.queue = nil
	m.opened = false
	m.crashes++
}

// CrashKeep is like Crash, but the oldest n queued requests reach the disk without being acknowledged.
func (m *Model) CrashKeep(n int) {
	m.mu.Lock()
	n = min(n, len(m.queue))
	if n > 0 && !m.syncFailed {
		m.durable = m.queue[n-1].state
	}
	m.mu.Unlock()
	m.Crash()
}

// Crash loses everything that is not durable. The done functions of lost requests
// are never called.
func (m *Model) Crash() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.queue = nil
	m.volatile = m.durable
	m.opened = false
	m.syncFailed = false
	m.crashes++
}

// CrashCut is like Crash, but the disk also loses the given number of durable
// entries at the end of one replica's log. The next Open reports the loss (see
// ModelStore.Cut). Terms, votes and replica records survive, as they do in the
// votes file of a real store.
func (m *Model) CrashCut(id raft.ReplicaKey, entries int) {
	m.Crash()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.durable = m.durable.edit(func(s *modelState) {
		g, ok := s.groups[id]
		if !ok {
			return
		}
		last := max(g.begin.index, g.last-min(g.last, raft.Index(entries)))
		s.truncate(id, &g, last+1)
		s.groups[id] = g
		for id, g := range s.groups {
			g.record.Suspect = true
			s.groups[id] = g
		}
	})
	m.volatile = m.durable
	m.cut = true
}

// CrashLost simulates a log that has lost its end, together with a damaged
// votes file. From the next Open on, the votes are permanently lost.
func (m *Model) CrashLost() {
	m.CrashCut(raft.ReplicaKey{}, 0)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.durable = m.durable.edit(func(s *modelState) { s.lost = true })
	m.volatile = m.durable
}

// Open opens a store on the model. Only one can be open at a time, until Close or
// Crash.
func (m *Model) Open() (*ModelStore, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.opened {
		return nil, errors.New("log model is in use")
	}
	// Like the real Open, make everything durable that the new store can read.
	m.durable = m.volatile
	m.syncFailed = false
	s := &ModelStore{model: m, crashes: m.crashes, cut: m.cut}
	m.opened = true
	m.cut = false
	return s, nil
}

// edit returns a copy of the state to which the function change has been applied.
func (s modelState) edit(change func(*modelState)) modelState {
	next := s
	next.entries = s.entries.Clone()
	next.groups = make(map[raft.ReplicaKey]modelGroup, len(s.groups))
	for id, g := range s.groups {
		next.groups[id] = g
	}
	next.highest = make(map[raft.GroupID]raft.ReplicaID, len(s.highest))
	for id, replica := range s.highest {
		next.highest[id] = replica
	}
	change(&next)
	return next
}

// truncate removes the entries of id from index on.
func (s *modelState) truncate(id raft.ReplicaKey, g *modelGroup, index raft.Index) {
	for ; g.last >= index; g.last-- {
		s.entries.Delete(modelEntry{id: id, entry: raft.Entry{Index: g.last}})
	}
}

// compact removes the entries of id through start.index.
func (s *modelState) compact(id raft.ReplicaKey, g *modelGroup, start logStart) {
	for index := g.begin.index + 1; index <= min(start.index, g.last); index++ {
		s.entries.Delete(modelEntry{id: id, entry: raft.Entry{Index: index}})
	}
	g.begin = start
}

func (s *modelState) write(w Write) {
	g := s.groups[w.ID]
	if mark := w.Write.Reset; mark != nil {
		s.truncate(w.ID, &g, g.begin.index+1)
		g.begin = logStart{index: mark.Index, term: mark.Term, mark: mark}
		g.last = mark.Index
	}
	if len(w.Write.Entries) > 0 {
		s.truncate(w.ID, &g, w.Write.Entries[0].Index)
	}
	for _, e := range w.Write.Entries {
		s.entries.ReplaceOrInsert(modelEntry{id: w.ID, entry: e})
		g.last = e.Index
	}
	if w.Write.HardState != nil {
		g.hardState = *w.Write.HardState
	}
	s.groups[w.ID] = g
}

// check returns an error if w does not fit the log, as group.check does.
func (s *modelState) check(w Write) error {
	g, ok := s.groups[w.ID]
	if !ok {
		return fmt.Errorf("group %d replica %d: %w", w.ID.Group, w.ID.Replica, ErrNoReplica)
	}
	return (&group{id: w.ID, begin: g.begin, last: g.last}).check(w.Write)
}

// ModelStore has the methods of Store on a Model. Blocking methods such as Create
// make their change durable at once, with everything queued before it, so that a
// single goroutine can use the store. After a crash of the Model, a store that
// was opened before has no effect: it never calls done, and blocking methods
// return ErrClosed.
type ModelStore struct {
	model *Model
	// crashes is the value of model.crashes when the store was opened.
	crashes uint64
	cut     bool
}

// isStale reports whether the model has crashed or restarted since the store was opened. The caller holds model.mu.
func (s *ModelStore) isStale() bool { return s.crashes != s.model.crashes }

// request queues a change. If the function check returns an error, nothing changes.
func (s *ModelStore) request(check func(*modelState) error, change func(*modelState), done func(error)) {
	m := s.model
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.isStale() {
		return
	}
	err := check(&m.volatile)
	if err == nil {
		m.volatile = m.volatile.edit(change)
	}
	m.queue = append(m.queue, modelRequest{state: m.volatile, done: done, err: err})
}

func (s *ModelStore) requestWait(check func(*modelState) error, change func(*modelState)) error {
	result := ErrClosed
	s.request(check, change, func(err error) { result = err })
	s.model.SyncAll()
	return result
}

func noCheck(*modelState) error { return nil }

// Append queues writes, like Store.Append, but never blocks.
func (s *ModelStore) Append(writes []Write, done func(error)) {
	s.request(func(state *modelState) error {
		for _, w := range writes {
			if err := state.check(w); err != nil {
				return err
			}
		}
		return nil
	}, func(state *modelState) {
		for _, w := range writes {
			state.write(w)
		}
	}, done)
}

// Compact removes the entries through an index, like Store.Compact. The
// removal becomes durable together with the next request.
func (s *ModelStore) Compact(id raft.ReplicaKey, through raft.Index) {
	s.CompactKeeping(id, through, raft.Membership{})
}

// CompactKeeping is like Compact, but also keeps a membership; see
// Store.CompactKeeping.
func (s *ModelStore) CompactKeeping(id raft.ReplicaKey, through raft.Index, membership raft.Membership) {
	r := s.Reader(id)
	through = min(through, r.LastIndex())
	if through < r.FirstIndex() {
		return
	}
	term, err := r.Term(through)
	if err != nil {
		return
	}
	m := s.model
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.isStale() {
		return
	}
	m.volatile = m.volatile.edit(func(state *modelState) {
		g, ok := state.groups[id]
		if !ok || through <= g.begin.index || through > g.last {
			return
		}
		state.compact(id, &g, compactedThrough(through, term, membership))
		state.groups[id] = g
	})
}

// Create durably creates a replica, like Store.Create.
func (s *ModelStore) Create(id raft.ReplicaKey, first raft.Membership) error {
	exists := false
	return s.requestWait(func(state *modelState) error {
		_, exists = state.groups[id]
		if exists {
			return nil
		}
		if state.lost {
			return fmt.Errorf("create replica %d of group %d: %w", id.Replica, id.Group, ErrVotesLost)
		}
		if highest := state.highest[id.Group]; id.Replica <= highest {
			return fmt.Errorf("create replica %d of group %d, which had %d: %w", id.Replica, id.Group, highest, ErrOldReplica)
		}
		return nil
	}, func(state *modelState) {
		if !exists {
			state.groups[id] = modelGroup{record: Record{ID: id, First: first}}
			state.highest[id.Group] = id.Replica
		}
	})
}

// Remove durably deletes a replica and its log, like Store.Remove.
func (s *ModelStore) Remove(id raft.ReplicaKey) error {
	return s.requestWait(noCheck, func(state *modelState) {
		if g, ok := state.groups[id]; ok {
			state.truncate(id, &g, g.begin.index+1)
			delete(state.groups, id)
		}
	})
}

// SetIdentity durably replaces the node's identity.
func (s *ModelStore) SetIdentity(identity Identity) error {
	return s.requestWait(noCheck, func(state *modelState) {
		state.identity = identity
		state.hasIdentity = true
	})
}

// MarkSuspect durably records that the logs of all replicas may have lost
// entries.
func (s *ModelStore) MarkSuspect() error {
	return s.requestWait(noCheck, func(state *modelState) {
		for id, g := range state.groups {
			g.record.Suspect = true
			state.groups[id] = g
		}
	})
}

// ClearSuspect durably records that a leader has brought the replica up to
// date.
func (s *ModelStore) ClearSuspect(id raft.ReplicaKey) error {
	return s.requestWait(func(state *modelState) error {
		if _, ok := state.groups[id]; !ok {
			return fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
		}
		return nil
	}, func(state *modelState) {
		g := state.groups[id]
		g.record.Suspect = false
		state.groups[id] = g
	})
}

func (s *ModelStore) volatileState() modelState {
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	return s.model.volatile
}

// Identity returns the node's identity, or false if it was never set.
func (s *ModelStore) Identity() (Identity, bool) {
	state := s.volatileState()
	return state.identity, state.hasIdentity
}

// Replicas returns the existing replicas, sorted by id.
func (s *ModelStore) Replicas() []Record {
	var records []Record
	state := s.volatileState()
	for _, g := range state.groups {
		g.record.Lost = state.lost
		records = append(records, g.record)
	}
	slices.SortFunc(records, compareRecords)
	return records
}

// Load returns the content of a replica's log, like Store.Load.
func (s *ModelStore) Load(id raft.ReplicaKey) (State, error) {
	state := s.volatileState()
	if state.lost {
		return State{}, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrVotesLost)
	}
	g, ok := state.groups[id]
	if !ok {
		return State{}, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
	}
	loaded := State{
		HardState: g.hardState,
		First:     g.begin.index + 1, Last: g.last, FirstTerm: g.begin.term,
		SnapshotMark: g.begin.mark, Suspect: g.record.Suspect,
	}
	for _, e := range state.read(id, g.begin.index+1, g.last+1) {
		if e.Kind != raft.EntryMembership {
			continue
		}
		membership, err := raft.DecodeMembership(e.Data)
		if err != nil {
			return State{}, fmt.Errorf("membership entry %d: %w", e.Index, err)
		}
		loaded.Memberships = append(loaded.Memberships, raft.IndexedMembership{Index: e.Index, Term: e.Term, Membership: membership})
	}
	return loaded, nil
}

func (s *modelState) read(id raft.ReplicaKey, lo, hi raft.Index) (entries []raft.Entry) {
	s.entries.AscendRange(
		modelEntry{id: id, entry: raft.Entry{Index: lo}}, modelEntry{id: id, entry: raft.Entry{Index: hi}},
		func(e modelEntry) bool {
			entries = append(entries, e.entry)
			return true
		})
	return entries
}

// Reader returns a reader for a replica's log.
func (s *ModelStore) Reader(id raft.ReplicaKey) raft.LogReader { return modelReader{store: s, id: id} }

// Size returns the approximate size of a replica's log in bytes.
func (s *ModelStore) Size(id raft.ReplicaKey) int64 {
	state := s.volatileState()
	g := state.groups[id]
	var bytes int64
	for _, e := range state.read(id, g.begin.index+1, g.last+1) {
		bytes += int64(entryBytes(e))
	}
	return bytes
}

// Sizes returns the Size of every replica's log.
func (s *ModelStore) Sizes() map[raft.ReplicaKey]int64 {
	sizes := map[raft.ReplicaKey]int64{}
	for id := range s.volatileState().groups {
		sizes[id] = s.Size(id)
	}
	return sizes
}

// Lost reports whether the votes are lost, so that no replica may run again;
// see CrashLost.
func (s *ModelStore) Lost() bool { return s.volatileState().lost }

// Cut reports whether the log had lost its end when the store was opened; see
// CrashCut.
func (s *ModelStore) Cut() bool { return s.cut }

// Close makes everything durable and closes the store.
func (s *ModelStore) Close() error {
	s.model.SyncAll()
	s.model.mu.Lock()
	defer s.model.mu.Unlock()
	if !s.isStale() {
		if !s.model.syncFailed {
			s.model.durable = s.model.volatile
		}
		s.model.opened = false
	}
	return nil
}

type modelReader struct {
	store *ModelStore
	id    raft.ReplicaKey
}

func (r modelReader) FirstIndex() raft.Index {
	return r.store.volatileState().groups[r.id].begin.index + 1
}

func (r modelReader) LastIndex() raft.Index { return r.store.volatileState().groups[r.id].last }

func (r modelReader) Term(i raft.Index) (raft.Term, error) {
	if begin := r.store.volatileState().groups[r.id].begin; i == begin.index {
		return begin.term, nil
	}
	entries, err := r.Entries(i, i+1, 0)
	if err != nil {
		return 0, err
	}
	return entries[0].Term, nil
}

func (r modelReader) Entries(lo, hi raft.Index, maxBytes int) ([]raft.Entry, error) {
	state := r.store.volatileState()
	g := state.groups[r.id]
	switch {
	case lo <= g.begin.index:
		return nil, raft.ErrCompacted
	case hi <= lo || hi > g.last+1:
		return nil, raft.ErrUnavailable
	}
	entries := state.read(r.id, lo, hi)
	return entries[:countFitting(entries, maxBytes)], nil
}
