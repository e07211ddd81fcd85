package machine

import (
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// number identifies a numbered write in one shard.
type number struct {
	shard  *Shard
	id     SessionID
	seq    uint64
	lowest uint64 // the lowest number that the client waits for, at most seq
}

// answerKey is where the answer in a slot is stored. The result is valid until the next call.
func (m *Machine) answerKey(n number, s slot) []byte {
	m.scratch.key = answerPlace{shard: n.shard.ID, inc: n.shard.Incarnation, id: n.id, slot: s}.append(m.scratch.key[:0])
	return m.scratch.key
}

// open returns the session of a number that has no answer yet, and creates the session if it is
// new. If it returns no session, the answer says why: it is the recorded one, or a refusal.
func (m *Machine) open(b *statestore.Batch, n number) (*sessionState, *Answer, error) {
	table := n.shard.sessions
	s := table.get(n.id)
	if s != nil {
		if k, known := s.find(n.seq); known {
			a, err := m.recorded(b, n, k)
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
		if mark := m.watermarks[n.id]; mark != 0 && n.seq <= mark { // first: closeStep may overrule checkBirth
			return nil, n.refuseAcknowledged(), nil
		}
		if a := m.checkBirth(n.shard, n.id); a != nil {
			return nil, a, nil
		}
	}
	why := table.full(s, n.seq, n.lowest, m.Limits)
	if why == groupFull {
		err := m.endEarly(b, func() bool { return table.full(table.get(n.id), n.seq, n.lowest, m.Limits) == "" })
		if err != nil {
			return nil, nil, err
		}
		s = table.get(n.id) // the session itself may have ended
		why = table.full(s, n.seq, n.lowest, m.Limits)
	}
	if why != "" {
		return nil, Refuse(CodeBusy, why), nil
	}
	if s == nil {
		if n.id.Birth < n.shard.Ended {
			return nil, m.refuseSession(n.shard, "the session has ended early: the group had no room for all"), nil
		}
		room := func() bool { return m.kept.sessions < m.Limits.sessionsMax() }
		if err := m.endEarly(b, room); !room() || err != nil {
			return nil, Refuse(CodeBusy, fmt.Sprintf("the group has %d sessions that began a moment ago", m.kept.sessions)), err
		}
		s, err := m.openNew(b, n.shard, n.id)
		if err != nil {
			return nil, nil, err
		}
		return s, nil, nil
	}
	return s, nil, nil
}

func (n number) refuseAcknowledged() *Answer {
	return Refuse(CodeInvalid, fmt.Sprintf("write %d of the session was acknowledged before", n.seq))
}

// recorded reads the answer of an earlier attempt.
func (m *Machine) recorded(b *statestore.Batch, n number, k keptAnswer) (*Answer, error) {
	encoded, ok, err := b.Get(m.answerKey(n, k.slot))
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf("shard %d: the answer to write %d of session %x is missing", n.shard.ID, n.seq, n.id.Client)
	}
	m.scratch.spent += len(encoded)
	a, head, err := decodeAnswer(encoded)
	if err != nil {
		return nil, err
	}
	if head.seq != n.seq {
		return nil, fmt.Errorf("shard %d: slot %d of session %x holds the answer to write %d, not %d", n.shard.ID, k.slot, n.id.Client, head.seq, n.seq)
	}
	if a.Outcome == OutcomeNotApplied {
		a = Refuse(CodeInvalid, a.Message)
	}
	a.Replayed = true
	return a, nil
}

// foundMax limits the value that is recorded if a condition is refused over it. Without a limit
// every refusal would write the value at each replica.
const foundMax = 1024

// omitLargeValue omits a large value from the record of a refused condition. It does so only if
// the write has a single operation: what a transaction saw belongs together.
func omitLargeValue(w *Write, a *Answer) {
	if len(a.Results) == 1 && len(w.Compares) == 0 {
		r := &a.Results[0]
		r.omitted = r.Status == StatusConditionFailed && len(r.Value) > foundMax
	}
}

// completeAnswer fills in a value that omitLargeValue has left out of a recorded answer. The
// caller has not received any answer yet, so the present value will do, if the condition is
// refused over it as well. Otherwise the caller learns that the value is not known any more.
func (m *Machine) completeAnswer(b *statestore.Batch, w *Write, sh *Shard, a *Answer) (*Answer, error) {
	if len(a.Results) != 1 || !a.Results[0].omitted {
		return a, nil
	}
	refused := false
	if len(w.Ops) == 1 {
		x := m.scratch.effectsOn(b, sh, m.state.Time, m)
		old, there, err := x.before(&w.Ops[0])
		m.scratch.spent += x.looked
		if err != nil {
			return nil, err
		}
		a.Results[0], refused = w.Ops[0].refused(old, there)
	}
	if !refused {
		return Refuse(CodeSessionExpired, "the condition was refused, and what was there is forgotten"), nil
	}
	return a, nil
}

// checkSession refuses sessions that have ended by the group's time, or were born in its future.
// From level 2 on the time does not matter to a session; see checkBirth.
func (m *Machine) checkSession(sh *Shard, id SessionID) *Answer {
	switch {
	case m.state.Level >= protocol.Level2:
	case id.endsAt() <= m.state.Time:
		return m.refuseSession(sh, "the session has ended")
	case id.Birth > m.state.Time+birthAhead.Milliseconds():
		return m.refuseSession(sh, "the session was born in the future: is the client's clock right?")
	}
	return nil
}

// checkBirth refuses a session that the shard does not know, if the shard may have forgotten it.
//
// It also refuses births in the distant future, because such sessions last until then. Births
// that are up to a day ahead may fill only half of the room for sessions.
func (m *Machine) checkBirth(sh *Shard, id SessionID) *Answer {
	now := m.acceptedBirth(sh)
	switch {
	case id.Birth < sh.Ended:
		return m.refuseSession(sh, "the session has ended")
	case id.Birth > now+birthAheadMax.Milliseconds(),
		id.Birth > now+birthAhead.Milliseconds() && m.kept.sessions >= m.Limits.sessionsMax()/2:
		return m.refuseSession(sh, "the session was born in the future: is the client's clock right?")
	}
	return nil
}

// acceptedBirth is a birth with which the shard accepts a new session.
func (m *Machine) acceptedBirth(sh *Shard) int64 {
	if m.state.Level < protocol.Level2 {
		return max(m.state.Time, sh.Ended)
	}
	return max(m.stamp, sh.Ended)
}

// refuseSession says in the answer when the client's next session may be born.
func (m *Machine) refuseSession(sh *Shard, message string) *Answer {
	a := Refuse(CodeSessionExpired, message)
	a.Birth = m.acceptedBirth(sh)
	return a
}

// record stores the answer in the lowest free slot, together with the shard's write count. It
// frees the slots of answers that the client no longer waits for. Small ones stay there until they are
// overwritten, large ones are deleted. The new answer carries the write count, so none is lost.
func (m *Machine) record(b *statestore.Batch, s *sessionState, n number, a *Answer) error {
	gone := n.shard.sessions.raise(s, n.lowest)
	if n.shard.tracked() {
		if err := m.tracker.dropped(b, n.shard, n.id, gone); err != nil {
			return err
		}
	}
	free := s.slots.lowestFree()
	for _, g := range gone {
		if g.size > leftoverBytesMax && g.slot != free {
			b.Delete(m.answerKey(n, g.slot))
		}
	}
	e := m.scratch.empty()
	a.encode(e, answerHead{writes: n.shard.Writes, seq: n.seq, lowest: s.lowest})
	n.shard.sessions.add(s, keptAnswer{seq: n.seq, size: len(e.b), slot: free})
	b.Set(m.answerKey(n, free), e.b)
	if n.shard.tracked() {
		return m.tracker.answer(b, n.shard, n.id, n.seq, e.b)
	}
	return nil
}

// applyOutcome says what became of a number, and closes it.
func (m *Machine) applyOutcome(b *statestore.Batch, c *Outcome) (*Answer, error) {
	sh, refused := m.serving(c.Shard)
	if refused != nil {
		return refused, nil
	}
	if m.state.Level < protocol.Level2 && c.ID.endsAt() <= m.state.Time {
		return &Answer{Outcome: OutcomeExpired}, nil
	}
	if a := m.checkSession(sh, c.ID); a != nil {
		return a, nil
	}
	n := number{shard: sh, id: c.ID, seq: c.Seq, lowest: min(c.Lowest, c.Seq)}
	if c.ID.Birth < sh.Ended && sh.sessions.get(c.ID) == nil {
		return &Answer{Outcome: OutcomeExpired}, nil
	}
	s, a, err := m.open(b, n)
	switch {
	case err != nil:
		return nil, err
	case s == nil && a.Replayed && a.Refused != CodeOK:
		return closed(a.Message), nil
	case s == nil && a.Replayed:
		a.Replayed, a.Outcome = false, OutcomeApplied
		return a, nil
	case s == nil:
		return a, nil
	}
	a = closed("the number was closed: its write is never applied")
	return a, m.record(b, s, n, a)
}

// noteEnd makes the machine check the shard's sessions when the first one ends.
func (m *Machine) noteEnd(sh *Shard) {
	if end, any := sh.sessions.nextEnd(); any && sh.State.Serves() {
		m.ends = min(m.ends, end)
	}
}

// endSessions ends sessions that are over at a time, in the shards that the group serves. It
// leaves other shards alone: only their move may change them.
func (m *Machine) endSessions(b *statestore.Batch, time int64) error {
	m.ends = math.MaxInt64
	m.endWatermarks(b, time-sessionLife.Milliseconds(), len(m.watermarks))
	for id := range m.watermarks {
		m.ends = min(m.ends, id.endsAt())
	}
	left := sessionEndsAtOnce
	for _, sh := range m.order {
		if !sh.State.Serves() {
			continue
		}
		for ; left > 0; left-- {
			id, s := sh.sessions.over(time)
			if s == nil {
				break
			}
			if m.state.Level >= protocol.Level2 {
				m.endedThrough(sh, id.Birth)
			}
			if err := m.endSession(b, sh, id, s); err != nil {
				return err
			}
		}
		m.noteEnd(sh)
	}
	return nil
}

// endSession deletes a session and its answers. The answers may have carried the shard's write
// count, so the shard's record stores it.
func (m *Machine) endSession(b *statestore.Batch, sh *Shard, id SessionID, s *sessionState) error {
	if sh.tracked() {
		if err := m.tracker.dropped(b, sh, id, s.answers()); err != nil {
			return err
		}
		m.tracker.touch(b, sh, itemSession, id.append(nil))
	}
	sh.sessions.remove(id)
	sh.deleteAnswers(b, id, s.used)
	if sh.saved != sh.Writes {
		m.save(sh)
	}
	return nil
}

// endEarly ends the oldest sessions of the group until there is enough room, or until the
// remaining ones are young.
//
// From then on the shard treats every unknown session that was born before them as ended. So a
// write whose answer was deleted is never applied again. A client that gets this answer to the
// first attempt of a write gives the write a new number.
func (m *Machine) endEarly(b *statestore.Batch, enough func() bool) error {
	old := m.state.Time - m.Limits.youngMs()
	for left := sessionEndsAtOnce; left > 0 && !enough(); left-- {
		var at *Shard
		first := SessionID{Birth: old}
		for _, sh := range m.order {
			if id, s := sh.sessions.oldest(); s != nil && sh.State.Serves() && id.Birth < first.Birth {
				at, first = sh, id
			}
		}
		if at == nil {
			return nil
		}
		if err := m.endSession(b, at, first, at.sessions.get(first)); err != nil {
			return err
		}
		m.endedThrough(at, first.Birth)
	}
	return nil
}

// endedThrough has the shard treat every unknown session as ended that was born at that time or
// before.
func (m *Machine) endedThrough(sh *Shard, birth int64) {
	sh.Ended = max(sh.Ended, birth+1)
	m.save(sh)
}

// endedByTime does the same for the sessions that level 1 has ended by a time.
func (m *Machine) endedByTime(sh *Shard, time int64) {
	m.endedThrough(sh, time-sessionLife.Milliseconds())
}

// usedOneByOne is up to how many slots of a session are deleted individually. Most sessions
// have used a few, and thousands that began together end together. Each range deletion would
// slow down all readers until it is flushed.
const usedOneByOne = 64

// deleteAnswers deletes everything in the slots that a session has used.
func (sh *Shard) deleteAnswers(b *statestore.Batch, id SessionID, used int) {
	if used > usedOneByOne {
		b.DeleteRange(sessionSpan(sh.ID, sh.Incarnation, id))
		return
	}
	for s := range used {
		b.Delete(answerPlace{shard: sh.ID, inc: sh.Incarnation, id: id, slot: slot(s)}.append(nil))
	}
}
