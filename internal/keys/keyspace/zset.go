package keyspace

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
)

// ZSet is the value of a sorted set. Members are ordered by score, and then by name. A small set is stored in its key's
// record. A large one moves to B-trees whose nodes are separate records, called pages.
type ZSet struct {
	key *Key
	// large holds the members if they are stored in pages. In that case the fields below are unused.
	large *largeValue
	// leaves holds the members in order, split into non-empty chunks. They exist only in memory, and are not tree nodes.
	leaves [][]scoredMember
	len    int
	// scores maps each member to its score. It is built lazily; see searchesBeforeIndex.
	scores map[string]float64
	// scannedCount counts the members that linear searches have visited.
	scannedCount int
	// bytes is the encoded size of all members with their scores.
	bytes int
}

type scoredMember struct {
	score  float64
	member []byte
}

// leafMembersMax is how many members a leaf may have. It keeps insertions cheap in large sets.
const leafMembersMax = 512

// ZSet returns the key's value as a sorted set, an empty one if the key does not exist. The key must be a
// sorted set or absent.
func (k *Key) ZSet() *ZSet { return open(k, KindZSet, decodeZSet) }

func decodeZSet(k *Key, body []byte) *ZSet {
	if k.pagesID != 0 {
		return &ZSet{key: k, large: decodeLarge(k, body)}
	}
	z := &ZSet{key: k, bytes: len(body)}
	eachScored(body, func(scoredMember) { z.len++ })
	members := make([]scoredMember, 0, z.len)
	eachScored(body, func(m scoredMember) { members = append(members, m) })
	for leaf := range slices.Chunk(members, leafMembersMax) {
		z.leaves = append(z.leaves, leaf)
	}
	return z
}

// eachScored visits the members of a stored set.
func eachScored(body []byte, visit func(scoredMember)) {
	for len(body) >= 8 {
		m := scoredMember{score: math.Float64frombits(binary.BigEndian.Uint64(body))}
		var ok bool
		m.member, body, ok = nextItem(body[8:])
		if !ok {
			return
		}
		visit(m)
	}
}

func (z *ZSet) encode() []byte {
	if z.large != nil {
		return z.large.encode()
	}
	b := make([]byte, 0, z.bytes+8)
	for _, leaf := range z.leaves {
		for _, m := range leaf {
			b = appendItem(binary.BigEndian.AppendUint64(b, math.Float64bits(m.score)), m.member)
		}
	}
	return b
}

func (z *ZSet) isGone() bool { return z.Len() == 0 }

func (z *ZSet) size() int { return z.large.size() }

func (z *ZSet) copyTo(dst *Key) {
	if z.large.copyPages(dst) {
		return
	}
	z.Each(0, false /* backwards */, func(member []byte, score float64) bool {
		dst.ZSet().Put(member, score)
		return !z.key.space.Stopped()
	})
}

func (z *ZSet) ranking() ranking { return ranking{z.large} }

// moveToPagesIfLarge moves the members to pages if they no longer fit in the key's record.
func (z *ZSet) moveToPagesIfLarge() {
	if z.bytes <= inlineBytesMax || !z.key.canHavePages() {
		return
	}
	z.large = newLarge(z.key)
	for _, leaf := range z.leaves {
		for _, m := range leaf {
			z.ranking().insert(m)
		}
	}
	z.leaves = nil
	z.scores = nil
	z.bytes = 0
	z.len = 0
}

func (m scoredMember) compare(other scoredMember) int {
	return cmp.Or(cmp.Compare(m.score, other.score), bytes.Compare(m.member, other.member))
}

// Len is the number of members.
func (z *ZSet) Len() int {
	if z.large != nil {
		return z.large.first.count
	}
	return z.len
}

// Score returns the score of a member.
func (z *ZSet) Score(member []byte) (score float64, exists bool) {
	if z.large != nil {
		return z.ranking().score(member)
	}
	if z.scores == nil && z.scannedCount > searchesBeforeIndex*z.len {
		z.buildIndex()
	}
	if z.scores != nil {
		score, exists = z.scores[string(member)]
		return score, exists
	}
	z.scannedCount += z.len
	for _, leaf := range z.leaves {
		for _, m := range leaf {
			if string(m.member) == string(member) {
				return m.score, true
			}
		}
	}
	return 0, false
}

func (z *ZSet) buildIndex() {
	z.scores = make(map[string]float64, z.len)
	for _, leaf := range z.leaves {
		for _, m := range leaf {
			z.scores[string(m.member)] = m.score
		}
	}
}

// Put sets the score of a member, and reports whether the member is new. It retains member. The score must not be NaN.
func (z *ZSet) Put(member []byte, score float64) (isNew bool) {
	oldScore, exists := z.Score(member)
	if exists && oldScore == score {
		return false
	}
	if score == 0 {
		// Normalize -0 to 0.
		score = 0
	}
	z.key.touch()
	if exists {
		z.drop(scoredMember{oldScore, member})
	}
	z.insert(scoredMember{score, member})
	if z.scores != nil {
		z.scores[string(member)] = score
	}
	return !exists
}

// Remove removes a member. It reports whether there was one.
func (z *ZSet) Remove(member []byte) bool {
	score, exists := z.Score(member)
	if !exists {
		return false
	}
	z.key.touch()
	z.drop(scoredMember{score, member})
	delete(z.scores, string(member))
	if z.large != nil {
		z.ranking().removeFromMemberTree(member)
	}
	return true
}

// RemoveSpan removes n members, starting at rank. They must exist.
func (z *ZSet) RemoveSpan(rank, n int) {
	switch {
	case n <= 0:
	case n == z.Len():
		z.key.prepareClear()
		*z = ZSet{key: z.key}
	case z.large != nil:
		z.ranking().removeSpan(rank, n)
	default:
		for range n {
			member, _ := z.At(rank)
			z.Remove(member)
		}
	}
}

