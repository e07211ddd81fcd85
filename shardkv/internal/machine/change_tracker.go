package machine

import (
	"bytes"
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// changeTracker records the changes of shards that are moving between groups. A group's stored data of a shard is its copy,
// and a digest is a checksum of that copy.
//
// At the source it logs the name of each changed item (a "touch"), so that the target can fetch the item again. An item is
// a key, an answer that is kept for retries, a client session, or a deleted range of keys (a span). The source also tracks
// how the digest has changed since the DigestScan began to compute it. The target updates its digest until the move is
// verified, and writes tombstones for deleted keys if the move needs them.
type changeTracker struct {
	// index is the index of the entry that is being applied.
	index raft.Index
	// ordinal counts the touches of that entry.
	ordinal uint32
	// imports lists the unverified imports whose records must be saved with the current batch.
	imports []*Shard
}

func (t *changeTracker) beginEntry(index raft.Index) {
	t.index = index
	t.ordinal = 0
}

// isTracked reports whether changes of the shard must be recorded.
func (sh *Shard) isTracked() bool { return sh.State == ShardExporting || sh.Unverified }

// needsTombstones reports whether deleted keys must be recorded, so that a comparison of pages does not take them for lost.
func (r *ShardRecord) needsTombstones() bool { return r.Unverified && r.Verification == ByPages }

// runningDigest returns the digest to update with each change of the shard, or nil if there is none.
func (sh *Shard) runningDigest() *CopyDigest {
	switch {
	case sh.Unverified:
		return &sh.importState.Digest
	case sh.export != nil && sh.export.scan != nil:
		return &sh.export.delta
	}
	return nil
}

// touch records that something in an exported shard has changed.
func (t *changeTracker) touch(b *statestore.Batch, sh *Shard, kind byte, name []byte) {
	if sh.State != ShardExporting {
		return
	}
	sh.export.noteChange()
	t.ordinal++
	b.SetJoined(append(appendSpace(nil, kindTouch, sh.ID, sh.Incarnation), TouchPosition(t.index, t.ordinal)...), []byte{kind}, name)
}

// TouchPosition encodes the position of a touch. Positions sort in log order.
func TouchPosition(index raft.Index, ordinal uint32) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, positionBytes), uint64(index))
	return binary.BigEndian.AppendUint32(b, ordinal)
}

const positionBytes = 8 + 4

// markImportDirty notes that the record of an unverified import must be saved with the current batch, because its
// digest has changed.
func (t *changeTracker) markImportDirty(sh *Shard) {
	if sh.Unverified && !sh.importState.dirty {
		sh.importState.dirty = true
		t.imports = append(t.imports, sh)
	}
}

// noteKey records that a key is about to change. storeKey is its key in the store. The slices in record form the new
// record when concatenated. record is nil if the key is being deleted.
func (t *changeTracker) noteKey(b *statestore.Batch, sh *Shard, storeKey, key []byte, record ...[]byte) error {
	if d := sh.runningDigest(); d != nil {
		old, ok, err := b.Get(storeKey)
		if err != nil {
			return err
		}
		if ok {
			d.Keys.sub(sh.Verification, kindValue, key, old)
		}
		if record != nil {
			d.Keys.add(sh.Verification, kindValue, key, record...)
		}
	}
	t.touch(b, sh, kindValue, key)
	if sh.export != nil {
		sh.export.writtenBytes += int64(bytesOf(nil, record))
	}
	if sh.needsTombstones() && record == nil {
		b.Set(append(appendSpace(nil, kindTombstone, sh.ID, sh.Incarnation), key...), nil)
	}
	t.markImportDirty(sh)
	return nil
}

// noteAnswer records that an answer was stored.
func (t *changeTracker) noteAnswer(b *statestore.Batch, sh *Shard, id SessionID, seq uint64, stored []byte) error {
	_, content, err := decodeAnswerHead(stored)
	if err != nil {
		return err
	}
	name := answerName(id, seq)
	if d := sh.runningDigest(); d != nil {
		d.Answers.add(sh.Verification, kindAnswer, name, content)
	}
	t.touch(b, sh, kindAnswer, name)
	t.markImportDirty(sh)
	return nil
}

// noteDropped removes acknowledged answers from the digest. It must be called before their slots are overwritten.
func (t *changeTracker) noteDropped(b *statestore.Batch, sh *Shard, id SessionID, answers []keptAnswer) error {
	d := sh.runningDigest()
	if d == nil {
		// The scan of the export has not taken its view yet.
		sh.export.noteChange()
		return nil
	}
	for _, k := range answers {
		content, err := answerContent(b, answerLocation{shard: sh.ID, inc: sh.Incarnation, id: id, slot: k.slot}.append(nil))
		if err != nil {
			return err
		}
		d.Answers.sub(sh.Verification, kindAnswer, answerName(id, k.seq), content)
	}
	t.markImportDirty(sh)
	return nil
}

// clearedKeysMax limits how many cleared keys a move records for one request; see move_clear.go. A clear of all keys
// needs no such records.
const clearedKeysMax = 10_000

// noteCleared records that a span is about to be cleared. The slice ranges lists the span's ranges in the store.
func (t *changeTracker) noteCleared(b *statestore.Batch, sh *Shard, s Span, ranges []storedRange) error {
	var e encoder
	s.encode(&e)
	t.touch(b, sh, itemSpan, e.b)
	t.markImportDirty(sh)
	d := sh.runningDigest()
	if s.unbounded() {
		if d != nil {
			d.Keys = Sum{}
		}
		if sh.export != nil {
			sh.export.cleared = sh.export.scan != nil
		}
		if sh.Unverified {
			sh.importState.cleared = true
		}
		return nil
	}
	for _, keyRange := range ranges {
		if d == nil {
			break
		}
		if err := t.noteClearedKeys(b, sh, d, keyRange); err != nil {
			return err
		}
	}
	return nil
}

func (t *changeTracker) noteClearedKeys(b *statestore.Batch, sh *Shard, d *CopyDigest, keyRange storedRange) error {
	var deletedKeys [][]byte
	it := b.Iter(keyRange.lo, keyRange.hi)
	for ok := it.First(); ok; ok = it.Next() {
		d.Keys.sub(sh.Verification, kindValue, it.Key()[spaceBytes:], it.Value())
		if sh.needsTombstones() {
			deletedKeys = append(deletedKeys, bytes.Clone(it.Key()[spaceBytes:]))
		}
	}
	err := it.Close()
	for _, key := range deletedKeys {
		b.Set(append(appendSpace(nil, kindTombstone, sh.ID, sh.Incarnation), key...), nil)
	}
	return err
}
