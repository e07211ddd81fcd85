package machine

import (
	"container/heap"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// CompactSession saves the memory of a client session, which has a record in every shard that it has written, to detect
// retries. It replaces these records by one number for the whole group, the watermark: the client waits for no answer below
// it. It needs level 4. "Compacted sessions" in the package comment has the rules.
type CompactSession struct {
	ID SessionID
	// Watermark is a sequence number that the client never uses. It acknowledges all lower numbers in all shards.
	Watermark uint64
}

func (*CompactSession) isCommand() {}

const (
	// compactedAnswersMax is the number of answers after which one CompactSession stops. The other shards keep the session
	// until the next such command. The limit cannot count used slots instead, because a restarted replica may know of
	// fewer slots than the others.
	compactedAnswersMax = 4096
	// watermarkAnswer is the message that is recorded under a watermark's number. It identifies such records in the
	// store, so it must not change.
	watermarkAnswer = "the number is a watermark of the session"
	// answerHeadMax is the maximum size of the record of a closed number, excluding its message.
	answerHeadMax = 3*binary.MaxVarintLen64 + 2
)

// WatermarksMax limits the compacted sessions of a group. Each of them adds a recorded answer to every shard that
// moves.
func (l Limits) WatermarksMax() int { return max(l.sessionsMax()/16, 2) }

// NeedsSessionCompaction reports whether the group has so many sessions that the leader should compact them.
func (m *Machine) NeedsSessionCompaction() bool {
	return m.state.Level >= protocol.Level4 && m.sessionTotals.sessions >= m.Limits.sessionsMax()/2
}

func watermarkKey(id SessionID) []byte { return id.append([]byte{kindWatermark}) }

// mayCompact reports whether the shard's sessions may be compacted. A moving shard must keep them, so that they move
// with it.
func (sh *Shard) mayCompact() bool { return sh.State == ShardOwned && sh.importState == nil }

// coveredBy reports whether the watermark can replace the session: it is not pinned, and has no answer above the
// watermark.
func (s *sessionState) coveredBy(watermark uint64) bool {
	answers := s.answers()
	return s.pins == 0 && len(answers) > 0 && answers[len(answers)-1].seq <= watermark
}

func (m *Machine) applyCompactSession(b *statestore.Batch, c *CompactSession) (*Answer, error) {
	if m.state.Level < protocol.Level4 {
		return refuseInvalid("the group has not got the feature level for folding sessions"), nil
	}
	var coveredShards []*Shard
	answerCount := 0
	for _, sh := range m.sortedShards {
		if s := sh.sessions.get(c.ID); s != nil && sh.mayCompact() && s.coveredBy(c.Watermark) && answerCount < compactedAnswersMax {
			coveredShards = append(coveredShards, sh)
			answerCount += len(s.answers())
		}
	}
	// A new watermark takes space too, so it must replace the session in at least two shards.
	shardsMin := 2
	if m.watermarks[c.ID] != 0 {
		shardsMin = 1
	}
	if len(coveredShards) < shardsMin || !m.raiseWatermark(b, c.ID, c.Watermark) {
		return new(Answer), nil
	}
	for _, sh := range coveredShards {
		if err := m.compactSession(b, sh, c.ID); err != nil {
			return nil, err
		}
	}
	return new(Answer), nil
}

// compactSession deletes a session from a shard. The group must have a watermark that covers the session.
func (m *Machine) compactSession(b *statestore.Batch, sh *Shard, id SessionID) error {
	err := m.endSession(b, sh, id, sh.sessions.get(id))
	sh.sessions.dropRemoved()
	return err
}

// dropRemoved rebuilds the heap t.ends if most of its elements belong to sessions that were removed.
func (t *sessions) dropRemoved() {
	if len(t.ends) <= 2*len(t.byID)+4 {
		return
	}
	t.ends = t.ends[:0]
	for id, s := range t.byID {
		if !s.offHeap {
			t.ends = append(t.ends, id)
		}
	}
	heap.Init(&t.ends)
}

// raiseWatermark stores a watermark, unless the session has a higher one. If there is no room, the oldest watermarks
// end early. It returns false if all are too young for that.
func (m *Machine) raiseWatermark(b *statestore.Batch, id SessionID, watermark uint64) bool {
	previous := m.watermarks[id]
	limit := m.Limits.WatermarksMax()
	if previous == 0 && len(m.watermarks) >= limit {
		m.endWatermarks(b, m.state.Time-m.Limits.sessionAgeMinMs()-1, 1+limit/16)
		if len(m.watermarks) >= limit {
			return false
		}
	}
	if watermark > previous {
		m.watermarks[id] = watermark
		m.nextSessionEnd = min(m.nextSessionEnd, id.endsAt())
		b.Set(watermarkKey(id), binary.AppendUvarint(nil, watermark))
	}
	return true
}

// endWatermarks ends up to limit compacted sessions that were born at or before birthMax, oldest first. It marks them
// as ended in all served shards, because they may have written to any shard. Handed-off shards have their own copy of
// the watermarks.
func (m *Machine) endWatermarks(b *statestore.Batch, birthMax int64, limit int) {
	var endingIDs []SessionID
	for id := range m.watermarks {
		if id.Birth <= birthMax {
			endingIDs = append(endingIDs, id)
		}
	}
	if len(endingIDs) == 0 {
		return
	}
	slices.SortFunc(endingIDs, SessionID.Compare)
	endingIDs = endingIDs[:min(len(endingIDs), limit)]
	for _, id := range endingIDs {
		delete(m.watermarks, id)
		b.Delete(watermarkKey(id))
	}
	latestBirth := endingIDs[len(endingIDs)-1].Birth
	for _, sh := range m.sortedShards {
		if sh.State.Serves() && sh.Ended <= latestBirth {
			m.markEndedThrough(sh, latestBirth)
		}
	}
}

// openNewSession opens a session that the shard does not know, and that has not ended there. If the session was
// compacted, the shard records the watermark as a closed number, and accepts only higher numbers. From then on the
// shard does not depend on the group's watermark.
func (m *Machine) openNewSession(b *statestore.Batch, sh *Shard, id SessionID) (*sessionState, error) {
	s := sh.sessions.open(id)
	m.noteEnd(sh)
	if watermark := m.watermarks[id]; watermark != 0 {
		return s, m.recordAnswer(b, s, writeNumber{shard: sh, id: id, seq: watermark, lowest: watermark}, closedAnswer(watermarkAnswer))
	}
	return s, nil
}

// recordWatermarks puts the group's watermarks into a shard that begins to move.
func (m *Machine) recordWatermarks(b *statestore.Batch, sh *Shard) error {
	for _, id := range slices.SortedFunc(maps.Keys(m.watermarks), SessionID.Compare) {
		// A session that has ended here may have had answers above its watermark. It must stay unknown.
		if sh.sessions.get(id) == nil && id.Birth >= sh.Ended {
			if _, err := m.openNewSession(b, sh, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// compactAfterMove undoes recordWatermarks after a move, in the group that now serves the shard. Otherwise every
// imported shard would keep a session for each client of its old group, even for clients that are long gone.
func (m *Machine) compactAfterMove(b *statestore.Batch, sh *Shard) error {
	if m.state.Level < protocol.Level4 || !sh.mayCompact() {
		return nil
	}
	hasRoom := true
	for _, id := range slices.SortedFunc(maps.Keys(sh.sessions.byID), SessionID.Compare) {
		watermark, err := m.onlyWatermark(b, sh, id)
		if err != nil {
			return err
		}
		if watermark == 0 {
			continue
		}
		if !hasRoom && m.watermarks[id] == 0 {
			continue
		}
		if !m.raiseWatermark(b, id, watermark) {
			hasRoom = false
		} else if err := m.compactSession(b, sh, id); err != nil {
			return err
		}
	}
	return nil
}

// onlyWatermark returns the watermark that a shard has recorded for a session, if the shard has no other answer of that
// session. Otherwise it returns 0.
func (m *Machine) onlyWatermark(b *statestore.Batch, sh *Shard, id SessionID) (uint64, error) {
	s := sh.sessions.get(id)
	headBytes := s.bytes - len(watermarkAnswer)
	if len(s.answers()) != 1 || s.pins > 0 || headBytes < 0 || headBytes > answerHeadMax {
		// The session cannot be just a watermark, so there is no need to read the store.
		return 0, nil
	}
	answerRef := s.answers()[0]
	a, err := m.recordedAnswer(b, writeNumber{shard: sh, id: id, seq: answerRef.seq}, answerRef)
	if err != nil || !storedtext.IsWatermark(a.Message) {
		return 0, err
	}
	return answerRef.seq, nil
}

func (m *Machine) restoreWatermarks(view *statestore.View) error {
	clear(m.watermarks)
	it := view.NewIter([]byte{kindWatermark}, []byte{kindWatermark + 1})
	for ok := it.First(); ok; ok = it.Next() {
		watermark, n := binary.Uvarint(it.Value())
		if len(it.Key()) != kindBytes+sessionIDBytes || n != len(it.Value()) || watermark == 0 {
			it.Close()
			return errMalformed
		}
		id := parseSessionID(it.Key()[kindBytes:])
		m.watermarks[id] = watermark
		m.nextSessionEnd = min(m.nextSessionEnd, id.endsAt())
	}
	return it.Close()
}
