package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// lcsCellsMax limits the product of the lengths of two strings that LCS compares, as Redis does. It bounds the
// time, about half a second.
const lcsCellsMax = 128 << 20

func runLCS(c *Call) {
	if !c.key(1).Is(keyspace.String) || !c.key(2).Is(keyspace.String) {
		c.fail("ERR The specified keys must contain string values")
	}
	a, b, o := c.key(1).Bytes(), c.key(2).Bytes(), c.lcsOptions()
	switch {
	case c.failed():
		return
	case o.length && o.indexes:
		c.fail("ERR If you want both the length and indexes, please just use IDX.")
		return
	case (len(a)+1)*(len(b)+1) > lcsCellsMax:
		c.fail("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
		return
	}
	c.Space.Work(len(a) * len(b) / 8)
	if !c.Space.MayBuild(4 * len(b)) {
		c.answerInt(0)
		return
	}
	table := newLCSTable(a, b)
	switch {
	case o.indexes:
		c.answer(table.indexes(o))
	case o.length:
		c.answerInt(table.length)
	default:
		c.answer(reply.Bulk(table.common()))
	}
}

type lcsOptions struct {
	length, indexes bool
	lengths         bool  // WITHMATCHLEN
	lengthMin       int64 // MINMATCHLEN
}

func (c *Call) lcsOptions() (o lcsOptions) {
	for i := 3; i < len(c.args); i++ {
		switch {
		case c.is(i, "idx"):
			o.indexes = true
		case c.is(i, "len"):
			o.length = true
		case c.is(i, "withmatchlen"):
			o.lengths = true
		case c.is(i, "minmatchlen") && i+1 < len(c.args):
			i++
			o.lengthMin = c.int(i)
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

// lcsTable has the longest common subsequence of two strings.
type lcsTable struct {
	a, b   []byte
	length int
	up     []uint64 // a bit for each i and j: without a[i], more is in common than without b[j]
}

func newLCSTable(a, b []byte) *lcsTable {
	t := &lcsTable{a: a, b: b, up: make([]uint64, len(a)*len(b)/64+1)}
	lengths := make([]int32, len(b)+1) // of what a[:i] and each b[:j] have in common
	cell := 0
	for i := range a {
		diagonal, left := int32(0), int32(0)
		for j := range b {
			above := lengths[j+1]
			switch {
			case a[i] == b[j]:
				left = diagonal + 1
			case above > left:
				left = above
				t.up[cell/64] |= 1 << (cell % 64)
			}
			lengths[j+1], diagonal = left, above
			cell++
		}
	}
	t.length = int(lengths[len(b)])
	return t
}

// each visits the matches, the last one first: n bytes from a[i] and b[j] on are the same.
func (t *lcsTable) each(visit func(i, j, n int)) {
	for i, j := len(t.a), len(t.b); i > 0 && j > 0; {
		n := 0
		for i > 0 && j > 0 && t.a[i-1] == t.b[j-1] {
			i, j, n = i-1, j-1, n+1
		}
		if n > 0 {
			visit(i, j, n)
			continue
		}
		if cell := (i-1)*len(t.b) + j - 1; t.up[cell/64]>>(cell%64)&1 == 1 {
			i--
		} else {
			j--
		}
	}
}

// common is the subsequence.
func (t *lcsTable) common() []byte {
	text, end := make([]byte, t.length), t.length
	t.each(func(i, _, n int) {
		end -= n
		copy(text[end:], t.a[i:i+n])
	})
	return text
}

// indexes says where the matches are.
func (t *lcsTable) indexes(o lcsOptions) reply.Reply {
	number := func(n int) reply.Reply { return reply.Int(int64(n)) }
	var matches []reply.Reply
	t.each(func(i, j, n int) {
		if int64(n) < o.lengthMin {
			return
		}
		match := reply.Array(reply.Array(number(i), number(i+n-1)), reply.Array(number(j), number(j+n-1)))
		if o.lengths {
			match.Elems = append(match.Elems, number(n))
		}
		matches = append(matches, match)
	})
	return reply.Map(reply.Text("matches"), reply.Array(matches...), reply.Text("len"), number(t.length))
}
