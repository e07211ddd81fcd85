package machine

import (
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// This file makes a retried write take effect at most once. A client numbers the writes of its session, and the shard stores
// each answer under that number, in a reusable slot. A retry gets the stored answer. To close a number is to store a refusal
// under it, so that a write which is still on its way has no effect.

// writeNumber identifies a numbered write in one shard.
type writeNumber struct {
	shard *Shard
	id    SessionID
	seq   uint64
	// lowest is the lowest sequence number whose answer the client still waits for. It is at most seq.
	lowest uint64
}

// answerKey is where the answer in a slot is stored. The result is valid until the next call.
func (m *Machine) answerKey(n writeNumber, s slot) []byte {
	m.scratch.key = answerLocation{shard: n.shard.ID, inc: n.shard.Incarnation, id: n.id, slot: s}.append(m.scratch.key[:0])
	return m.scratch.key
}

// openSession returns the session in which to record a new write, and creates the session if necessary. If the write
// must not be applied, it returns an answer instead: the recorded answer of an earlier attempt, or a refusal.
func (m *Machine) openSession(b *statestore.Batch, n writeNumber) (*sessionState, *Answer, error) {
	table := n.shard.sessions
	s := table.get(n.id)
	if s != nil {
		if answerRef, isAnswered := s.find(n.seq); isAnswered {
			a, err := m.recordedAnswer(b, n, answerRef)
			if err != nil {
				return nil, nil, err
			}
			return nil, a, nil
		}
		if n.seq < s.lowest {
			return nil, n.refuseAcknowledged(), nil
		}
	}
	if s == nil && m.state.Level >= protocol.Level2 {
		// Check the watermark first. The caller closeStep may override a refusal from checkBirth, but must not override
		// the refusal of an acknowledged number.
		if watermark := m.watermarks[n.id]; watermark != 0 && n.seq <= watermark {
			return nil, n.refuseAcknowledged(), nil
		}
		if a := m.checkBirth(n.shard, n.id); a != nil {
			return nil, a, nil
		}
	}
	overLimit := table.exceededLimit(s, n.seq, n.lowest, m.Limits)
	if overLimit == groupFull {
		err := m.endEarly(b, func() bool { return table.exceededLimit(table.get(n.id), n.seq, n.lowest, m.Limits) == "" })
		if err != nil {
			return nil, nil, err
		}
		// endEarly may have ended this very session.
		s = table.get(n.id)
		overLimit = table.exceededLimit(s, n.seq, n.lowest, m.Limits)
	}
	if overLimit != "" {
		return nil, Refuse(CodeBusy, overLimit), nil
	}
	if s == nil {
		if n.id.Birth < n.shard.Ended {
			return nil, m.refuseSession(n.shard, "the session has ended early: the group had no room for all"), nil
		}
		hasRoom := func() bool { return m.sessionTotals.sessions < m.Limits.sessionsMax() }
		if err := m.endEarly(b, hasRoom); !hasRoom() || err != nil {
			return nil, Refuse(CodeBusy, fmt.Sprintf("the group has %d sessions that began a moment ago", m.sessionTotals.sessions)), err
		}
		s, err := m.openNewSession(b, n.shard, n.id)
		if err != nil {
			return nil, nil, err
		}
		return s, nil, nil
	}
	return s, nil, nil
}

func (n writeNumber) refuseAcknowledged() *Answer {
	return Refuse(CodeInvalid, fmt.Sprintf("write %d of the session was acknowledged before", n.seq))
}

// recordedAnswer reads the answer of an earlier attempt.
func (m *Machine) recordedAnswer(b *statestore.Batch, n writeNumber, answerRef keptAnswer) (*Answer, error) {
	encoded, ok, err := b.Get(m.answerKey(n, answerRef.slot))
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf("shard %d: the answer to write %d of session %x is missing", n.shard.ID, n.seq, n.id.Client)
	}
	m.scratch.workBytes += len(encoded)
	a, head, err := decodeAnswer(encoded)
	if err != nil {
		return nil, err
	}
	if head.seq != n.seq {
		return nil, fmt.Errorf("shard %d: slot %d of session %x holds the answer to write %d, not %d", n.shard.ID, answerRef.slot, n.id.Client, head.seq, n.seq)
	}
	if a.Outcome == OutcomeNotApplied {
		a.Outcome = OutcomeNotAsked
		a.Refused = CodeInvalid
	}
	a.Replayed = true
	return a, nil
}

// recordedValueMax limits the size of the value in the recorded result of a failed condition. Without a limit, every
// failed condition would write a copy of the value at each replica.
const recordedValueMax = 1024

// omitLargeValue keeps a large value out of the recorded result of a failed condition. It does so only if the write has
// a single operation, because the results of a transaction must all come from the same state.
func omitLargeValue(w *Write, a *Answer) {
	if len(a.Results) == 1 && len(w.Compares) == 0 {
		r := &a.Results[0]
		r.omitted = r.Status == StatusConditionFailed && len(r.Value) > recordedValueMax
	}
}

