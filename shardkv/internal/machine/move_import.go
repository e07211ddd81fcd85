package machine

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// This file applies the entries of a move at its target. The target builds a copy of the shard in four steps:
//
//  1. beginImport creates an empty copy.
//  2. applyPage adds the source's data: first a scan of the whole shard (chunks), and then the current state of what
//     clients have changed meanwhile (changes). The source serves the shard during this step.
//  3. activate begins to serve the copy, after the source has stopped (the hand-off).
//  4. applyVerification records that the copy was read back, so that the source may delete its own.
//
// Two invariants make this safe:
//
//   - Import.Digest is the digest of exactly what the copy holds. So whatever overwrites or deletes a record first subtracts
//     the old one. Step 3 can then compare the two copies without reading them, which keeps the pause short.
//   - Each entry names the position at which it continues the import. A new leader may repeat an entry of the old one, and
//     the repetition is refused because the position has moved on.

// These refusals are part of what released feature levels answer, so their texts are frozen; see "What is frozen".
const (
	// wrongPositionText refuses an entry that does not continue the import at its current position.
	wrongPositionText = "shard %d stands elsewhere"
	// copyDiffersText refuses to delete the source's copy, because the target's stored copy differs from it.
	copyDiffersText = "shard %d is stored otherwise than it was handed off"
)

// beginImport creates an empty copy of the shard. It deletes the copy of any earlier attempt.
func (m *Machine) beginImport(b *statestore.Batch, c *MoveEntry, sh *Shard) *Answer {
	isSameMove := sh.State == ShardImporting && sh.Migration == c.ID
	switch {
	case isSameMove && sh.importState.Attempt == c.Attempt:
		// The entry is a repetition.
		return new(Answer)
	case isSameMove && sh.importState.Attempt > c.Attempt:
		return refuseInvalid("shard %d is at attempt %d", sh.ID, sh.importState.Attempt)
	case isSameMove:
		m.deleteCopy(b, sh)
	case sh.State != ShardAbsent:
		return refuseInvalid("shard %d is %s in migration %d", sh.ID, sh.describe(), sh.Migration)
	case c.ID <= sh.Migration || c.Generation < sh.Generation:
		// The entry is late: its move was cancelled, or a later one has come and gone.
		return refuseInvalid("shard %d has seen migration %d and generation %d", sh.ID, sh.Migration, sh.Generation)
	}
	m.state.lastIncarnation++
	sh.State = ShardImporting
	sh.Migration = c.ID
	sh.Peer = c.Peer
	sh.Incarnation = m.state.lastIncarnation
	sh.Verification = ByPages // The first chunk brings the method that the source has chosen.
	sh.sessions = newSessions(new(tally))
	sh.importState = &Import{Generation: c.Generation, Attempt: c.Attempt}
	m.save(sh)
	m.saveImport(sh)
	return new(Answer)
}

// importMismatch returns an error message if the entry does not belong to the current import, and "" otherwise.
func (sh *Shard) importMismatch(c *MoveEntry) string {
	switch {
	case sh.State != ShardImporting || sh.Migration != c.ID:
		return fmt.Sprintf("shard %d is %s in migration %d", sh.ID, sh.describe(), sh.Migration)
	case sh.importState.Attempt != c.Attempt || sh.importState.Generation != c.Generation:
		return fmt.Sprintf("shard %d is at attempt %d of generation %d", sh.ID, sh.importState.Attempt, sh.importState.Generation)
	}
	return ""
}

