package logstore

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// Store is the log of all groups of a node. Its methods are safe for concurrent
// use.
type Store struct {
	options Options
	log     *slog.Logger
	stop    *disk.Stop
	claim   *disk.Claim
	cut     bool
	lost    bool
	mended  string

	queue    *queue
	evidence *evidenceKeeper

	// Only the writer uses these, and Open before the writer starts.
	files   *segments
	seq     uint64 // highest frame number ever used
	logged  uint64 // number of the last frame in the log
	fresh   int64  // end of the checkpoint in the active segment
	frame   frame
	mover   mover
	tails   tailBudget
	highest map[raft.GroupID]raft.ReplicaID // changed under mu, so that Highest can read it
	votes   *votesFile

	pending  pendingTurn
	written  chan struct{} // closed when the writer has ended
	closing  chan struct{} // closed when the fail loop may end
	failDone chan struct{}
	closed   sync.Once
	closeErr error

	mu          sync.RWMutex // guards all below
	groups      map[raft.ReplicaKey]*group
	identity    Identity
	hasIdentity bool
}

// Write is a write to one replica's log.
type Write struct {
	ID    raft.ReplicaKey
	Write raft.Write
}

// State is the content of a replica's log when the replica starts.
type State struct {
	HardState   raft.HardState
	First, Last raft.Index // First is the first entry that is not compacted; Last is First-1 if the log is empty
	FirstTerm   raft.Term  // term of the entry at First-1
	// SnapshotMark is set if the log starts after an installed snapshot and has
	// not been compacted since, or if CompactKeeping has compacted it last.
	SnapshotMark *raft.SnapshotMark
	Memberships  []raft.IndexedMembership // the log's membership entries, ascending
	Suspect      bool                     // the log was cut, and ClearSuspect has not been called since
}

// Open opens the store in options.Dir and creates it if necessary. Errors:
// disk.ErrInUse, disk.ErrForeign, *disk.FormatError, *DamagedError, ErrLogLost.
func Open(options Options) (*Store, error) {
	options, err := options.withDefaults()
	if err != nil {
		return nil, err
	}
	claim, err := disk.Take(options.FS, options.Dir, "logstore")
	if err != nil {
		return nil, err
	}
	s, err := open(options, claim)
	if err != nil {
		return nil, errors.Join(err, claim.Close())
	}
	go s.files.spare.loop()
	go s.writeLoop()
	go s.failLoop()
	go s.evidence.loop()
	return s, nil
}

func open(options Options, claim *disk.Claim) (*Store, error) {
	s := &Store{
		options: options,
		log:     options.Logger.With("store", "log"),
		claim:   claim,
		queue:   newQueue(options.QueueBytes),
		tails:   tailBudget{limit: options.TailBytes},
		highest: map[raft.GroupID]raft.ReplicaID{},
		groups:  map[raft.ReplicaKey]*group{},

		written:  make(chan struct{}),
		closing:  make(chan struct{}),
		failDone: make(chan struct{}),
	}
	s.stop = disk.NewStop(s.log, options.OnFatal)
	var err error
	s.files, err = openSegments(options.FS, options.FS.PathJoin(options.Dir, segmentsDir), options.SegmentBytes)
	if err != nil {
		return nil, openError(options.Dir, err)
	}
	if err := s.recover(); err != nil {
		return nil, errors.Join(err, s.files.close())
	}
	return s, nil
}

// Append queues writes, at most one for each replica. It calls done(nil) when all
// of them are durable, or done with the error if they never will be. Append
// blocks while more than Options.QueueBytes is queued.
//
// done is called exactly once, in the order of the queue, from a goroutine of the
// store, or from this call if the store has ended. It must not block, and must
// not call the store except for its readers. The store owns the entries and their
// Data from now on.
func (s *Store) Append(writes []Write, done func(error)) {
	r := request{writes: writes, done: done}
	for _, w := range writes {
		r.bytes += entryOverheadBytes
		for _, e := range w.Write.Entries {
			r.bytes += entryBytes(e)
		}
	}
	if err := s.queue.push(r); err != nil {
		done(err)
	}
}