// completeAnswer fills in a value that omitLargeValue has left out of a recorded answer. The client has not seen the
// original answer, so it may get the current value if the condition still fails. Otherwise the answer says that the
// value is no longer known.
func (m *Machine) completeAnswer(b *statestore.Batch, w *Write, sh *Shard, a *Answer) (*Answer, error) {
	if len(a.Results) != 1 || !a.Results[0].omitted {
		return a, nil
	}
	stillFails := false
	if len(w.Ops) == 1 {
		x := m.scratch.effectsOn(b, sh, m.state.Time, m)
		old, exists, err := x.readOld(&w.Ops[0])
		m.scratch.workBytes += x.bytesRead
		if err != nil {
			return nil, err
		}
		a.Results[0], stillFails = w.Ops[0].refusal(old, exists)
	}
	if !stillFails {
		return Refuse(CodeSessionExpired, "the condition was refused, and what was there is forgotten"), nil
	}
	return a, nil
}

// checkSession refuses sessions that have ended by the group's time, or were born too far ahead of that time.
// From level 2 on the time does not matter to a session; see checkBirth.
func (m *Machine) checkSession(sh *Shard, id SessionID) *Answer {
	switch {
	case m.state.Level >= protocol.Level2:
	case id.endsAt() <= m.state.Time:
		return m.refuseSession(sh, "the session has ended")
	case id.Birth > m.state.Time+birthAheadMaxAtLevel1.Milliseconds():
		return m.refuseSession(sh, "the session was born in the future: is the client's clock right?")
	}
	return nil
}

// checkBirth refuses a session that the shard does not know, if the shard may have forgotten it. It decides by the
// session's birth, the time at which the client created it.
//
// It also refuses births in the distant future, because such sessions would live too long. A birth of up to a day ahead
// is accepted while the group is below half of its session limit.
func (m *Machine) checkBirth(sh *Shard, id SessionID) *Answer {
	now := m.acceptedBirth(sh)
	switch {
	case id.Birth < sh.Ended:
		return m.refuseSession(sh, "the session has ended")
	case id.Birth > now+birthAheadMax.Milliseconds(),
		id.Birth > now+birthAheadMaxAtLevel1.Milliseconds() && m.sessionTotals.sessions >= m.Limits.sessionsMax()/2:
		return m.refuseSession(sh, "the session was born in the future: is the client's clock right?")
	}
	return nil
}

// acceptedBirth returns a birth time that the shard accepts for a new session.
func (m *Machine) acceptedBirth(sh *Shard) int64 {
	if m.state.Level < protocol.Level2 {
		return max(m.state.Time, sh.Ended)
	}
	return max(m.stamp, sh.Ended)
}

// refuseSession returns a CodeSessionExpired answer that suggests a birth time for the client's next session.
func (m *Machine) refuseSession(sh *Shard, message string) *Answer {
	a := Refuse(CodeSessionExpired, message)
	a.Birth = m.acceptedBirth(sh)
	return a
}

// recordAnswer stores the answer in the lowest free slot, and frees the slots of acknowledged answers. Large
// acknowledged answers are deleted, and small ones stay until they are overwritten. The new answer carries the shard's
// write count, so deleting old answers does not lose the count.
func (m *Machine) recordAnswer(b *statestore.Batch, s *sessionState, n writeNumber, a *Answer) error {
	acknowledged := n.shard.sessions.acknowledge(s, n.lowest)
	if n.shard.isTracked() {
		if err := m.tracker.noteDropped(b, n.shard, n.id, acknowledged); err != nil {
			return err
		}
	}
	freeSlot := s.slots.lowestFree()
	for _, old := range acknowledged {
		if old.size > leftoverBytesMax && old.slot != freeSlot {
			b.Delete(m.answerKey(n, old.slot))
		}
	}
	e := m.scratch.resetEncoder()
	a.encode(e, answerHead{writes: n.shard.Writes, seq: n.seq, lowest: s.lowest})
	n.shard.sessions.add(s, keptAnswer{seq: n.seq, size: len(e.b), slot: freeSlot})
	b.Set(m.answerKey(n, freeSlot), e.b)
	if n.shard.isTracked() {
		return m.tracker.noteAnswer(b, n.shard, n.id, n.seq, e.b)
	}
	return nil
}

// applyOutcome reports whether a numbered write was applied. If it was not, it closes the number.
func (m *Machine) applyOutcome(b *statestore.Batch, c *Outcome) (*Answer, error) {
	sh, refusal := m.servedShard(c.Shard)
	if refusal != nil {
		return refusal, nil
	}
	if m.state.Level < protocol.Level2 && c.ID.endsAt() <= m.state.Time {
		return &Answer{Outcome: OutcomeExpired}, nil
	}
	if a := m.checkSession(sh, c.ID); a != nil {
		return a, nil
	}
	n := writeNumber{shard: sh, id: c.ID, seq: c.Seq, lowest: min(c.Lowest, c.Seq)}
	if c.ID.Birth < sh.Ended && sh.sessions.get(c.ID) == nil {
		return &Answer{Outcome: OutcomeExpired}, nil
	}
	s, a, err := m.openSession(b, n)
	switch {
	case err != nil:
		return nil, err
	case s == nil && a.Replayed && a.Refused != CodeOK:
		return closedAnswer(a.Message), nil
	case s == nil && a.Replayed:
		a.Replayed = false
		a.Outcome = OutcomeApplied
		return a, nil
	case s == nil:
		return a, nil
	}
	a = closedAnswer("the number was closed: its write is never applied")
	return a, m.recordAnswer(b, s, n, a)
}

