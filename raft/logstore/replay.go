package logstore

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"syscall"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// replayAll rebuilds the in-memory state from the log. The log ends at the first
// missing or damaged frame. Whether it should have been longer is decided with
// the side files.
func (s *Store) replayAll(side sideFiles) error {
	for i, g := range s.files.used {
		last := uint64(math.MaxUint64)
		if i+1 < len(s.files.used) {
			last = s.files.used[i+1].header.prevLastFrame
		}
		err := s.replaySegment(g, last)
		// short is true if the replay ended before the last frame that the next segment expects. After a failure, a
		// segment may have no valid frames at all, and then none are expected.
		short := last != math.MaxUint64 && g.header.first <= last && s.seq < last
		if short && (err == nil || errors.Is(err, syscall.EIO)) {
			if whole, err := s.replayAfter(i, side); whole || err != nil {
				return err
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", g.name, err)
		}
		if short {
			s.log.Error("the log ends in the middle: the segments after this one are ignored", "file", g.name, "frame", s.seq, "should have", last)
			s.files.discard(i + 1)
			break
		}
	}
	s.logged = s.seq
	if err := s.closeGaps(side); err != nil {
		return err
	}
	return s.checkComplete()
}

// replayAfter starts over with the segments after a damaged one, and reports whether they hold the whole log. They do if
// all earlier entries have been compacted, moved or applied, because each segment begins with a checkpoint.
func (s *Store) replayAfter(damaged int, side sideFiles) (bool, error) {
	rest := &Store{
		options: s.options,
		log:     s.log,
		files:   &segments{used: s.files.used[damaged+1:]},
		highest: map[raft.GroupID]raft.ReplicaID{},
		groups:  map[raft.ReplicaKey]*group{},
	}
	err := rest.replayAll(side)
	if errors.Is(err, errAppliedUnknown) || disk.Refused(err) {
		// Fail instead of truncating the log. Truncation cannot be undone, and the next Open may succeed without it.
		return false, err
	}
	if err != nil || rest.seq < side.evidence.seq {
		return false, nil
	}
	g := s.files.used[damaged]
	s.log.Warn("a file of the log is damaged, but none of its entries is needed", "file", g.name)
	g.damaged.Store(true)
	s.mended = g.name
	s.files.free = slices.Concat(s.files.free, s.files.used[:damaged+1], rest.files.free)
	s.files.used = rest.files.used
	s.seq = rest.seq
	s.logged = rest.logged
	s.groups = rest.groups
	s.highest = rest.highest
	s.identity, s.hasIdentity = rest.identity, rest.hasIdentity
	s.lost = rest.lost
	return true, nil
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
		s.seq = seq
		g.end = frames.at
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
		// The frame's checksum is valid, so an unknown kind is not damage.
		return raft.ErrNewerVersion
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
	r, err := s.replayTarget(id)
	if err != nil {
		return err
	}
	switch kind {
	case recordHardState:
		r.hard, err = decodeHardState(value)
	case recordCompacted, recordReset:
		var b logStart
		b, err = decodeLogStart(value)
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

// replayTarget returns the replica that a record refers to.
func (s *Store) replayTarget(id raft.ReplicaKey) (*group, error) {
	g := s.groups[id]
	if g == nil {
		return nil, fmt.Errorf("group %d replica %d: %w", id.Group, id.Replica, ErrNoReplica)
	}
	return g, nil
}

// beginCheckpoint clears the state that the checkpoint's records will set again. It marks all replicas as stale until
// the checkpoint lists them.
func (s *Store) beginCheckpoint() {
	for _, g := range s.groups {
		g.stale = true
		g.hard = raft.HardState{}
	}
}

// dropStale removes the replicas that the checkpoint did not list. It is called at the end of the checkpoint's frame.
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
	g.record = record
	g.stale = false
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
	g, err := s.replayTarget(stored.id)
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
	g, err := s.replayTarget(stored.id)
	if err != nil {
		return err
	}
	r.first = stored.next
	for stored.count > 0 {
		e, err := stored.take()
		if err != nil {
			return err
		}
		g.terms.add(&e)
		if i, found := slices.BinarySearch(g.memberships, e.Index); !found && e.Kind == raft.EntryMembership {
			g.memberships = slices.Insert(g.memberships, i, e.Index)
		}
	}
	r.last = stored.next - 1
	g.moveRun(r)
	return nil
}