// applyPage adds a page to the copy. It refuses a page that does not begin at the position that the import has reached.
func (m *Machine) applyPage(b *statestore.Batch, c *MoveEntry, sh *Shard) (*Answer, error) {
	importState := sh.importState
	position := &importState.ChunkPosition
	if c.Kind == MoveChanges {
		position = &importState.ChangesPosition
	}
	// All chunks come before all changes.
	isInPhase := importState.HasAllChunks == (c.Kind == MoveChanges)
	if importState.Refused || !isInPhase || !bytes.Equal(*position, c.From) {
		return refuseInvalid(wrongPositionText, sh.ID), nil
	}
	if c.Verification == ByDigests && m.state.Level < protocol.Level6 {
		return refuseInvalid("the page of shard %d needs feature level %d", sh.ID, protocol.Level6), nil
	}
	isFirstChunk := c.Kind == MoveChunk && len(c.From) == 0
	if isFirstChunk && c.Verification != sh.Verification {
		sh.Verification = c.Verification
		m.save(sh)
	}
	switch {
	case c.Kind == MoveChanges:
		// Each change reads the record that it replaces.
		prefetchItems(m.replica, sh, c.Items)
	case !isFirstChunk || !c.Done:
		// Chunks arrive in key order, so the store can write them straight to table files. A copy that fits into one
		// chunk is too small for that.
		b.Bulk()
	}
	for i := range c.Items {
		if err := m.importItem(b, sh, &c.Items[i]); err != nil {
			return nil, err
		}
	}
	*position = bytes.Clone(c.To)
	if c.Kind == MoveChunk {
		if isFirstChunk {
			importState.ChangesPosition = bytes.Clone(c.ChangesStart)
		}
		importState.HasAllChunks = c.Done
	}
	m.saveImport(sh)
	return new(Answer), nil
}

var errUnknownItem = fmt.Errorf("%w: unknown kind of item", errMalformed)

// importItem applies one item of a page to the copy.
func (m *Machine) importItem(b *statestore.Batch, sh *Shard, item *MoveItem) error {
	switch item.Kind {
	case kindValue:
		return m.importKeyItem(b, sh, item.Name, item.Stored)
	case kindAnswer:
		return m.importAnswer(b, sh, item.Name, item.Stored)
	case itemSession:
		if len(item.Name) != sessionIDBytes {
			return errMalformed
		}
		return m.dropSession(b, sh, parseSessionID(item.Name))
	case itemSpan:
		s, err := DecodeSpan(item.Stored)
		if err != nil {
			return err
		}
		return m.clearImported(b, sh, s)
	}
	return errUnknownItem
}

// importKeyItem stores a key's record as the source has it. If stored is nil, the source has deleted the key.
func (m *Machine) importKeyItem(b *statestore.Batch, sh *Shard, key, stored []byte) error {
	m.scratch.key = AppendValueKey(m.scratch.key[:0], sh.ID, sh.Incarnation, key)
	storeKey := m.scratch.key
	if sh.importState.HasAllChunks {
		// Only a page of changes can overwrite a key. The initial scan delivers each key once.
		old, ok, err := b.Get(storeKey)
		if err != nil {
			return err
		}
		if ok {
			sh.importState.Digest.Keys.sub(sh.Verification, kindValue, key, old)
		}
	}
	if stored == nil {
		b.Delete(storeKey)
		return nil
	}
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	// Keep up what the group knows about the pages of large values, as a client's write would.
	if r.Type == typeCleanup {
		sh.cleanups.add(string(key))
	}
	sh.paged = pagedKeys{}
	if (r.Type&typeLarge != 0 || keyname.IsHidden(key)) && !sh.HasHadPages {
		sh.HasHadPages = true
		m.save(sh)
	}
	sh.importState.Digest.Keys.add(sh.Verification, kindValue, key, stored)
	b.Set(storeKey, stored)
	m.indexExpiry(b, sh, key, &r)
	return nil
}

// importedAnswersMax limits the answers of one session during an import. Pages are read at different times, so the copy
// can temporarily exceed sessionAnswersMax.
const importedAnswersMax = 3 * sessionAnswersMax

// importAnswer stores the recorded answer to a client's write. Answers move with their shard, so that a write which the
// client retries at the target does not take effect again.
func (m *Machine) importAnswer(b *statestore.Batch, sh *Shard, name, content []byte) error {
	id, seq, ok := splitAnswerName(name)
	lowest, n := binary.Uvarint(content)
	if !ok || n <= 0 || lowest > seq {
		return errMalformed
	}
	s := sh.sessions.open(id)
	if _, known := s.find(seq); known || seq < s.lowest {
		// An answer never changes, and an acknowledged one is no longer needed.
		return nil
	}
	if err := m.acknowledgeImported(b, sh, id, s, lowest); err != nil {
		return err
	}
	if len(s.answers()) >= importedAnswersMax {
		// An intact source cannot have that many answers.
		sh.importState.Unequal = true
		return nil
	}
	location := answerLocation{shard: sh.ID, inc: sh.Incarnation, id: id, slot: s.slots.lowestFree()}
	var e encoder
	// Leave the write count at 0. MoveActivate supplies it.
	e.uint(0)
	e.uint(seq)
	e.b = append(e.b, content...)
	sh.sessions.add(s, keptAnswer{seq: seq, size: len(e.b), slot: location.slot})
	sh.importState.Digest.Answers.add(sh.Verification, kindAnswer, name, content)
	b.Set(location.append(nil), e.b)
	return nil
}