func (z *ZSet) insert(m scoredMember) {
	if z.large != nil {
		z.ranking().insert(m)
		return
	}
	defer z.moveToPagesIfLarge()
	z.len++
	z.bytes += 8 + itemBytes(m.member)
	leafIndex, i := z.find(m)
	if leafIndex == len(z.leaves) {
		if leafIndex == 0 {
			z.leaves = [][]scoredMember{{m}}
			return
		}
		leafIndex--
		i = len(z.leaves[leafIndex])
	}
	leaf := slices.Insert(z.leaves[leafIndex], i, m)
	z.leaves[leafIndex] = leaf
	if half := len(leaf) / 2; len(leaf) > leafMembersMax {
		z.leaves[leafIndex] = leaf[:half:half]
		z.leaves = slices.Insert(z.leaves, leafIndex+1, slices.Clone(leaf[half:]))
	}
}

// drop removes a member, which must exist, from the order by score. The caller must then update the lookup by name.
func (z *ZSet) drop(m scoredMember) {
	if z.large != nil {
		z.ranking().removeFromScoreTree(m)
		return
	}
	z.len--
	z.bytes -= 8 + itemBytes(m.member)
	leafIndex, i := z.find(m)
	z.leaves[leafIndex] = slices.Delete(z.leaves[leafIndex], i, i+1)
	if len(z.leaves[leafIndex]) == 0 {
		z.leaves = slices.Delete(z.leaves, leafIndex, leafIndex+1)
	}
}

// find returns the leaf and the index where m is or would be inserted.
func (z *ZSet) find(m scoredMember) (leafIndex, i int) {
	return z.seek(func(other scoredMember) bool { return other.compare(m) < 0 })
}

func (z *ZSet) seek(isBefore func(scoredMember) bool) (leafIndex, i int) {
	leafIndex = sort.Search(len(z.leaves), func(j int) bool { return !isBefore(z.leaves[j][len(z.leaves[j])-1]) })
	if leafIndex < len(z.leaves) {
		i = sort.Search(len(z.leaves[leafIndex]), func(i int) bool { return !isBefore(z.leaves[leafIndex][i]) })
	}
	return leafIndex, i
}

// rank returns the rank of member i of a leaf.
func (z *ZSet) rank(leafIndex, i int) int {
	for _, l := range z.leaves[:leafIndex] {
		i += len(l)
	}
	return i
}

// locate returns the leaf and the index of a rank, which must exist.
func (z *ZSet) locate(rank int) (leafIndex, i int) {
	for rank >= len(z.leaves[leafIndex]) {
		rank -= len(z.leaves[leafIndex])
		leafIndex++
	}
	return leafIndex, rank
}

// Rank returns the zero-based rank of a member in ascending order.
func (z *ZSet) Rank(member []byte) (rank int, exists bool) {
	score, exists := z.Score(member)
	if !exists {
		return 0, false
	}
	return z.Seek(func(other []byte, s float64) bool {
		return scoredMember{s, other}.compare(scoredMember{score, member}) < 0
	}), true
}

// At returns the member at a rank, which must exist.
func (z *ZSet) At(rank int) (member []byte, score float64) {
	if z.large != nil {
		m := z.ranking().at(rank)
		return m.member, m.score
	}
	leaf, i := z.locate(rank)
	return z.leaves[leaf][i].member, z.leaves[leaf][i].score
}

// Seek returns the rank of the first member for which isBefore returns false, or Len() if there is none. It is a binary
// search, so isBefore must also return false for all later members.
func (z *ZSet) Seek(isBefore func(member []byte, score float64) bool) (rank int) {
	isScoredBefore := func(m scoredMember) bool { return isBefore(m.member, m.score) }
	if z.large != nil {
		return z.ranking().seek(isScoredBefore)
	}
	return z.rank(z.seek(isScoredBefore))
}

// Each visits the members in either direction, starting at rank, until visit returns false. visit must not change the
// set.
func (z *ZSet) Each(rank int, backwards bool, visit func(member []byte, score float64) bool) {
	if rank < 0 || rank >= z.Len() {
		return
	}
	if z.large != nil {
		z.ranking().each(rank, backwards, visit)
		return
	}
	step := 1
	if backwards {
		step = -1
	}
	for leafIndex, i := z.locate(rank); visit(z.leaves[leafIndex][i].member, z.leaves[leafIndex][i].score); {
		i += step
		if i >= 0 && i < len(z.leaves[leafIndex]) {
			continue
		}
		leafIndex += step
		if leafIndex < 0 || leafIndex == len(z.leaves) {
			return
		}
		i = 0
		if backwards {
			i = len(z.leaves[leafIndex]) - 1
		}
	}
}

// Scan is like Hash.Scan.
func (z *ZSet) Scan(cursor uint64, count int, visit func(member []byte, score float64)) (next uint64) {
	if z.large != nil {
		return fieldTree{z.large.second}.scan(cursor, count, func(e element) { visit(e.name(), e.score()) })
	}
	return scan(slices.Concat(z.leaves...), func(m scoredMember) []byte { return m.member }, cursor, count, func(m scoredMember) { visit(m.member, m.score) })
}

// Sample is like Hash.Sample.
func (z *ZSet) Sample(rng *rand.Rand, n int, visit func(member []byte, score float64)) {
	if z.large != nil {
		z.large.first.sample(rng, n, func(e element) {
			m := decodeRankKey(e.key)
			visit(m.member, m.score)
		})
		return
	}
	members := slices.Concat(z.leaves...)
	sample(rng, n, len(members), func(i int) { visit(members[i].member, members[i].score) })
}
