package logstore

import (
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// replayAll rebuilds the in-memory state from the log. The log ends at the first
// missing or damaged frame. Whether it should have been longer is decided with
// the side files. The frames through synced are known to have been durable.
func (s *Store) replayAll(synced uint64) error {
	for i, g := range s.files.used {
		last := uint64(math.MaxUint64)
		if i+1 < len(s.files.used) {
			last = s.files.used[i+1].header.beforeTo
		}
		if err := s.replaySegment(g, last); err != nil {
			return fmt.Errorf("%s: %w", g.name, err)
		}
		if last != math.MaxUint64 && g.header.first <= last && s.seq < last { // after a failure, a segment may have no frame that counts
			if s.replayAfter(i, synced) {
				return nil
			}
			s.log.Error("the log ends in the middle: the segments after this one are ignored", "file", g.name, "frame", s.seq, "should have", last)
			s.files.discard(i + 1)
			break
		}
	}
	s.logged = s.seq
	return s.checkWhole()
}

// replayAfter starts over with the segments after a damaged one, and reports whether they hold the whole log. They do if
// all earlier entries have been compacted or moved, because each segment begins with a checkpoint.
func (s *Store) replayAfter(damaged int, synced uint64) bool {
	rest := &Store{
		log:     s.log,
		files:   &segments{used: s.files.used[damaged+1:]},
		highest: map[raft.GroupID]raft.ReplicaID{},
		groups:  map[raft.ReplicaKey]*group{},
	}
	if rest.replayAll(synced) != nil || rest.seq < synced {
		return false
	}
	g := s.files.used[damaged]
	s.log.Warn("a file of the log is damaged, but none of its entries is needed", "file", g.name)
	g.damaged = true
	s.files.free = slices.Concat(s.files.free, s.files.used[:damaged+1], rest.files.free)
	s.files.used = rest.files.used
	s.seq, s.logged = rest.seq, rest.logged
	s.groups, s.highest = rest.groups, rest.highest
	s.identity, s.hasIdentity = rest.identity, rest.hasIdentity
	s.lost = rest.lost
	return true
}

// replaySegment replays the frames of one file, up to the one with the number
// last.
func (s *Store) replaySegment(g *segment, last uint64) error {
	frames := g.frames()
	for frames.next <= last {
		seq, payload, at, ok, err := frames.read()
		if err != nil {
			return err
		}
		if !ok {
			return nil
		}
		if err := s.replayFrame(g, payload, at); err != nil {
			return fmt.Errorf("frame %d: %w", seq, err)
		}
		s.seq, g.end = seq, frames.at
	}
	return nil
}

func (s *Store) replayFrame(g *segment, payload []byte, at int64) error {
	checkpoint := false
	for rest := payload; len(rest) > 0; {
		kind, body, behind, err := splitRecord(rest)
		if err != nil {
			return err
		}
		bodyAt := at + int64(len(payload)-len(rest)+recordHeaderBytes)
		if err := s.replayRecord(g, kind, body, bodyAt); err != nil {
			return fmt.Errorf("record of kind %d: %w", kind, err)
		}
		rest = behind
		checkpoint = checkpoint || kind == recordCheckpoint
	}
	if checkpoint {
		s.dropStale()
	}
	return nil
}

func (s *Store) replayRecord(g *segment, kind byte, body []byte, at int64) (err error) {
	if kind == 0 || kind > recordLost {
		return raft.ErrNewerVersion // the frame's checksum is right, so an unknown kind is not damage
	}
	switch kind {
	case recordCheckpoint:
		s.beginCheckpoint()
		return nil
	case recordLost:
		s.lost = true
		return nil
	case recordIdentity:
		s.identity, err = decodeIdentity(body)
		s.hasIdentity = true
		return err
	case recordEntries:
		return s.replayEntries(run{segment: g, at: at, bytes: int32(len(body))}, body)
	case recordMoved:
		return s.replayMoved(run{segment: g, at: at, bytes: int32(len(body))}, body)
	}
	id, value, err := splitID(body)
	if err != nil {
		return err
	}
	switch kind {
	case recordHighest:
		s.highest[id.Group] = max(s.highest[id.Group], id.Replica)
		return nil
	case recordReplica:
		return s.replayReplica(id, value)
	case recordRemoved:
		s.forget(id)
		return nil
	}
	r, err := s.replayed(id)
	if err != nil {
		return err
	}
	switch kind {
	case recordHardState:
		r.hard, err = decodeHardState(value)
	case recordCompacted, recordReset:
		var b beginning
		b, err = decodeBeginning(value)
		if err == nil && kind == recordReset {
			r.reset(raft.SnapshotMark{Index: b.index, Term: b.term})
			r.begin = b
		} else if err == nil {
			r.compact(b)
		}
	case recordExtent:
		err = r.replayExtent(value)
	}
	return err
}

// replayed returns the replica that a record refers to.
func (s *Store) replayed(id raft.ReplicaKey) (*group, error) {
	g := s.groups[id]
	if g == nil {
		return nil, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
	}
	return g, nil
}

// beginCheckpoint resets what the checkpoint's own records state again. Replicas
// that it does not name do not exist.
func (s *Store) beginCheckpoint() {
	for _, g := range s.groups {
		g.stale, g.hard = true, raft.HardState{}
	}
}

// dropStale removes the replicas that the checkpoint did not name. A checkpoint
// is a single frame, so it is called at its end.
func (s *Store) dropStale() {
	for id, g := range s.groups {
		if g.stale {
			s.forget(id)
		}
	}
}

// forget removes a replica and its entries.
func (s *Store) forget(id raft.ReplicaKey) {
	if g := s.groups[id]; g != nil {
		g.dropRuns(len(g.runs))
		delete(s.groups, id)
	}
}

func (s *Store) replayReplica(id raft.ReplicaKey, value []byte) error {
	record, err := decodeReplica(id, value)
	if err != nil {
		return err
	}
	s.highest[id.Group] = max(s.highest[id.Group], id.Replica)
	g := s.groups[id]
	if g == nil {
		g = &group{id: id}
		s.groups[id] = g
	}
	g.record, g.stale = record, false
	return nil
}

// replayExtent sets the first and last index of a log from a checkpoint. Entries
// in this range may be missing at this point: their segment was reused because
// they have been compacted, or moved to a later segment.
func (g *group) replayExtent(value []byte) error {
	last, lastTerm, begin, err := decodeExtent(value)
	if err != nil {
		return err
	}
	if last < g.last {
		g.truncate(last + 1)
	}
	g.compact(begin)
	g.last, g.lastTerm = last, lastTerm
	return nil
}

func (s *Store) replayEntries(r run, body []byte) error {
	stored, err := decodeEntries(body)
	if err != nil {
		return err
	}
	g, err := s.replayed(stored.id)
	if err != nil {
		return err
	}
	r.first = stored.next
	if r.first <= g.begin.index || r.first > g.last+1 {
		return fmt.Errorf("group %d replica %d: entry %d does not fit the log, which has %d..%d", g.id.Group, g.id.Replica, r.first, g.begin.index+1, g.last)
	}
	if r.first <= g.last {
		g.truncate(r.first)
	}
	for stored.count > 0 {
		e, err := stored.take()
		if err != nil {
			return err
		}
		g.extend(&e)
	}
	r.last = g.last
	g.addRun(r)
	return nil
}

func (s *Store) replayMoved(r run, body []byte) error {
	stored, err := decodeEntries(body)
	if err != nil {
		return err
	}
	g, err := s.replayed(stored.id)
	if err != nil {
		return err
	}
	r.first = stored.next
	for stored.count > 0 {
		e, err := stored.take()
		if err != nil {
			return err
		}
		if i, found := slices.BinarySearch(g.memberships, e.Index); !found && e.Kind == raft.EntryMembership {
			g.memberships = slices.Insert(g.memberships, i, e.Index)
		}
	}
	r.last = stored.next - 1
	g.moveRun(r)
	return nil
}

// checkWhole checks at the end of a replay that every log has all its entries.
func (s *Store) checkWhole() error {
	for id, g := range s.groups {
		if index, missing := g.gap(); missing {
			return fmt.Errorf("group %d replica %d: entry %d of %d..%d is missing, so a file of the log must be missing",
				id.Group, id.Replica, index, g.begin.index+1, g.last)
		}
		g.sizes = sizeLedger{}
		for _, r := range g.runs {
			g.sizes.addRun(r.first, r.last, int64(r.bytes))
		}
	}
	return nil
}