// noteEnd lowers nextSessionEnd to the time at which the first session of a served shard ends.
func (m *Machine) noteEnd(sh *Shard) {
	if end, ok := sh.sessions.nextEnd(); ok && sh.State.Serves() {
		m.nextSessionEnd = min(m.nextSessionEnd, end)
	}
}

// endSessions ends the sessions whose lifetime has run out by the given time. It skips shards that the group does not
// serve, because only a move may change those.
func (m *Machine) endSessions(b *statestore.Batch, time int64) error {
	m.nextSessionEnd = math.MaxInt64
	m.endWatermarks(b, time-sessionLifetime.Milliseconds(), len(m.watermarks))
	for id := range m.watermarks {
		m.nextSessionEnd = min(m.nextSessionEnd, id.endsAt())
	}
	endsLeft := sessionEndsAtOnce
	for _, sh := range m.sortedShards {
		if !sh.State.Serves() {
			continue
		}
		for ; endsLeft > 0; endsLeft-- {
			id, s := sh.sessions.firstExpired(time)
			if s == nil {
				break
			}
			if m.state.Level >= protocol.Level2 {
				m.markEndedThrough(sh, id.Birth)
			}
			if err := m.endSession(b, sh, id, s); err != nil {
				return err
			}
		}
		m.noteEnd(sh)
	}
	return nil
}

// endSession deletes a session and its answers. The answers may have been the only records of the shard's current write
// count, so it saves that count in the shard's record.
func (m *Machine) endSession(b *statestore.Batch, sh *Shard, id SessionID, s *sessionState) error {
	if sh.isTracked() {
		if err := m.tracker.noteDropped(b, sh, id, s.answers()); err != nil {
			return err
		}
		m.tracker.touch(b, sh, itemSession, id.append(nil))
	}
	sh.sessions.remove(id)
	sh.deleteAnswers(b, id, s.slotCount)
	if sh.savedWrites != sh.Writes {
		m.save(sh)
	}
	return nil
}

// endEarly ends the oldest sessions of the group until the function hasRoom returns true, or until all remaining
// sessions are below the minimum age.
//
// From then on the shard treats every unknown session of the same age or older as ended. So a write whose answer was
// deleted is never applied again. If the first attempt of a write is refused for this reason, the client retries it
// under a new number.
func (m *Machine) endEarly(b *statestore.Batch, hasRoom func() bool) error {
	birthLimit := m.state.Time - m.Limits.sessionAgeMinMs()
	for endsLeft := sessionEndsAtOnce; endsLeft > 0 && !hasRoom(); endsLeft-- {
		var oldestShard *Shard
		oldestID := SessionID{Birth: birthLimit}
		for _, sh := range m.sortedShards {
			if id, s := sh.sessions.oldest(); s != nil && sh.State.Serves() && id.Birth < oldestID.Birth {
				oldestShard = sh
				oldestID = id
			}
		}
		if oldestShard == nil {
			return nil
		}
		if err := m.endSession(b, oldestShard, oldestID, oldestShard.sessions.get(oldestID)); err != nil {
			return err
		}
		m.markEndedThrough(oldestShard, oldestID.Birth)
	}
	return nil
}

// markEndedThrough makes the shard refuse all unknown sessions that were born at or before the given time.
func (m *Machine) markEndedThrough(sh *Shard, birth int64) {
	sh.Ended = max(sh.Ended, birth+1)
	m.save(sh)
}

// markEndedByTime calls markEndedThrough for the sessions that a group at level 1 would have ended by the given time.
func (m *Machine) markEndedByTime(sh *Shard, time int64) {
	m.markEndedThrough(sh, time-sessionLifetime.Milliseconds())
}

// pointDeletesMax is the highest number of slots that are deleted individually rather than as a range. Most sessions
// use few slots, and thousands of sessions may end together. Each range deletion would slow down all readers until it
// is flushed.
const pointDeletesMax = 64

// deleteAnswers deletes everything in the slots that a session has used.
func (sh *Shard) deleteAnswers(b *statestore.Batch, id SessionID, slotCount int) {
	if slotCount > pointDeletesMax {
		b.DeleteRange(sessionSpan(sh.ID, sh.Incarnation, id))
		return
	}
	for s := range slotCount {
		b.Delete(answerLocation{shard: sh.ID, inc: sh.Incarnation, id: id, slot: slot(s)}.append(nil))
	}
}
