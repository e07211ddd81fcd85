package commands

import (
	"bytes"
	"sort"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// zmembers are members with their scores, for a reply or for another sorted set.
type zmembers struct {
	names  [][]byte
	scores []float64
}

func (m *zmembers) add(name []byte, score float64) {
	m.names = append(m.names, name)
	m.scores = append(m.scores, score)
}

func (c *Call) answerMembers(m *zmembers, withScores bool) {
	if withScores {
		c.answer(c.flatReplies(m).Reply(reply.KindPairs))
	} else {
		c.answer(reply.Bulks(m.names))
	}
}

// flatReplies returns a list of the given leading elements, followed by alternating names and scores.
func (c *Call) flatReplies(m *zmembers, leading ...reply.Reply) *replyList {
	list := c.newReplyList()
	list.add(leading...)
	for i := 0; i < len(m.names) && list.add(reply.Bulk(m.names[i]), reply.Double(m.scores[i])); i++ {
	}
	return list
}

// nestedReply returns an array of [name, score] pairs, which stays nested even in RESP 2.
func (c *Call) nestedReply(m *zmembers) reply.Reply {
	pairs := c.newReplyList()
	for i := 0; i < len(m.names) && pairs.add(reply.Array(reply.Bulk(m.names[i]), reply.Double(m.scores[i]))); i++ {
	}
	return pairs.array()
}

// store replaces the key that argument i names with a sorted set of the members, and replies with their number. The
// members must be distinct.
func (c *Call) store(i int, m *zmembers) {
	c.key(i).Delete()
	z := c.key(i).ZSet()
	z.Fill(m.names, m.scores)
	c.answerInt(z.Len())
}

// sort puts the members in the order of a sorted set.
func (m *zmembers) sort() { sort.Sort((*byScoreAndName)(m)) }

type byScoreAndName zmembers

func (m *byScoreAndName) Len() int { return len(m.names) }
func (m *byScoreAndName) Less(i, j int) bool {
	if m.scores[i] != m.scores[j] {
		return m.scores[i] < m.scores[j]
	}
	return bytes.Compare(m.names[i], m.names[j]) < 0
}
func (m *byScoreAndName) Swap(i, j int) {
	m.names[i], m.names[j] = m.names[j], m.names[i]
	m.scores[i], m.scores[j] = m.scores[j], m.scores[i]
}