// acknowledgeImported drops answers that the client no longer waits for, and takes them out of the digest.
func (m *Machine) acknowledgeImported(b *statestore.Batch, sh *Shard, id SessionID, s *sessionState, lowest uint64) error {
	for _, acknowledged := range sh.sessions.acknowledge(s, lowest) {
		if err := m.dropAnswer(b, sh, id, acknowledged); err != nil {
			return err
		}
	}
	return nil
}

// dropAnswer deletes a stored answer, and takes it out of the digest.
func (m *Machine) dropAnswer(b *statestore.Batch, sh *Shard, id SessionID, answer keptAnswer) error {
	storeKey := answerLocation{shard: sh.ID, inc: sh.Incarnation, id: id, slot: answer.slot}.append(nil)
	content, err := answerContent(b, storeKey)
	if err != nil {
		return err
	}
	sh.importState.Digest.Answers.sub(sh.Verification, kindAnswer, answerName(id, answer.seq), content)
	b.Delete(storeKey)
	return nil
}

// answerContent reads the part of a stored answer that the digest covers.
func answerContent(b *statestore.Batch, storeKey []byte) ([]byte, error) {
	stored, ok, err := b.Get(storeKey)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, fmt.Errorf("%w: a recorded answer is missing", errMalformed)
	}
	_, content, err := decodeAnswerHead(stored)
	return content, err
}

// dropSession deletes a session that has ended at the source.
func (m *Machine) dropSession(b *statestore.Batch, sh *Shard, id SessionID) error {
	s := sh.sessions.get(id)
	if s == nil {
		return nil
	}
	for _, answer := range s.answers() {
		if err := m.dropAnswer(b, sh, id, answer); err != nil {
			return err
		}
	}
	sh.sessions.remove(id)
	sh.deleteAnswers(b, id, s.slotCount)
	return nil
}

// clearImported clears a span of the copy, as the source did. Unless the span covers all keys, it has to read the records
// to subtract them from the digest.
func (m *Machine) clearImported(b *statestore.Batch, sh *Shard, s Span) error {
	if s.unbounded() {
		sh.importState.Digest.Keys = Sum{}
		b.DeleteRange(spaceOf(kindValue, sh))
		sh.deleteExpiries(b)
		return nil
	}
	v := shardView{view: batchView{b}, shard: sh.ID, inc: sh.Incarnation, belowLevel2: m.state.Level < protocol.Level2}
	for _, keyRange := range v.rangesToClear(s, sh.HasHadPages) {
		it := b.Iter(keyRange.lo, keyRange.hi)
		for ok := it.First(); ok; ok = it.Next() {
			sh.importState.Digest.Keys.sub(sh.Verification, kindValue, it.Key()[spaceBytes:], it.Value())
		}
		if err := it.Close(); err != nil {
			return err
		}
		b.DeleteRange(keyRange.lo, keyRange.hi)
	}
	return nil
}

