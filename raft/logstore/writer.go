package logstore

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// turn is one iteration of the writer, which appends a batch of queued requests to the current log file (the active segment)
// as one frame: a numbered, checksummed batch of records. A turn may also move runs (records of consecutive entries) out of
// old segments (the mover) or a damaged one (a rescue), so that those files become free.
type turn struct {
	seq uint64
	// frameOffset is the offset of the frame in the active segment.
	frameOffset int64
	// needsSync is true if a caller waits for the turn, so that the frame must be synced.
	needsSync bool
	// votes are appended to the votes file after the sync.
	votes   []voteRecord
	answers []answer
	moved   []move
	bytes   int
	started time.Time
	// rescue, if set, moves entries in this turn instead of the mover.
	rescue *rescue
	// failure is a disk error from a control function. It stops the store before the frame is written.
	failure error
}

type answer struct {
	done func(error)
	err  error
}

// move is the new position of a run. It applies once the frame is written.
type move struct {
	g *group
	r run
}

// writeLoop writes one frame after the other. Requests that arrive during a write
// or sync share the next frame.
func (s *Store) writeLoop() {
	defer close(s.writerDone)
	for {
		requests, compactions, ok := s.queue.take(turnBytesMax)
		if !ok {
			return
		}
		if err := s.turn(requests, compactions); err != nil {
			s.stop.Fail(err)
			return
		}
	}
}

// turn processes a batch of requests. If it fails, the store stops, and failLoop fails the outstanding
// requests.
func (s *Store) turn(requests []request, compactions map[raft.ReplicaKey]logStart) error {
	if err := s.makeRoom(requests); err != nil {
		// These requests are neither queued nor pending, so failLoop cannot see them.
		for _, r := range requests {
			r.done(err)
		}
		return err
	}
	t := s.encode(requests, compactions)
	if !s.pending.begin(t) {
		t.answer(s.stop.Err())
		return nil
	}
	if t.failure != nil {
		return t.failure
	}
	if err := s.write(t); err != nil {
		return err
	}
	for _, m := range t.moved {
		m.g.applyMove(m.r)
	}
	s.tails.enforce()
	if t.needsSync {
		if err := s.persist(t); err != nil {
			return err
		}
	}
	if s.pending.end(t) {
		t.answer(nil)
	}
	return nil
}

// makeRoom starts the next segment if the queued requests do not fit into the
// current one, or if the current one is damaged.
func (s *Store) makeRoom(requests []request) error {
	bytes := int64(frameHeaderBytes)
	for _, r := range requests {
		bytes += int64(r.bytes)
	}
	if active := s.files.active(); !active.damaged.Load() && (active.end+bytes <= active.size || active.end <= s.checkpointEnd) {
		// The requests fit, or the segment holds only its checkpoint. A frame that is
		// too large even for such a segment extends the file.
		return nil
	}
	return s.roll()
}

// encode builds the frame of a turn and updates the in-memory state of the
// groups.
func (s *Store) encode(requests []request, compactions map[raft.ReplicaKey]logStart) *turn {
	t := &turn{seq: s.seq + 1, frameOffset: s.files.active().end, needsSync: len(requests) > 0, started: time.Now()}
	s.frame.reset()
	for _, r := range requests {
		t.answers = append(t.answers, answer{done: r.done, err: s.encodeRequest(t, r)})
		t.bytes += r.bytes
	}
	for id, start := range compactions {
		s.encodeCompact(id, start)
	}
	if t.rescue != nil {
		t.rescue.encode(s, t)
	} else if t.needsSync {
		s.mover.encode(s, t)
	}
	return t
}

func (s *Store) encodeRequest(t *turn, r request) error {
	if r.control != nil {
		return r.control(t)
	}
	groups := make([]*group, len(r.writes))
	for i, w := range r.writes {
		g, ok := s.group(w.ID)
		if !ok {
			return fmt.Errorf("group %d replica %d: %w", w.ID.Group, w.ID.Replica, ErrNoReplica)
		}
		if err := g.check(w.Write); err != nil {
			return err
		}
		groups[i] = g
	}
	for i, w := range r.writes {
		s.encodeWrite(t, groups[i], w.Write)
	}
	return nil
}

func (s *Store) encodeWrite(t *turn, g *group, w raft.Write) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if w.Reset != nil {
		s.tails.release(g.reset(*w.Reset))
		s.frame.add(recordReset, encodeID(g.id), encodeLogStart(g.begin))
	}
	if len(w.Entries) > 0 {
		s.encodeEntries(t, g, w.Entries)
	}
	if w.HardState != nil && *w.HardState != g.hardState {
		g.hardState = *w.HardState
		value := encodeHardState(g.hardState)
		s.frame.add(recordHardState, encodeID(g.id), value)
		t.votes = append(t.votes, voteRecord{seq: t.seq, kind: voteHardState, id: g.id, payload: value})
	}
}

func (s *Store) encodeEntries(t *turn, g *group, entries []raft.Entry) {
	first, last := entries[0].Index, entries[len(entries)-1].Index
	if first <= g.last {
		s.tails.release(g.truncate(first))
	}
	offset, length := s.frame.entries(recordEntries, g.id, entries)
	r := run{first: first, last: last, segment: s.files.active(), offset: t.frameOffset + int64(offset), bytes: int32(length)}
	s.tails.add(g, last, g.append(entries, r))
}

