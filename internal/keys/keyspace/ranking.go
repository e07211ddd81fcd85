package keyspace

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
)

// ranking is a sorted set that is stored in pages. The first tree orders the members by score, and the second maps each
// member to its score.
type ranking struct{ *largeValue }

// scoreBytes is the size of an encoded score.
const scoreBytes = 8

// rankKey returns a member's key in the first tree. The score must not be NaN.
func rankKey(score float64, member []byte) []byte {
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, scoreBytes+len(member)), rankBits(score)), member...)
}

// rankBits maps a score to an integer that sorts in the same order.
func rankBits(score float64) uint64 {
	bits := math.Float64bits(score)
	if bits>>63 == 0 {
		return bits | 1<<63
	}
	return ^bits
}

// decodeRankKey decodes a key from rankKey. It also accepts a prefix of such a key, as found in inner nodes. The result
// then sorts at or before the result for the whole key.
func decodeRankKey(key []byte) scoredMember {
	var score [scoreBytes]byte
	key = key[copy(score[:], key):]
	bits := binary.BigEndian.Uint64(score[:])
	if bits>>63 == 1 {
		bits &^= 1 << 63
	} else {
		bits = ^bits
	}
	return scoredMember{math.Float64frombits(bits), key}
}

func (r ranking) score(member []byte) (score float64, exists bool) {
	value, exists := fieldTree{r.second}.get(member)
	return element{value: value}.score(), exists
}

// score decodes the score in an element of the second tree.
func (e element) score() float64 {
	if len(e.value) != scoreBytes {
		return 0
	}
	return math.Float64frombits(binary.BigEndian.Uint64(e.value))
}

func (r ranking) insert(m scoredMember) {
	key := rankKey(m.score, m.member)
	pos, _ := r.first.find(key)
	r.first.insert(pos, element{key: key})
	fieldTree{r.second}.put(m.member, binary.BigEndian.AppendUint64(nil, math.Float64bits(m.score)))
}

// removeFromScoreTree removes a member from the first tree only. The caller must then call insert or
// removeFromMemberTree.
func (r ranking) removeFromScoreTree(m scoredMember) {
	if pos, exists := r.first.find(rankKey(m.score, m.member)); exists {
		r.first.remove(pos)
	}
}

func (r ranking) removeFromMemberTree(member []byte) { fieldTree{r.second}.delete(member) }

// removeSpan removes n members, starting at rank.
func (r ranking) removeSpan(rank, n int) {
	var memberKeys [][]byte
	r.each(rank, false /* backwards */, func(member []byte, _ float64) bool {
		memberKeys = append(memberKeys, fieldKey(member))
		return len(memberKeys) < n
	})
	slices.SortFunc(memberKeys, bytes.Compare)
	r.second.removeAll(memberKeys)
	r.first.removeSpan(rank, n)
}

// seek returns the rank of the first member for which isBefore returns false.
func (r ranking) seek(isBefore func(scoredMember) bool) int {
	return r.first.rank(r.first.seek(func(key []byte) bool { return isBefore(decodeRankKey(key)) }))
}

func (r ranking) at(rank int) scoredMember {
	e, _ := r.first.at(rank).element()
	return decodeRankKey(e.key)
}

func (r ranking) each(rank int, backwards bool, visit func(member []byte, score float64) bool) {
	r.first.each(r.first.at(rank), backwards, func(e element) bool {
		m := decodeRankKey(e.key)
		return visit(m.member, m.score)
	})
}