// activate serves the shard, if the copy has all changes up to the hand-off and the same digest as the source's.
func (m *Machine) activate(b *statestore.Batch, c *MoveEntry, sh *Shard) *Answer {
	importState := sh.importState
	if !importState.HasAllChunks || importState.Refused || !bytes.Equal(importState.ChangesPosition, c.To) {
		return refuseInvalid(wrongPositionText, sh.ID)
	}
	if importState.Digest != c.Digest {
		importState.Unequal = true
		m.saveImport(sh)
		return refuseInvalid("shard %d is not what group %d handed off: %v here, %v there", sh.ID, sh.Peer, importState.Digest, c.Digest)
	}
	if m.isTimeAhead() {
		// The shard's keys would expire too early.
		return refuseTimeAhead()
	}
	importState.writes = c.Writes
	if m.state.Level >= protocol.Level5 {
		importState.HandOffDigest = new(c.Digest)
	}
	m.saveImport(sh)
	for _, decision := range c.Decisions {
		m.storeDecision(b, decision)
	}
	// The shard goes on where the source has stopped: its versions keep rising, and its ended sessions stay ended.
	sh.PauseMicros = c.PauseMicros
	sh.CopiedBytes = c.Digest.Bytes()
	sh.Ended = max(sh.Ended, c.Ended)
	sh.State = ShardOwned
	sh.Generation = c.Generation + 1
	sh.Writes = c.Writes
	sh.Unverified = true
	sh.historyBegin = c.Writes
	m.save(sh)
	if m.state.mayHaveLostMove(c.ID, m.floor) {
		skipLostVersions(m, sh)
	}
	m.beginServing(sh, c.Time)
	return new(Answer)
}

// refuseImport decides that the group will never serve this generation. The source may then
// take the shard back, and after that the import is dropped.
func (m *Machine) refuseImport(b *statestore.Batch, c *MoveEntry, sh *Shard) {
	m.deleteCopy(b, sh)
	sh.importState.Refused = true
	sh.Generation = max(sh.Generation, c.Generation+1)
	m.save(sh)
	m.saveImport(sh)
}

// dropImport deletes an import that the source has ended.
func (m *Machine) dropImport(b *statestore.Batch, sh *Shard) {
	m.deleteCopy(b, sh)
	b.Delete(importKey(sh.ID))
	sh.importState = nil
	sh.State = ShardAbsent
	m.save(sh)
}

// applyVerification applies the entries that finish a move at its target. After MoveVerified the source may delete its
// copy, and MoveDone deletes the last record of the move.
//
// If the copies differ, both are kept. Below level 5 this function enforces that by refusing MoveVerified. From level 5
// on the leader enforces it instead, so that an operator can override the rule.
func (m *Machine) applyVerification(b *statestore.Batch, c *MoveEntry, sh *Shard) *Answer {
	isServed := sh.State == ShardOwned || sh.State == ShardExporting
	if sh.Migration != c.ID || sh.importState == nil || !isServed {
		return refuseInvalid("shard %d is %s in migration %d", sh.ID, sh.describe(), sh.Migration)
	}
	switch c.Kind {
	case MoveCompared:
		sh.importState.ComparePosition = bytes.Clone(c.To)
		m.saveImport(sh)
	case MoveDiffers:
		// A repeated entry must not undo an operator's decision.
		if m.state.Level >= protocol.Level9 && !sh.importState.Unequal {
			setQuarantined(m, sh, true)
		}
		sh.importState.Unequal = true
		m.saveImport(sh)
	case MoveRelease:
		setQuarantined(m, sh, false)
	case MoveVerified:
		if sh.importState.Unequal && m.state.Level < protocol.Level5 {
			return refuseInvalid(copyDiffersText, sh.ID)
		}
		if sh.Verification == ByPages {
			// The tombstones only told the comparison which keys clients have deleted since activate.
			b.DeleteRange(spaceOf(kindTombstone, sh))
		}
		sh.Unverified = false
		sh.Quarantined = false
		sh.importState.Verified = true
		if c.PauseMicros != 0 {
			sh.PauseMicros = c.PauseMicros
		}
		m.save(sh)
		m.saveImport(sh)
	default:
		// The only remaining kind is MoveDone.
		if !sh.importState.Verified {
			return refuseInvalid("shard %d is not verified", sh.ID)
		}
		setQuarantined(m, sh, false)
		sh.importState = nil
		b.Delete(importKey(sh.ID))
	}
	return new(Answer)
}

// saveImport adds the import's record to the current batch.
func (m *Machine) saveImport(sh *Shard) {
	if !sh.importState.dirty {
		sh.importState.dirty = true
		m.tracker.imports = append(m.tracker.imports, sh)
	}
}
