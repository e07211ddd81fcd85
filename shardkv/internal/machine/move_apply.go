package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// applyMove applies a log entry that moves a shard between groups. A refused entry has no effect.
//
// A move normally runs in this order. The target begins an import, and the source an export. The target stores the shard's
// data (Chunk), and then the later writes (Changes). The source stops serving the shard (HandOff), and the target starts
// (Activate). The target verifies its stored data (its copy), and the source deletes its own. The other kinds cancel or
// repair a move.
func (m *Machine) applyMove(b *statestore.Batch, c *MoveEntry) (*Answer, error) {
	sh := m.shards[c.Shard]
	if sh == nil {
		if c.Kind != MoveBeginImport && c.Kind != MoveCancelImport && c.Kind != MoveSettle {
			return refuseInvalid("the group never had shard %d", c.Shard), nil
		}
		sh = m.addShard(c.Shard, ShardRecord{})
	}
	switch c.Kind {
	case MoveBeginExport:
		return m.beginExport(b, c, sh)
	case MoveHandOff:
		return m.handOff(b, c, sh)
	case MoveCancelExport:
		return m.cancelExport(b, c, sh), m.compactAfterMove(b, sh)
	case MoveTakeBack:
		return m.takeBack(b, c, sh), m.compactAfterMove(b, sh)
	case MoveDeleteCopy:
		return m.deleteHandedOff(b, c, sh), nil
	case MoveBeginImport:
		return m.beginImport(b, c, sh), nil
	case MoveVerified, MoveDiffers, MoveDone, MoveCompared, MoveRelease:
		return m.applyVerification(b, c, sh), m.compactAfterMove(b, sh)
	case MoveSettle:
		return m.settleShard(b, c, sh)
	}
	if c.Kind == MoveCancelImport && sh.State == ShardAbsent && c.ID > sh.Migration {
		// The import has not begun. Recording its ID makes a late MoveBeginImport fail.
		sh.Migration = c.ID
		m.save(sh)
		return new(Answer), nil
	}
	if mismatch := sh.importMismatch(c); mismatch != "" {
		return refuseInvalid("%s", mismatch), nil
	}
	switch c.Kind {
	case MoveChunk, MoveChanges:
		return m.applyPage(b, c, sh)
	case MoveActivate:
		return m.activate(b, c, sh), nil
	case MoveRefuse:
		m.refuseImport(b, c, sh)
	case MoveCancelImport:
		sh.importState.Cancelled = true
		m.saveImport(sh)
	default:
		// The only remaining kind is MoveDropImport.
		m.dropImport(b, sh)
	}
	return new(Answer), nil
}

func refuseInvalid(format string, args ...any) *Answer {
	return Refuse(CodeInvalid, fmt.Sprintf(format, args...))
}

// deleteCopy deletes all records of the shard's current copy.
func (m *Machine) deleteCopy(b *statestore.Batch, sh *Shard) {
	for _, kind := range [...]byte{kindValue, kindAnswer, kindTouch, kindTombstone} {
		b.DeleteRange(spaceOf(kind, sh))
	}
	for _, decision := range m.decisionsOf(sh.ID) {
		m.forget(b, decision.Home)
	}
	sh.sessions.detachFromTotals()
	sh.sessions = newSessions(new(tally))
	sh.deleteExpiries(b)
	sh.cleanups = nil
	sh.Writes = 0
	sh.HasHadPages = false
	sh.paged = pagedKeys{}
	m.save(sh)
}

// spaceOf returns the store range of all records of one kind in the shard's current copy.
func spaceOf(kind byte, sh *Shard) (lo, hi []byte) {
	lo = appendSpace(nil, kind, sh.ID, sh.Incarnation)
	return lo, successor(lo)
}

// beginServing starts the background work for a copy that the group now serves: expiring keys and ending sessions.
//
// handOffTime is the copy's ShardRecord.HandOffTime, which is 0 unless the copy was handed off at level 1. Keys and
// sessions that had expired by then must not come back. So the group raises its time to handOffTime. From level 2 on
// the time does not end sessions, so the group also marks those sessions as ended.
//
// beginServing must not be called while the group's time is ahead of the clocks, because the copy's keys would expire
// too early.
func (m *Machine) beginServing(sh *Shard, handOffTime int64) {
	m.state.Time = max(m.state.Time, handOffTime)
	m.raiseMoment(m.state.Time)
	if m.state.Level >= protocol.Level2 && handOffTime != 0 {
		m.markEndedByTime(sh, handOffTime)
	}
	m.txns.changes.Decided = append(m.txns.changes.Decided, m.decisionsOf(sh.ID)...)
	sh.sessions.attachToTotals(&m.sessionTotals)
	m.noteDue(sh)
	m.noteEnd(sh)
	m.cleanupPending = m.cleanupPending || len(sh.cleanups) > 0
}

// describe returns the shard's state for use in messages.
func (sh *Shard) describe() string {
	if sh.Unverified {
		return "not yet verified"
	}
	return sh.State.String()
}
