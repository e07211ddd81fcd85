package logstore

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// turn is one frame of the log. It contains everything that was queued when it
// started.
type turn struct {
	seq     uint64
	base    int64        // position of the frame in the active segment
	durable bool         // a caller waits for it, so it must be synced
	votes   []voteRecord // written to the votes file after the sync
	answers []answer
	moved   []move
	bytes   int
	started time.Time
	// rescue, if set, moves entries in this turn instead of the mover.
	rescue *rescue
	// failure is a disk error that a request has met. It stops the store before the frame is written.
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
	defer close(s.written)
	for {
		requests, compact, ok := s.queue.take(turnBytesMax)
		if !ok {
			return
		}
		if err := s.turn(requests, compact); err != nil {
			s.stop.Fail(err)
			return
		}
	}
}

// turn processes the queued requests. After an error nothing is acknowledged any
// more, and the fail loop answers.
func (s *Store) turn(requests []request, compact map[raft.ReplicaKey]beginning) error {
	if err := s.makeRoom(requests); err != nil {
		for _, r := range requests { // the fail loop does not know of them yet
			r.done(err)
		}
		return err
	}
	t := s.encode(requests, compact)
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
		m.g.moved(m.r)
	}
	s.tails.enforce()
	if t.durable {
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
// current one, or if that is damaged.
func (s *Store) makeRoom(requests []request) error {
	bytes := int64(frameHeaderBytes)
	for _, r := range requests {
		bytes += int64(r.bytes)
	}
	if active := s.files.active(); !active.damaged.Load() && (active.end+bytes <= active.size || active.end <= s.fresh) {
		return nil // a new segment grows if a frame is larger than the whole file
	}
	return s.roll()
}

// encode builds the frame of a turn and updates the in-memory state of the
// groups.
func (s *Store) encode(requests []request, compact map[raft.ReplicaKey]beginning) *turn {
	t := &turn{seq: s.seq + 1, base: s.files.active().end, durable: len(requests) > 0, started: time.Now()}
	s.frame.reset()
	for _, r := range requests {
		t.answers = append(t.answers, answer{done: r.done, err: s.encodeRequest(t, r)})
		t.bytes += r.bytes
	}
	for id, b := range compact {
		s.encodeCompact(id, b)
	}
	if t.rescue != nil {
		t.rescue.encode(s, t)
	} else if t.durable {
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
		s.tails.left(g.reset(*w.Reset))
		s.frame.add(recordReset, encodeID(g.id), encodeBeginning(g.begin))
	}
	if len(w.Entries) > 0 {
		s.encodeEntries(t, g, w.Entries)
	}
	if w.HardState != nil && *w.HardState != g.hard {
		g.hard = *w.HardState
		value := encodeHardState(g.hard)
		s.frame.add(recordHardState, encodeID(g.id), value)
		t.votes = append(t.votes, voteRecord{seq: t.seq, kind: voteHardState, id: g.id, payload: value})
	}
}

func (s *Store) encodeEntries(t *turn, g *group, entries []raft.Entry) {
	first, last := entries[0].Index, entries[len(entries)-1].Index
	if first <= g.last {
		s.tails.left(g.truncate(first))
	}
	at, length := s.frame.entries(recordEntries, g.id, entries)
	r := run{first: first, last: last, segment: s.files.active(), at: t.base + int64(at), bytes: int32(length)}
	s.tails.joined(g, last, g.append(entries, r))
}

// encodeCompact removes the entries of id through b, unless the log was reset or
// removed since the request.
func (s *Store) encodeCompact(id raft.ReplicaKey, b beginning) {
	g, ok := s.group(id)
	if !ok {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.index <= g.begin.index || b.index > g.last {
		return
	}
	s.tails.left(g.compact(b))
	s.frame.add(recordCompacted, encodeID(id), encodeBeginning(b))
}

// write writes the turn's frame to the file.
func (s *Store) write(t *turn) error {
	if s.frame.empty() && !t.durable {
		return nil
	}
	active := s.files.active()
	sealFrame(s.frame.bytes, active.header.nonce, t.seq)
	if err := active.write(s.frame.bytes); err != nil {
		return err
	}
	s.seq, s.logged = t.seq, t.seq
	s.files.written()
	return nil
}

// persist makes the turn durable in both places and then frees segments that are
// no longer needed.
func (s *Store) persist(t *turn) error {
	if err := s.files.active().sync(); err != nil {
		return err
	}
	if len(t.votes) > 0 {
		if err := s.votes.append(t.votes); err != nil {
			return err
		}
	}
	s.evidence.note(evidence{seq: t.seq, votes: s.votes.state.number})
	if s.options.Metrics != nil {
		s.options.Metrics.Synced(len(t.answers), t.bytes, time.Since(t.started))
	}
	return s.files.retire()
}

// roll starts the next segment with a checkpoint: everything that the store knows
// except entries. The previous segment must be durable before the checkpoint
// counts.
func (s *Store) roll() error {
	header := segmentHeader{number: s.files.nextNumber(), beforeTo: s.logged, first: s.seq + 1, nonce: newNonce()}
	if len(s.files.used) > 0 {
		active := s.files.active()
		header.before = active.header.number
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
	return s.begin(next, header)
}

// begin makes next the active segment.
func (s *Store) begin(next *segment, header segmentHeader) error {
	usedBefore := next.header.number != 0
	next.header, next.live = header, 0
	s.checkpoint()
	sealFrame(s.frame.bytes, header.nonce, header.first)
	if _, err := next.file.WriteAt(header.encode(), 0); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	if usedBefore {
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
	s.seq, s.logged = header.first, header.first
	s.files.used = append(s.files.used, next)
	s.fresh = next.end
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
	for _, g := range s.all() {
		g.mu.RLock()
		id := encodeID(g.id)
		s.frame.add(recordReplica, id, encodeReplica(g.record))
		s.frame.add(recordExtent, id, encodeExtent(g.last, g.lastTerm, g.begin))
		if g.hard != (raft.HardState{}) {
			s.frame.add(recordHardState, id, encodeHardState(g.hard))
		}
		g.mu.RUnlock()
	}
}

func encodeIdentity(identity Identity) []byte {
	value, err := json.Marshal(identity)
	if err != nil {
		panic(fmt.Sprintf("identity %+v cannot be encoded: %v", identity, err)) // plain fields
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

// pendingTurn is the turn whose requests have been taken from the queue and not
// answered yet. Both the writer and the fail loop may want to answer them. The
// one that takes the turn does.
type pendingTurn struct {
	mu     sync.Mutex // guards all below
	failed bool
	turn   *turn
}

// begin returns false after a failure: the caller must then answer the turn.
func (p *pendingTurn) begin(t *turn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failed {
		return false
	}
	p.turn = t
	return true
}

// end takes t. It returns false if fail took it first.
func (p *pendingTurn) end(t *turn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.turn == t
	p.turn = nil
	return taken
}

// fail takes the current turn and prevents further ones.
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
