package keyspace

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
)

// ranking is a sorted set in pages: one tree has the members in the order of their scores, the other one finds
// the score of a member.
type ranking struct{ *large }

// scoreBytes is the size of a score, which stands before the member.
const scoreBytes = 8

// rankKey is a member's key in the order of scores, which are numbers.
func rankKey(score float64, member []byte) []byte {
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, scoreBytes+len(member)), rankBits(score)), member...)
}

// rankBits are in the same order as the scores.
func rankBits(score float64) uint64 {
	bits := math.Float64bits(score)
	if bits>>63 == 0 {
		return bits | 1<<63
	}
	return ^bits
}

// scoredOf reads what rankKey returned, or the beginning of that. Then the result is not after the member.
func scoredOf(key []byte) scored {
	var score [scoreBytes]byte
	key = key[copy(score[:], key):]
	bits := binary.BigEndian.Uint64(score[:])
	if bits>>63 == 1 {
		bits &^= 1 << 63
	} else {
		bits = ^bits
	}
	return scored{math.Float64frombits(bits), key}
}

func (r ranking) score(member []byte) (score float64, there bool) {
	value, there := fields{r.second}.get(member)
	return element{value: value}.score(), there
}

// score is the score of a member, if the element is from the tree of members.
func (e element) score() float64 {
	if len(e.value) != scoreBytes {
		return 0
	}
	return math.Float64frombits(binary.BigEndian.Uint64(e.value))
}

func (r ranking) insert(m scored) {
	key := rankKey(m.score, m.member)
	at, _ := r.first.find(key)
	r.first.insert(at, element{key: key})
	fields{r.second}.put(m.member, binary.BigEndian.AppendUint64(nil, math.Float64bits(m.score)))
}

// drop takes a member out of the order. Then it must be inserted again, or forgotten.
func (r ranking) drop(m scored) {
	if at, there := r.first.find(rankKey(m.score, m.member)); there {
		r.first.remove(at)
	}
}

func (r ranking) forget(member []byte) { fields{r.second}.delete(member) }

// removeSpan removes n members from a rank on.
func (r ranking) removeSpan(rank, n int) {
	var names [][]byte
	r.each(rank, false, func(member []byte, _ float64) bool {
		names = append(names, fieldKey(member))
		return len(names) < n
	})
	slices.SortFunc(names, bytes.Compare)
	r.second.removeAll(names)
	r.first.removeSpan(rank, n)
}

// seek is the rank of the first member that is not before a place.
func (r ranking) seek(before func(scored) bool) int {
	return r.first.rank(r.first.seek(func(key []byte) bool { return before(scoredOf(key)) }))
}

func (r ranking) at(rank int) scored {
	e, _ := r.first.at(rank).element()
	return scoredOf(e.key)
}

func (r ranking) each(rank int, backwards bool, visit func(member []byte, score float64) bool) {
	r.first.each(r.first.at(rank), backwards, func(e element) bool {
		m := scoredOf(e.key)
		return visit(m.member, m.score)
	})
}
