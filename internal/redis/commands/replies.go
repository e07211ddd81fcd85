package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// replyList collects the elements of a reply whose length depends on the data, or on a count.
type replyList struct {
	reply.Builder
	space *keyspace.Space
	// bytes is the encoded size of the elements.
	bytes int
}

func (c *Call) newReplyList() *replyList { return &replyList{space: c.Space} }

// add adds elements. It returns false if the command should stop because its results are invalid.
func (l *replyList) add(elems ...reply.Reply) bool {
	for i := range elems {
		l.bytes += elems[i].EncodedBytes()
		if l.bytes > limits.ProgramResultBytesMax {
			// The reply cannot fit in a response, so stop the program by exceeding its work limit.
			l.space.Work(math.MaxInt32)
		}
		// Charge twice the size, because a growing slice is copied.
		if !l.space.MayBuild(2 * elems[i].Bytes()) {
			return false
		}
		l.Add(elems[i])
	}
	return true
}

// wantsMore reports whether there are fewer than count elements. A count of 0 or less means unlimited.
func (l *replyList) wantsMore(count int64) bool { return count <= 0 || int64(l.Len()) < count }

func (l *replyList) array() reply.Reply { return l.Reply(reply.KindArray) }

// answerEach replies with an array that has one element for each argument.
func (c *Call) answerEach(args [][]byte, replyFor func(arg []byte) reply.Reply) {
	list := c.newReplyList()
	for i := 0; i < len(args) && list.add(replyFor(args[i])); i++ {
	}
	c.answer(list.array())
}
