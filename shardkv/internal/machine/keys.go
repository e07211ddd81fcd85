package machine

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The kinds of stored records, and the sizes of the fields in their keys. The package comment describes each record.
const (
	kindGroup     = 'g'
	kindLoss      = 'h'
	kindShard     = 's'
	kindValue     = 'k'
	kindExpiry    = 'e'
	kindLease     = 'f'
	kindAnswer    = 'a'
	kindImport    = 'i'
	kindTouch     = 'u'
	kindTombstone = 'd'
	kindIntent    = 't'
	kindDecision  = 'q'
	kindLock      = 'l'
	kindPiece     = 'p'
	kindWatermark = 'w'
	kindBytes     = 1
	shardBytes    = 4
	incBytes      = 8
	// spaceBytes is the length of the prefix that appendSpace writes.
	spaceBytes     = kindBytes + shardBytes + incBytes
	timeBytes      = 8
	sessionIDBytes = 16
	slotBytes      = 2
)

// Incarnation numbers the copies of shards that a group has had. A late entry for one copy
// cannot touch another.
type Incarnation uint64

// groupKey is the key of the group's own record.
func groupKey() []byte { return []byte{kindGroup} }

func shardKey(shard shardmap.ShardID) []byte { return appendShardKey(nil, shard) }

func appendShardKey(buf []byte, shard shardmap.ShardID) []byte {
	return binary.BigEndian.AppendUint32(append(buf, kindShard), uint32(shard))
}

func importKey(shard shardmap.ShardID) []byte {
	return binary.BigEndian.AppendUint32([]byte{kindImport}, uint32(shard))
}

// appendSpace appends the prefix that all records of one kind have in a copy of a shard.
func appendSpace(buf []byte, kind byte, shard shardmap.ShardID, inc Incarnation) []byte {
	buf = append(buf, kind)
	buf = binary.BigEndian.AppendUint32(buf, uint32(shard))
	return binary.BigEndian.AppendUint64(buf, uint64(inc))
}

func valueKey(shard shardmap.ShardID, inc Incarnation, key []byte) []byte {
	return AppendValueKey(make([]byte, 0, spaceBytes+len(key)), shard, inc, key)
}

// AppendValueKey appends the store key for a key in a shard's copy.
func AppendValueKey(buf []byte, shard shardmap.ShardID, inc Incarnation, key []byte) []byte {
	return append(appendSpace(buf, kindValue, shard, inc), key...)
}

// answerLocation is where an answer is stored.
type answerLocation struct {
	shard shardmap.ShardID
	inc   Incarnation
	id    SessionID
	slot  slot
}

func (p answerLocation) append(buf []byte) []byte {
	buf = p.id.append(appendSpace(buf, kindAnswer, p.shard, p.inc))
	return binary.BigEndian.AppendUint16(buf, uint16(p.slot))
}

// splitAnswerKey reads what answerLocation.append wrote.
func splitAnswerKey(b []byte) (p answerLocation, ok bool) {
	if len(b) != spaceBytes+sessionIDBytes+slotBytes {
		return answerLocation{}, false
	}
	p.shard = shardmap.ShardID(binary.BigEndian.Uint32(b[kindBytes:]))
	p.inc = Incarnation(binary.BigEndian.Uint64(b[kindBytes+shardBytes:]))
	p.id.Client = binary.BigEndian.Uint64(b[spaceBytes:])
	p.id.Birth = int64(binary.BigEndian.Uint64(b[spaceBytes+8:]))
	p.slot = slot(binary.BigEndian.Uint16(b[spaceBytes+sessionIDBytes:]))
	return p, true
}

// sessionSpan is the range of all answers of one session.
func sessionSpan(shard shardmap.ShardID, inc Incarnation, id SessionID) (lo, hi []byte) {
	lo = id.append(appendSpace(make([]byte, 0, spaceBytes+sessionIDBytes), kindAnswer, shard, inc))
	return lo, successor(lo)
}

// splitExpiryKey reads what expiryIndex.storeKey wrote. The key shares memory with b.
func splitExpiryKey(b []byte) (expires int64, key []byte, ok bool) {
	if len(b) <= spaceBytes+timeBytes {
		return 0, nil, false
	}
	return int64(binary.BigEndian.Uint64(b[spaceBytes:])), b[spaceBytes+timeBytes:], true
}

// successor is the first key after all keys with the prefix, nil if there is none.
func successor(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := len(end) - 1; i >= 0; i-- {
		end[i]++
		if end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// CoversKeysOf reports whether the stored range [lo, hi) overlaps the range in which the keys of a shard are stored. A
// nil bound means no bound.
func CoversKeysOf(shard shardmap.ShardID, lo, hi []byte) bool {
	prefix := binary.BigEndian.AppendUint32([]byte{kindValue}, uint32(shard))
	return bytes.Compare(lo, successor(prefix)) < 0 && (hi == nil || bytes.Compare(prefix, hi) < 0)
}

// CoversOnlyKeys reports whether the stored range [lo, hi) can contain nothing but the keys of clients.
func CoversOnlyKeys(lo, hi []byte) bool {
	return bytes.Compare(lo, []byte{kindValue}) >= 0 && hi != nil && bytes.Compare(hi, []byte{kindValue + 1}) <= 0
}

// HasUnreadableKeys reports whether a replica is known to have unreadable records among the keys of a shard.
func HasUnreadableKeys(replica *statestore.Replica, shard shardmap.ShardID) bool {
	return slices.ContainsFunc(replica.Unreadable(), func(r statestore.KeyRange) bool { return CoversKeysOf(shard, r.Lo, r.Hi) })
}
