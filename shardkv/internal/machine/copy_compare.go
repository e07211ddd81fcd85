package machine

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Difference is the result of checking a moved shard: the target group compares what it has stored (its copy) with what the
// source group had when it stopped serving the shard (the hand-off). The zero value means that they are equal.
type Difference struct {
	// What is the quoted name of an item, or a description.
	What string
	// MayBeDeleted is true if a key is missing, and no tombstones say whether a client has deleted it.
	MayBeDeleted bool
}

// FirstDifference compares one batch of the source's items (a page) with the target's copy in view. The page lies between
// the positions from and to, and to is nil for the last page. Items that the target has changed since it began to serve the
// shard (MoveActivate) are ignored. A missing key that a client may have deleted is reported only if nothing else differs.
// An unreadable record is an error, not a difference.
func FirstDifference(view *statestore.View, status *ImportStatus, items []MoveItem, from, to []byte) (Difference, error) {
	state, err := ReadGroup(view)
	if err != nil {
		return Difference{}, err
	}
	c := comparison{copyReader: newCopyReader(view, status.Shard, status.Record.Incarnation), status: status, time: state.Time}
	name, err := c.firstChanged(items)
	if name == nil && err == nil && status.Record.Verification == ByDigests {
		name, err = c.firstSurplus(items, from, to)
	}
	switch err = errors.Join(err, c.close()); {
	case err != nil:
		return Difference{}, err
	case name != nil:
		return Difference{What: fmt.Sprintf("%q", name)}, nil
	case c.firstMissing != nil:
		return Difference{What: fmt.Sprintf("%q", c.firstMissing), MayBeDeleted: true}, nil
	}
	return Difference{}, nil
}

// comparison compares items that were handed off with the stored copy.
type comparison struct {
	*copyReader
	status *ImportStatus
	// time is the group's time.
	time int64
	// firstMissing is the first key that is either lost or deleted, or nil.
	firstMissing []byte
}

// firstChanged returns the name of the first item that is stored differently, or nil.
func (c *comparison) firstChanged(items []MoveItem) (name []byte, err error) {
	for i := range items {
		var same bool
		switch item := &items[i]; item.Kind {
		case kindValue:
			same, err = c.keyMatches(item)
		case kindAnswer:
			same, err = c.answerMatches(item)
		default:
			err = errMalformed
		}
		if err != nil || !same {
			return items[i].Name, err
		}
	}
	return nil, nil
}

// firstSurplus returns the first stored key in the range of a page that was neither handed off nor written since, or nil.
// The range ends with the page's last key, or with all keys if no key follows it at the source.
func (c *comparison) firstSurplus(items []MoveItem, from, to []byte) (name []byte, err error) {
	if len(from) > 0 && from[0] != kindValue {
		return nil, nil
	}
	isHandedOff := make(map[string]bool, len(items))
	for i := range items {
		if item := &items[i]; item.Kind == kindValue {
			isHandedOff[string(item.Name)] = true
		}
	}
	lo, hi := keyRangeAfter(c.shard, c.inc, from)
	if len(to) > 0 && to[0] == kindValue {
		hi, _ = keyRangeAfter(c.shard, c.inc, to)
	}
	it := c.view.NewIter(lo, hi)
	for ok := it.First(); ok && name == nil; ok = it.Next() {
		if key := it.Key()[spaceBytes:]; !isHandedOff[string(key)] && !c.isWrittenSinceActivate(it.Value()) {
			name = bytes.Clone(key)
		}
	}
	return name, it.Close()
}

// keyMatches reports whether the stored key equals the item, was written after Activate, or may have been deleted since.
func (c *comparison) keyMatches(item *MoveItem) (bool, error) {
	stored, exists, err := c.view.Get(valueKey(c.shard, c.inc, item.Name))
	switch {
	case err != nil:
		return false, err
	case exists && bytes.Equal(stored, item.Stored):
		return true, nil
	case exists:
		return c.isWrittenSinceActivate(stored), nil
	case c.status.Import.cleared:
		return true, nil
	case c.status.Record.Verification == ByDigests:
		if c.firstMissing == nil {
			c.firstMissing = item.Name
		}
		return true, nil
	}
	_, deleted, err := c.view.Get(append(appendSpace(nil, kindTombstone, c.shard, c.inc), item.Name...))
	return deleted, err
}

func (c *comparison) isWrittenSinceActivate(stored []byte) bool {
	r, err := decodeRecord(stored)
	return err == nil && r.Version > c.status.Import.writes
}

// answerMatches reports whether the stored answer equals the item, was acknowledged, or belongs to a session that has
// ended.
func (c *comparison) answerMatches(item *MoveItem) (bool, error) {
	id, seq, ok := splitAnswerName(item.Name)
	if !ok {
		return false, errMalformed
	}
	index, err := c.index(id)
	if err != nil || seq < index.lowest || id.endsAt() <= c.time {
		return err == nil, err
	}
	content, err := c.content(id, seq)
	endedEarly := content == nil && id.Birth < c.status.Record.Ended
	return endedEarly || bytes.Equal(content, item.Stored), err
}

// DigestCopy computes the digest of the copy that a shard's record describes. It calls the function onRead with the size
// of each key's record, and stops if that returns an error.
func DigestCopy(view *statestore.View, shard shardmap.ShardID, record *ShardRecord, onRead func(bytes int) error) (d CopyDigest, err error) {
	it := view.NewIter(keyRangeAfter(shard, record.Incarnation, nil))
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		key, stored := it.Key()[spaceBytes:], it.Value()
		d.Keys.add(record.Verification, kindValue, key, stored)
		err = onRead(len(key) + len(stored))
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return d, err
	}
	_, err = eachUnacknowledged(view, shard, record.Incarnation, func(id SessionID, head answerHead, content []byte) {
		d.Answers.add(record.Verification, kindAnswer, answerName(id, head.seq), content)
	})
	return d, err
}

// MovedRanges returns the stored ranges on which the digest of a copy depends. For a copy that is not verified yet, they
// include what the verification reads: its import record, and its tombstones if it has any.
func MovedRanges(shard shardmap.ShardID, record *ShardRecord) (ranges []statestore.KeyRange) {
	space := func(kind byte) []byte { return appendSpace(nil, kind, shard, record.Incarnation) }
	prefixes := [][]byte{space(kindValue), space(kindAnswer)}
	if record.needsTombstones() {
		prefixes = append(prefixes, space(kindTombstone))
	}
	if record.Unverified {
		prefixes = append(prefixes, importKey(shard))
	}
	for _, prefix := range prefixes {
		ranges = append(ranges, statestore.KeyRange{Lo: prefix, Hi: successor(prefix)})
	}
	return ranges
}
