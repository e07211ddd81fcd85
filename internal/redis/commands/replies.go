package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// replies collects the elements of a reply whose length depends on the data, or on a count.
type replies struct {
	reply.Builder
	space *keyspace.Space
	bytes int // encoded
}

func (c *Call) replies() *replies { return &replies{space: c.Space} }

// add adds elements. It returns false if the command should stop, because its results do not count.
func (l *replies) add(elems ...reply.Reply) bool {
	for i := range elems {
		if l.bytes += elems[i].EncodedBytes(); l.bytes > limits.ProgramResultBytesMax {
			l.space.Work(math.MaxInt32) // no answer has room for it
		}
		if !l.space.MayBuild(2 * elems[i].Bytes()) { // a list that grows is copied
			return false
		}
		l.Add(elems[i])
	}
	return true
}

// lacks reports whether there are fewer elements than a count asks for. One that is not positive asks for all.
func (l *replies) lacks(count int64) bool { return count <= 0 || int64(l.Len()) < count }

func (l *replies) array() reply.Reply { return l.Reply(reply.KindArray) }

// answerEach replies one element for each argument.
func (c *Call) answerEach(args [][]byte, about func(arg []byte) reply.Reply) {
	list := c.replies()
	for i := 0; i < len(args) && list.add(about(args[i])); i++ {
	}
	c.answer(list.array())
}
