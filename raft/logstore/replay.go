package logstore

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"syscall"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// replayAll rebuilds the in-memory state from the log. The log is a chain of files (segments) of numbered frames. A frame is
// one checksummed write of records, and a run is a record of consecutive entries. The log ends at the first missing or
// damaged frame. Two side files, evidence and votes, record how far it was synced, and so show whether it should have been
// longer.
func (s *Store) replayAll(side sideFiles) error {
	for i, seg := range s.files.used {
		lastFrame := uint64(math.MaxUint64)
		if i+1 < len(s.files.used) {
			lastFrame = s.files.used[i+1].header.prevLastFrame
		}
		err := s.replaySegment(seg, lastFrame)
		// According to the next segment's header, this segment ends with lastFrame.
		// endedEarly is true if the replay has not reached that frame. A failure can
		// leave a segment without any valid frame. Then lastFrame is below the number
		// of the segment's first frame, and nothing is missing.
		endedEarly := lastFrame != math.MaxUint64 && seg.header.first <= lastFrame && s.seq < lastFrame
		if endedEarly && (err == nil || errors.Is(err, syscall.EIO)) {
			if complete, err := s.replayAfter(i, side); complete || err != nil {
				return err
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", seg.name, err)
		}
		if endedEarly {
			s.log.Error("the log ends in the middle: the segments after this one are ignored", "file", seg.name, "frame", s.seq, "should have", lastFrame)
			s.files.discard(i + 1)
			break
		}
	}
	s.lastFrame = s.seq
	if err := s.closeGaps(side); err != nil {
		return err
	}
	return s.checkComplete()
}

// replayAfter replays the log again, using only the segments after a damaged
// one, and reports whether they hold the whole log. Each segment begins with a
// checkpoint of everything but entries. So the later segments suffice if all
// entries of the earlier ones have been compacted, copied to a later segment,
// or applied.
func (s *Store) replayAfter(damagedIndex int, side sideFiles) (bool, error) {
	restStore := &Store{
		options: s.options,
		log:     s.log,
		files:   &segments{used: s.files.used[damagedIndex+1:]},
		highest: map[raft.GroupID]raft.ReplicaID{},
		groups:  map[raft.ReplicaKey]*group{},
	}
	err := restStore.replayAll(side)
	if errors.Is(err, errAppliedUnknown) || disk.IsOSRefusal(err) {
		// Fail instead of truncating the log. Truncation cannot be undone, and the next Open may succeed without it.
		return false, err
	}
	if err != nil || restStore.seq < side.evidence.seq {
		return false, nil
	}
	seg := s.files.used[damagedIndex]
	s.log.Warn("a file of the log is damaged, but none of its entries is needed", "file", seg.name)
	seg.damaged.Store(true)
	s.skippedFile = seg.name
	s.files.free = slices.Concat(s.files.free, s.files.used[:damagedIndex+1], restStore.files.free)
	s.files.used = restStore.files.used
	s.seq = restStore.seq
	s.lastFrame = restStore.lastFrame
	s.groups = restStore.groups
	s.highest = restStore.highest
	s.identity, s.hasIdentity = restStore.identity, restStore.hasIdentity
	s.lost = restStore.lost
	return true, nil
}

// replaySegment replays the frames of one file, up to frame number lastFrame.
func (s *Store) replaySegment(seg *segment, lastFrame uint64) error {
	frames := seg.frames()
	for frames.next <= lastFrame {
		seq, payload, offset, ok, err := frames.read()
		if err != nil {
			return err
		}
		if !ok {
			return nil
		}
		if err := s.replayFrame(seg, payload, offset); err != nil {
			return fmt.Errorf("frame %d: %w", seq, err)
		}
		s.seq = seq
		seg.end = frames.offset
	}
	return nil
}

func (s *Store) replayFrame(seg *segment, payload []byte, offset int64) error {
	isCheckpoint := false
	for rest := payload; len(rest) > 0; {
		kind, body, remainder, err := splitRecord(rest)
		if err != nil {
			return err
		}
		bodyOffset := offset + int64(len(payload)-len(rest)+recordHeaderBytes)
		if err := s.replayRecord(seg, kind, body, bodyOffset); err != nil {
			return fmt.Errorf("record of kind %d: %w", kind, err)
		}
		rest = remainder
		isCheckpoint = isCheckpoint || kind == recordCheckpoint
	}
	if isCheckpoint {
		s.dropStale()
	}
	return nil
}

func (s *Store) replayRecord(seg *segment, kind byte, body []byte, offset int64) (err error) {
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
		return s.replayEntries(run{segment: seg, offset: offset, bytes: int32(len(body))}, body)
	case recordMoved:
		return s.replayMoved(run{segment: seg, offset: offset, bytes: int32(len(body))}, body)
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
	g, err := s.replayTarget(id)
	if err != nil {
		return err
	}
	switch kind {
	case recordHardState:
		g.hardState, err = decodeHardState(value)
	case recordCompacted, recordReset:
		var start logStart
		start, err = decodeLogStart(value)
		if err == nil && kind == recordReset {
			g.reset(raft.SnapshotMark{Index: start.index, Term: start.term})
			g.begin = start
		} else if err == nil {
			g.compact(start)
		}
	case recordExtent:
		err = g.replayExtent(value)
	}
	return err
}

// replayTarget returns the log of the replica that a record refers to.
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
		g.hardState = raft.HardState{}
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

// replayExtent sets the first and last index of a log from a checkpoint.
// Entries in this range may be missing at this point of the replay, because
// their segment has been reused. A later record then compacts those entries,
// or holds a copy of them.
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
	record, err := decodeEntries(body)
	if err != nil {
		return err
	}
	g, err := s.replayTarget(record.id)
	if err != nil {
		return err
	}
	r.first = record.next
	if r.first <= g.begin.index || r.first > g.last+1 {
		return fmt.Errorf("group %d replica %d: entry %d does not fit the log, which has %d..%d", g.id.Group, g.id.Replica, r.first, g.begin.index+1, g.last)
	}
	if r.first <= g.last {
		g.truncate(r.first)
	}
	for record.count > 0 {
		e, err := record.take()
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
	record, err := decodeEntries(body)
	if err != nil {
		return err
	}
	g, err := s.replayTarget(record.id)
	if err != nil {
		return err
	}
	r.first = record.next
	for record.count > 0 {
		e, err := record.take()
		if err != nil {
			return err
		}
		g.terms.add(&e)
		if i, found := slices.BinarySearch(g.memberships, e.Index); !found && e.Kind == raft.EntryMembership {
			g.memberships = slices.Insert(g.memberships, i, e.Index)
		}
	}
	r.last = record.next - 1
	g.moveRun(r)
	return nil
}
