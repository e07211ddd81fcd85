package logstore

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// Store is the log of all groups of a node. Its methods are safe for concurrent
// use.
type Store struct {
	nodeView
	options Options
	log     *slog.Logger
	stop    *disk.Stop
	claim   *disk.Claim
	// Open sets the next three fields. cut is true if the log had lost its end.
	// lost is true if the votes are lost too. skippedFile is a damaged file that
	// was not needed. See the methods Cut, Lost and Mended.
	cut         bool
	lost        bool
	skippedFile string

	queue    *queue
	evidence *evidenceWriter

	// After Open, only the writer uses the next block of fields.

	files *segments
	// seq is the highest frame number ever used.
	seq uint64
	// lastFrame is the number of the last frame in the log. It is below seq if the log has just lost its end.
	lastFrame uint64
	// checkpointEnd is the offset at which the checkpoint of the active segment ends.
	checkpointEnd int64
	frame         frame
	mover         mover
	tails         tailBudget
	// highest holds the highest replica id that each group has had. The writer changes it under mu, so that Highest can
	// read it.
	highest map[raft.GroupID]raft.ReplicaID
	votes   *votesFile

	pending pendingTurn
	// writerDone is closed when the writer has exited.
	writerDone chan struct{}
	// closing is closed to stop failLoop.
	closing   chan struct{}
	failDone  chan struct{}
	closeOnce sync.Once
	closeErr  error

	// mu guards the fields below.
	mu          sync.RWMutex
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
	HardState raft.HardState
	// First is the first index that is not compacted. Last is First-1 if the log is empty.
	First, Last raft.Index
	// FirstTerm is the term of the entry at First-1.
	FirstTerm raft.Term
	// SnapshotMark is set if the start of the log was last moved by an installed snapshot or by CompactKeeping.
	SnapshotMark *raft.SnapshotMark
	// Memberships lists the log's membership entries in ascending order.
	Memberships []raft.IndexedMembership
	// Suspect is true if the log may have lost entries and ClearSuspect has not been called since.
	Suspect bool
}

// Open opens the store in options.Dir and creates it if necessary. Errors:
// disk.ErrInUse, disk.ErrForeign, *disk.FormatError, *DamagedError, ErrLogLost.
func Open(options Options) (*Store, error) {
	options, err := options.withDefaults()
	if err != nil {
		return nil, err
	}
	claim, err := disk.ClaimDir(options.FS, options.Dir, disk.LogStore)
	if err != nil {
		return nil, err
	}
	s, err := open(options, claim)
	if err != nil {
		return nil, errors.Join(err, claim.Close())
	}
	go s.files.preallocator.loop()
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

		writerDone: make(chan struct{}),
		closing:    make(chan struct{}),
		failDone:   make(chan struct{}),
	}
	s.ForNode = nodeStore{s}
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
// of them are durable, or done(err) if they never will be. Append
// blocks while more than Options.QueueBytes is queued.
//
// The function done is called exactly once, in the order of the queue. It runs on a goroutine of the store, or within
// this call if the store is closed or has failed. It must not block, and may use the store only through a Reader. The
// store takes ownership of the entries and their Data.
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
		HardState: g.hardState,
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

// Compact asynchronously removes the entries of id through the given index, or all entries if the index is beyond the
// log. It does not sync, so the entries may reappear after a crash. The state machine must have applied and persisted
// these entries.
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
	// An error means that the entry has been compacted or truncated in the meantime.
	if term, err := r.Term(through); err == nil {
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
	for _, g := range s.allGroups() {
		g.mu.RLock()
		sizes[g.id] = g.sizes.total
		g.mu.RUnlock()
	}
	return sizes
}

// nodeView embeds in Store, and so keeps what only Flotilla's own nodes need out of the API.
type nodeView struct{ ForNode nodeStore }

type nodeStore struct{ *Store }

// Level returns the feature level that the store is prepared for. The level says which formats may be written to its
// files.
func (s nodeStore) Level() uint32 { return s.claim.Level() }

// Prepare durably records that the store's files may use the formats of the
// given feature level; see disk.Claim.
func (s nodeStore) Prepare(level uint32) error { return s.stop.Prepare(s.claim, level) }

// Cut reports whether Open found that the log had lost synced frames. All replicas are then suspect.
func (s *Store) Cut() bool { return s.cut }

// Lost reports whether this or an earlier Open found both the log cut and the votes file damaged. It is then unknown
// which replicas existed and how they voted. None of them may run again, and no replica can be created.
func (s *Store) Lost() bool { return s.lost }

// Close writes everything that is queued, updates the evidence file and closes
// the store. If the disk has failed, it returns that error and leaves files open
// until the process ends.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Store) close() error {
	s.queue.end(ErrClosed)
	select {
	case <-s.writerDone:
	case <-s.stop.Failed():
	}
	close(s.closing)
	<-s.failDone
	if err := s.stop.Err(); err != nil {
		close(s.files.preallocator.stop)
		return errors.Join(err, s.evidence.close())
	}
	if err := errors.Join(s.files.preallocator.close(), s.evidence.close()); err != nil {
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

// allGroups returns the logs of all replicas, in no particular order.
func (s *Store) allGroups() []*group {
	s.mu.RLock()
	defer s.mu.RUnlock()
	groups := make([]*group, 0, len(s.groups))
	for _, g := range s.groups {
		groups = append(groups, g)
	}
	return groups
}