// Load returns the content of a replica's log, for starting the replica. It may
// or may not include writes that are still in progress. It returns ErrVotesLost
// if the votes are lost.
func (s *Store) Load(id raft.ReplicaKey) (State, error) {
	if s.lost {
		return State{}, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrVotesLost)
	}
	g, ok := s.group(id)
	if !ok {
		return State{}, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
	}
	memberships, err := s.Reader(id).(reader).memberships()
	if err != nil {
		return State{}, err
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	// Ignore memberships that were compacted or truncated in the meantime.
	memberships = slices.DeleteFunc(memberships, func(m raft.IndexedMembership) bool {
		return !slices.Contains(g.memberships, m.Index)
	})
	return State{
		HardState: g.hard,
		First:     g.begin.index + 1, Last: g.last, FirstTerm: g.begin.term,
		SnapshotMark: g.begin.mark,
		Memberships:  memberships,
		Suspect:      g.record.Suspect,
	}, nil
}

// Reader returns a reader for the log of id, which is valid as long as the store.
// For a replica that does not exist the log is empty.
func (s *Store) Reader(id raft.ReplicaKey) raft.LogReader {
	g, ok := s.group(id)
	if !ok {
		g = &group{id: id}
	}
	return reader{store: s, g: g}
}

// Compact removes the entries of id through the given index, at some later time.
// It does not sync: after a crash the entries may be back. The state machine must
// have applied and persisted these entries. An index after the end of the log
// means the end.
func (s *Store) Compact(id raft.ReplicaKey, through raft.Index) {
	s.CompactKeeping(id, through, raft.Membership{})
}

// CompactKeeping is Compact, but also keeps a membership until the next compaction or reset; see State.SnapshotMark.
// A membership with Epoch 0 is not kept.
func (s *Store) CompactKeeping(id raft.ReplicaKey, through raft.Index, m raft.Membership) {
	r := s.Reader(id)
	through = min(through, r.LastIndex())
	if through < r.FirstIndex() {
		return
	}
	if term, err := r.Term(through); err == nil { // Otherwise the entry was compacted or truncated in the meantime.
		s.queue.pushCompact(id, compactedThrough(through, term, m))
	}
}

// Size returns the approximate size of the log of id in bytes.
func (s *Store) Size(id raft.ReplicaKey) int64 {
	g, ok := s.group(id)
	if !ok {
		return 0
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.sizes.total
}

// Sizes returns the Size of every replica's log.
func (s *Store) Sizes() map[raft.ReplicaKey]int64 {
	sizes := map[raft.ReplicaKey]int64{}
	for _, g := range s.all() {
		g.mu.RLock()
		sizes[g.id] = g.sizes.total
		g.mu.RUnlock()
	}
	return sizes
}

// Level returns the feature level that the store is prepared for.
func (s *Store) Level() uint32 { return s.claim.Level() }

// Prepare durably prepares the store for a feature level; see disk.Claim.
func (s *Store) Prepare(level uint32) error { return s.stop.Prepare(s.claim, level) }

// Cut reports whether this Open found that the log was cut. All replicas are then
// suspect.
func (s *Store) Cut() bool { return s.cut }

// Lost reports whether the log was cut, now or at an earlier Open, while the
// second copy of the votes was damaged. Nobody then knows which replicas existed
// and what they have promised. None of them may run again, and none can be
// created.
func (s *Store) Lost() bool { return s.lost }

// Close writes everything that is queued, updates the evidence file and closes
// the store. If the disk has failed, it returns that error and leaves files open
// until the process ends.
func (s *Store) Close() error {
	s.closed.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Store) close() error {
	s.queue.end(ErrClosed)
	select {
	case <-s.written:
	case <-s.stop.Failed():
	}
	close(s.closing)
	<-s.failDone
	if err := s.stop.Err(); err != nil {
		close(s.files.spare.stop)
		return errors.Join(err, s.evidence.close())
	}
	if err := errors.Join(s.files.spare.close(), s.evidence.close()); err != nil {
		return err
	}
	return errors.Join(s.votes.close(), s.files.close(), s.claim.Close())
}

func (s *Store) group(id raft.ReplicaKey) (*group, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	g, ok := s.groups[id]
	return g, ok
}

// all returns the groups in no particular order.
func (s *Store) all() []*group {
	s.mu.RLock()
	defer s.mu.RUnlock()
	groups := make([]*group, 0, len(s.groups))
	for _, g := range s.groups {
		groups = append(groups, g)
	}
	return groups
}
