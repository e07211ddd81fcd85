package machine

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FirstDifference compares a page of the copy that the source has handed off with the target's copy in view. It returns
// the quoted name of the first item that differs, or "" if none does. It ignores items that the target has changed since
// it began to serve the copy (MoveActivate).
func FirstDifference(view *statestore.View, status *ImportStatus, items []MoveItem) (differingName string, err error) {
	state, err := ReadGroup(view)
	if err != nil {
		return "", err
	}
	c := comparison{copyReader: newCopyReader(view, status.Shard, status.Record.Incarnation), status: status, time: state.Time}
	defer func() { err = errors.Join(err, c.close()) }()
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
			return fmt.Sprintf("%q", items[i].Name), err
		}
	}
	return "", nil
}

// comparison compares items that were handed off with the stored copy.
type comparison struct {
	*copyReader
	status *ImportStatus
	// time is the group's time.
	time int64
}

// keyMatches reports whether the stored key equals the item, or was written or deleted after Activate.
func (c *comparison) keyMatches(item *MoveItem) (bool, error) {
	stored, exists, err := c.view.Get(valueKey(c.shard, c.inc, item.Name))
	switch {
	case err != nil:
		return false, err
	case exists && bytes.Equal(stored, item.Stored):
		return true, nil
	case exists:
		r, err := decodeRecord(stored)
		return r.Version > c.status.Import.writes, err
	case c.status.Import.cleared:
		return true, nil
	}
	_, deleted, err := c.view.Get(append(appendSpace(nil, kindTombstone, c.shard, c.inc), item.Name...))
	return deleted, err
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

// DigestCopy computes the digest of a copy. It stops early if the function canceled returns true.
func DigestCopy(view *statestore.View, shard shardmap.ShardID, inc Incarnation, canceled func() bool) (CopyDigest, error) {
	var d CopyDigest
	lo := appendSpace(nil, kindValue, shard, inc)
	it := view.NewIter(lo, successor(lo))
	for ok := it.First(); ok && !canceled(); ok = it.Next() {
		d.Keys.add(kindValue, it.Key()[spaceBytes:], it.Value())
	}
	if err := it.Close(); err != nil || canceled() {
		return d, err
	}
	_, err := eachUnacknowledged(view, shard, inc, func(id SessionID, head answerHead, content []byte) {
		d.Answers.add(kindAnswer, answerName(id, head.seq), content)
	})
	return d, err
}

// MovedRanges returns the stored ranges on which the digest of a copy depends. For a copy that is not verified yet, they
// include its tombstones and its import record, which the verification reads.
func MovedRanges(shard shardmap.ShardID, record *ShardRecord) (ranges []statestore.KeyRange) {
	space := func(kind byte) []byte { return appendSpace(nil, kind, shard, record.Incarnation) }
	prefixes := [][]byte{space(kindValue), space(kindAnswer)}
	if record.Unverified {
		prefixes = append(prefixes, space(kindTombstone), importKey(shard))
	}
	for _, prefix := range prefixes {
		ranges = append(ranges, statestore.KeyRange{Lo: prefix, Hi: successor(prefix)})
	}
	return ranges
}