// encodeCompact removes the entries of id through start.index. It does nothing if that index is no longer in the log,
// or if the replica has been removed.
func (s *Store) encodeCompact(id raft.ReplicaKey, start logStart) {
	g, ok := s.group(id)
	if !ok {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if start.index <= g.begin.index || start.index > g.last {
		return
	}
	s.tails.release(g.compact(start))
	s.frame.add(recordCompacted, encodeID(id), encodeLogStart(start))
}

// write writes the turn's frame to the file.
func (s *Store) write(t *turn) error {
	if s.frame.empty() && !t.needsSync {
		return nil
	}
	active := s.files.active()
	sealFrame(s.frame.bytes, active.header.nonce, t.seq)
	if err := active.write(s.frame.bytes); err != nil {
		return err
	}
	s.seq = t.seq
	s.lastFrame = t.seq
	s.files.afterWrite()
	return nil
}

// persist syncs the log and the votes file, and then frees the segments that are no longer needed.
func (s *Store) persist(t *turn) error {
	if err := s.files.active().sync(); err != nil {
		return err
	}
	if len(t.votes) > 0 {
		if err := s.votes.append(t.votes); err != nil {
			return err
		}
	}
	s.evidence.update(evidence{seq: t.seq, votes: s.votes.state.number})
	if s.options.Metrics != nil {
		s.options.Metrics.Synced(len(t.answers), t.bytes, time.Since(t.started))
	}
	return s.files.retire()
}

// roll starts the next segment with a checkpoint, which holds all state of the store except entries. It first syncs the
// previous segment, because the new header declares that segment complete.
func (s *Store) roll() error {
	header := segmentHeader{number: s.files.nextNumber(), prevLastFrame: s.lastFrame, first: s.seq + 1, nonce: newNonce()}
	if len(s.files.used) > 0 {
		active := s.files.active()
		header.prevSegment = active.header.number
		if active.dirty {
			if err := active.sync(); err != nil {
				return err
			}
		}
	}
	next, err := s.files.next(s.stop.Failed())
	if err != nil {
		return err
	}
	return s.activate(next, header)
}

// activate makes a free file the active segment. It writes the given header
// and a checkpoint to it.
func (s *Store) activate(next *segment, header segmentHeader) error {
	isReused := next.header.number != 0
	next.header = header
	next.liveBytes = 0
	s.checkpoint()
	sealFrame(s.frame.bytes, header.nonce, header.first)
	if _, err := next.file.WriteAt(header.encode(), 0); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	if isReused {
		// After a power failure, any part of the unsynced data may be on disk.
		// New frames under the file's old header would look like damage in the
		// middle of the log. So the new header must be durable first.
		if err := next.sync(); err != nil {
			return err
		}
	}
	next.end = segmentHeaderBytes
	if err := next.write(s.frame.bytes); err != nil {
		return err
	}
	s.seq = header.first
	s.lastFrame = header.first
	s.files.used = append(s.files.used, next)
	s.checkpointEnd = next.end
	s.files.prepare()
	return nil
}

// checkpoint builds the frame that a segment starts with.
func (s *Store) checkpoint() {
	s.frame.reset()
	s.frame.add(recordCheckpoint)
	if s.lost {
		s.frame.add(recordLost)
	}
	if identity, ok := s.Identity(); ok {
		s.frame.add(recordIdentity, encodeIdentity(identity))
	}
	for group, replica := range s.highest {
		s.frame.add(recordHighest, encodeID(raft.ReplicaKey{Group: group, Replica: replica}))
	}
	for _, g := range s.allGroups() {
		g.mu.RLock()
		id := encodeID(g.id)
		s.frame.add(recordReplica, id, encodeReplica(g.record))
		s.frame.add(recordExtent, id, encodeExtent(g.last, g.lastTerm, g.begin))
		if g.hardState != (raft.HardState{}) {
			s.frame.add(recordHardState, id, encodeHardState(g.hardState))
		}
		g.mu.RUnlock()
	}
}

func encodeIdentity(identity Identity) []byte {
	value, err := json.Marshal(identity)
	if err != nil {
		// Identity has only plain fields, so this cannot happen.
		panic(fmt.Sprintf("identity %+v cannot be encoded: %v", identity, err))
	}
	return value
}

func (t *turn) answer(failure error) {
	for _, a := range t.answers {
		if a.err == nil {
			a.err = failure
		}
		a.done(a.err)
	}
}

// pendingTurn holds the turn whose requests have been dequeued but not yet
// answered. The writer and failLoop can race to answer them. The one that
// removes the turn from this struct answers its requests.
type pendingTurn struct {
	// mu guards the fields below.
	mu     sync.Mutex
	failed bool
	turn   *turn
}

// begin registers t. It returns false if the store has failed, and the caller must then answer t itself.
func (p *pendingTurn) begin(t *turn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failed {
		return false
	}
	p.turn = t
	return true
}

// end removes t. It returns false if the method fail has already removed it.
func (p *pendingTurn) end(t *turn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasPending := p.turn == t
	p.turn = nil
	return wasPending
}

// fail removes and returns the current turn, if any, and makes the method begin refuse further ones.
func (p *pendingTurn) fail() *turn {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failed = true
	t := p.turn
	p.turn = nil
	return t
}

// failLoop answers all callers when the disk has failed.
func (s *Store) failLoop() {
	defer close(s.failDone)
	select {
	case <-s.closing:
		return
	case <-s.stop.Failed():
	}
	err := s.stop.Err()
	s.queue.end(err)
	if t := s.pending.fail(); t != nil {
		t.answer(err)
	}
	for _, r := range s.queue.drop() {
		r.done(err)
	}
}
