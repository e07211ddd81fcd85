package machine

import (
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// applyWrite applies a client's write to one shard. The client numbers the writes of its session, and the shard records the
// answer under that number, so a retry gets the recorded answer instead.
//
// A new write is refused if the shard is in quarantine (a move has changed its data), if a transaction has locked a key, or
// if a key would expire early because the group's time is ahead of the clocks. While the shard is moving, a write that
// deletes a large range of keys (a clear) is either refused, or cancels the move out of this group (the export).
func (m *Machine) applyWrite(b *statestore.Batch, w *Write) (*Answer, error) {
	sh, refusal := m.servedShard(w.Shard)
	if refusal != nil {
		return refusal, nil
	}
	if sh.Quarantined && !sh.sessions.wasAnswered(w.Session) {
		return RefuseQuarantined(sh.ID), nil
	}
	if sh.touchesLockedKey(w.Compares, w.Ops, w.Otherwise) && !sh.sessions.wasAnswered(w.Session) {
		return refuseLocked(sh), nil
	}
	if m.isTimeAhead() && m.wouldExpireEarly(w.Ops, w.Otherwise) && !sh.sessions.wasAnswered(w.Session) {
		return refuseTimeAhead(), nil
	}
	if sh.tracksClears(m.state.Level) && !sh.yieldsToClears(m.state.Level) && !sh.sessions.wasAnswered(w.Session) {
		if refusal, err := refuseLargeClears(m, b, w, sh); refusal != nil || err != nil {
			return refusal, err
		}
	}
	wasExporting := sh.State == ShardExporting
	a, err := applyOnce(m, b, w, sh)
	if err == nil && wasExporting && sh.State == ShardOwned {
		// A clear has ended the export. Compacting any earlier could remove the session of this write.
		err = m.compactAfterMove(b, sh)
	}
	return a, err
}

// applyOnce runs a write and records its answer, unless its session refuses it or has answered it.
func applyOnce(m *Machine, b *statestore.Batch, w *Write, sh *Shard) (*Answer, error) {
	if w.Session.Seq == 0 {
		return m.applyPlain(b, w, sh)
	}
	if a := m.checkSession(sh, w.Session.ID); a != nil {
		return a, nil
	}
	// A write must not acknowledge its own sequence number, or its answer would be discarded after a restart. The
	// server refuses such writes, but applying one must not fail.
	n := writeNumber{shard: sh, id: w.Session.ID, seq: w.Session.Seq, lowest: min(w.Session.Lowest, w.Session.Seq)}
	sess, a, err := m.openSession(b, n)
	if sess == nil && err == nil && a.Replayed {
		return m.completeAnswer(b, w, sh, a)
	}
	if sess == nil {
		return a, err
	}
	a, err = m.runWrite(b, w, sh)
	if err != nil {
		return nil, err
	}
	omitLargeValue(w, a)
	recorded := a
	if a.Refused != CodeOK {
		recorded = a.closed()
	}
	return a, m.recordAnswer(b, sess, n, recorded)
}

// clearsTooMuch reports whether w.Ops or w.Otherwise clears more keys than a move can keep up
// with.
func (m *Machine) clearsTooMuch(b *statestore.Batch, w *Write, sh *Shard) (bool, error) {
	shardEffects := m.scratch.effectsOn(b, sh, m.state.Time, m)
	busy, err := shardEffects.clearsTooMuch(w.Ops)
	if busy || err != nil {
		return busy, err
	}
	return shardEffects.clearsTooMuch(w.Otherwise)
}

// applyPlain applies a write that has no sequence number. The shard's write count is normally persisted with the
// recorded answer. A write without a number has no recorded answer, so the shard's record is saved instead.
func (m *Machine) applyPlain(b *statestore.Batch, w *Write, sh *Shard) (*Answer, error) {
	writesBefore := sh.Writes
	a, err := m.runWrite(b, w, sh)
	if sh.Writes != writesBefore {
		m.save(sh)
	}
	return a, err
}

// runWrite evaluates the compares and runs the branch that they select.
func (m *Machine) runWrite(b *statestore.Batch, w *Write, sh *Shard) (*Answer, error) {
	if len(w.Compares)+len(w.Ops) > 1 {
		m.prefetchParts(TxnPart{Shard: sh.ID, Compares: w.Compares, Ops: w.Ops})
	}
	x := m.scratch.effectsOn(b, sh, m.state.Time, m)
	x.keepUnsplit = w.keepUnsplit
	defer func() { m.scratch.workBytes += x.bytesRead }()
	compared := true
	for _, c := range w.Compares {
		holds, err := x.compareHolds(c)
		if err != nil {
			return nil, err
		}
		if overLimit := exceededLimit(x.bytesRead, 0, limits.EntryResultBytesMax); overLimit != "" {
			return Refuse(CodeInvalid, overLimit), nil
		}
		compared = compared && holds
	}
	branch := w.Ops
	if !compared {
		branch = w.Otherwise
	}
	overLimit, err := x.checkBudget(branch)
	if err != nil {
		return nil, err
	}
	if overLimit != "" {
		return Refuse(CodeInvalid, overLimit), nil
	}
	switch failure, err := x.try(branch); {
	case err != nil:
		return nil, err
	case failure != nil:
		failure.InOtherwise = !compared
		return undone(compared, []Failure{*failure}), nil
	}
	if sh.yieldsToClears(m.state.Level) {
		if err := x.endExportForLargeClears(branch); err != nil {
			return nil, err
		}
	}
	a := m.scratch.newAnswer(len(branch))
	a.Compared = compared
	wasPaged := sh.HasHadPages
	err = x.run(branch, a.Results)
	if sh.HasHadPages != wasPaged {
		m.save(sh)
	}
	for i := range a.Results {
		m.scratch.workBytes += a.Results[i].size()
	}
	return a, err
}
