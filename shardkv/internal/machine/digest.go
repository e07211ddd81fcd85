package machine

import (
	"crypto/sha256"
	"encoding/binary"
	"math/bits"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ShardDigest says whether two copies of a shard are equal. It is the sum modulo 2^128 of a
// strong hash of each key, with value, version and expiry, and of each recorded answer.
//
// The order of additions does not matter, so the digest can be updated with each write. It does not depend on group,
// replica or incarnation.
type ShardDigest struct {
	// High and Low are the two halves of the sum.
	High, Low uint64
	// Keys and Answers count the hashed items.
	Keys, Answers uint64
	// Writes is the shard's write count.
	Writes uint64
}

// Digest reads a shard's copy and computes its digest. Replicas that have applied the same
// entries have the same digest. A shard that the group does not know has the zero digest.
func Digest(r *statestore.Replica, shard shardmap.ShardID) (ShardDigest, error) {
	view, err := r.View()
	if err != nil {
		return ShardDigest{}, err
	}
	defer view.Close()
	b, ok, err := view.Get(shardKey(shard))
	if err != nil || !ok {
		return ShardDigest{}, err
	}
	record, err := decodeShardRecord(b)
	if err != nil {
		return ShardDigest{}, err
	}
	d := ShardDigest{Writes: record.Writes}
	space := appendSpace(nil, kindValue, shard, record.Incarnation)
	it := view.NewIter(space, successor(space))
	for ok := it.First(); ok; ok = it.Next() {
		d.add(kindValue, it.Key()[spaceBytes:], it.Value())
	}
	if err := it.Close(); err != nil {
		return ShardDigest{}, err
	}
	writes, err := eachUnacknowledged(view, shard, record.Incarnation, func(id SessionID, head answerHead, content []byte) {
		// The slot is left out, because it may differ between copies.
		d.add(kindAnswer, answerName(id, head.seq), content)
	})
	d.Writes = max(d.Writes, writes)
	return d, err
}

// eachUnacknowledged visits the answers that clients still wait for. It also returns the highest write count in any
// stored answer.
func eachUnacknowledged(view *statestore.View, shard shardmap.ShardID, inc Incarnation, visit func(id SessionID, head answerHead, content []byte)) (writes uint64, err error) {
	lo := appendSpace(nil, kindAnswer, shard, inc)
	hi := successor(lo)
	lowest := make(map[SessionID]uint64)
	err = eachAnswer(view, lo, hi, func(p answerLocation, head answerHead, _ []byte, _ int) {
		writes = max(writes, head.writes)
		lowest[p.id] = max(lowest[p.id], head.lowest)
	})
	if err != nil {
		return 0, err
	}
	return writes, eachAnswer(view, lo, hi, func(p answerLocation, head answerHead, content []byte, _ int) {
		if head.seq >= lowest[p.id] {
			visit(p.id, head, content)
		}
	})
}

// add adds a key with its record, or an answer with its content. Keys are named without the
// prefix of the copy, answers by answerName.
func (d *ShardDigest) add(kind byte, name, stored []byte) {
	high, low := digestOf(kind, name, stored)
	var carry uint64
	d.Low, carry = bits.Add64(d.Low, low, 0)
	d.High, _ = bits.Add64(d.High, high, carry)
	if kind == kindValue {
		d.Keys++
	} else {
		d.Answers++
	}
}

// digestOf is the first half of a SHA-256 over kind, length of the name, name and stored bytes.
func digestOf(kind byte, name []byte, stored ...[]byte) (high, low uint64) {
	hash := sha256.New()
	var head [9]byte
	head[0] = kind
	binary.BigEndian.PutUint64(head[1:], uint64(len(name)))
	hash.Write(head[:])
	hash.Write(name)
	for _, part := range stored {
		hash.Write(part)
	}
	var sum [sha256.Size]byte
	hash.Sum(sum[:0])
	return binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint64(sum[8:])
}
