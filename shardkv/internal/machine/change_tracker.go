package machine

import (
	"bytes"
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// changeTracker records changes of shards that take part in a move.
//
// At the source it records a "touch" for each changed item, so that the target can copy the item again. It also tracks
// how the copy's digest has changed since the DigestScan began. At the target it maintains the copy's digest and writes
// tombstones for deleted keys, until the move is verified.
type changeTracker struct {
	// index is the index of the entry that is being applied.
	index raft.Index
	// ordinal counts the touches of that entry.
	ordinal uint32
	imports []*Shard
}

func (t *changeTracker) beginEntry(index raft.Index) {
	t.index = index
	t.ordinal = 0
}

// tracked reports whether changes of the shard must be recorded.
func (sh *Shard) tracked() bool { return sh.State == ShardExporting || sh.Unverified }

// runningDigest returns the digest to update with each change of the shard, or nil if there is none.
func (sh *Shard) runningDigest() *CopyDigest {
	switch {
	case sh.Unverified:
		return &sh.imported.Digest
	case sh.export != nil && sh.export.base != nil:
		return &sh.export.since
	}
	return nil
}

// touch records that something in an exported shard has changed.
func (t *changeTracker) touch(b *statestore.Batch, sh *Shard, kind byte, name []byte) {
	if sh.State != ShardExporting {
		return
	}
	t.ordinal++
	b.SetJoined(append(appendSpace(nil, kindTouch, sh.ID, sh.Incarnation), TouchPosition(t.index, t.ordinal)...), []byte{kind}, name)
}

// TouchPosition encodes the position of a touch. Positions sort in log order.
func TouchPosition(index raft.Index, ordinal uint32) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, positionBytes), uint64(index))
	return binary.BigEndian.AppendUint32(b, ordinal)
}

const positionBytes = 8 + 4

// markImportDirty adds the record of an unverified import to the current batch, because its digest has changed.
func (t *changeTracker) markImportDirty(sh *Shard) {
	if sh.Unverified && !sh.imported.dirty {
		sh.imported.dirty = true
		t.imports = append(t.imports, sh)
	}
}

// key records that a key is about to change. at is its key in the store. The slices in record form the new record when
// concatenated. record is nil if the key is being deleted.
func (t *changeTracker) key(b *statestore.Batch, sh *Shard, at, key []byte, record ...[]byte) error {
	if d := sh.runningDigest(); d != nil {
		old, ok, err := b.Get(at)
		if err != nil {
			return err
		}
		if ok {
			d.Keys.sub(kindValue, key, old)
		}
		if record != nil {
			d.Keys.add(kindValue, key, record...)
		}
	}
	t.touch(b, sh, kindValue, key)
	if sh.Unverified && record == nil {
		b.Set(append(appendSpace(nil, kindTombstone, sh.ID, sh.Incarnation), key...), nil)
	}
	t.markImportDirty(sh)
	return nil
}

// answer records that an answer was stored.
func (t *changeTracker) answer(b *statestore.Batch, sh *Shard, id SessionID, seq uint64, stored []byte) error {
	_, content, err := decodeAnswerHead(stored)
	if err != nil {
		return err
	}
	name := answerName(id, seq)
	if d := sh.runningDigest(); d != nil {
		d.Answers.add(kindAnswer, name, content)
	}
	t.touch(b, sh, kindAnswer, name)
	t.markImportDirty(sh)
	return nil
}

// dropped removes acknowledged answers from the digest. It must be called before their slots are overwritten.
func (t *changeTracker) dropped(b *statestore.Batch, sh *Shard, id SessionID, answers []keptAnswer) error {
	d := sh.runningDigest()
	if d == nil {
		return nil
	}
	for _, k := range answers {
		content, err := answerContent(b, answerLocation{shard: sh.ID, inc: sh.Incarnation, id: id, slot: k.slot}.append(nil))
		if err != nil {
			return err
		}
		d.Answers.sub(kindAnswer, answerName(id, k.seq), content)
	}
	t.markImportDirty(sh)
	return nil
}

// clearsMax limits how many keys one request may clear while their shard moves, unless it
// clears all keys.
const clearsMax = 10_000

// cleared records that a span is about to be cleared. stored lists the span's ranges in the store.
func (t *changeTracker) cleared(b *statestore.Batch, sh *Shard, s Span, stored []storedRange) error {
	var e encoder
	s.encode(&e)
	t.touch(b, sh, itemSpan, e.b)
	t.markImportDirty(sh)
	d := sh.runningDigest()
	if s.whole() {
		if d != nil {
			d.Keys = Sum{}
		}
		if sh.export != nil {
			sh.export.cleared = sh.export.base != nil
		}
		if sh.Unverified {
			sh.imported.cleared = true
		}
		return nil
	}
	for _, keys := range stored {
		if d == nil {
			break
		}
		if err := t.clearedKeys(b, sh, d, keys); err != nil {
			return err
		}
	}
	return nil
}

func (t *changeTracker) clearedKeys(b *statestore.Batch, sh *Shard, d *CopyDigest, keys storedRange) error {
	var gone [][]byte
	it := b.Iter(keys.lo, keys.hi)
	for ok := it.First(); ok; ok = it.Next() {
		d.Keys.sub(kindValue, it.Key()[spaceBytes:], it.Value())
		if sh.Unverified {
			gone = append(gone, bytes.Clone(it.Key()[spaceBytes:]))
		}
	}
	err := it.Close()
	for _, key := range gone {
		b.Set(append(appendSpace(nil, kindTombstone, sh.ID, sh.Incarnation), key...), nil)
	}
	return err
}
