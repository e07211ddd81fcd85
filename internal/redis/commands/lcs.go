package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// lcsCellsMax limits the product of the lengths of the two strings, as in Redis. It bounds the running time of LCS to
// about half a second.
const lcsCellsMax = 128 << 20

func runLCS(c *Call) {
	if !c.key(1).Is(keyspace.KindString) || !c.key(2).Is(keyspace.KindString) {
		c.fail("ERR The specified keys must contain string values")
	}
	a := c.key(1).Bytes()
	b := c.key(2).Bytes()
	o := c.lcsOptions()
	switch {
	case c.failed():
		return
	case o.wantLength && o.wantIndexes:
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
	case o.wantIndexes:
		c.answer(table.indexes(o))
	case o.wantLength:
		c.answerInt(table.length)
	default:
		c.answer(reply.Bulk(table.subsequence()))
	}
}

type lcsOptions struct {
	wantLength, wantIndexes bool
	// withMatchLen is set by WITHMATCHLEN.
	withMatchLen bool
	// minMatchLen is the argument of MINMATCHLEN.
	minMatchLen int64
}

func (c *Call) lcsOptions() (o lcsOptions) {
	for i := 3; i < len(c.args); i++ {
		switch {
		case c.argIs(i, "idx"):
			o.wantIndexes = true
		case c.argIs(i, "len"):
			o.wantLength = true
		case c.argIs(i, "withmatchlen"):
			o.withMatchLen = true
		case c.argIs(i, "minmatchlen") && i+1 < len(c.args):
			i++
			o.minMatchLen = c.intArg(i)
		default:
			c.fail(errSyntax)
		}
	}
	return o
}

// lcsTable is the backtracking table for the longest common subsequence of two strings.
type lcsTable struct {
	a, b   []byte
	length int
	// dropsFromA has one bit for each pair (i, j). It is set if dropping a[i] leaves a longer subsequence than dropping
	// b[j].
	dropsFromA []uint64
}

func newLCSTable(a, b []byte) *lcsTable {
	t := &lcsTable{a: a, b: b, dropsFromA: make([]uint64, len(a)*len(b)/64+1)}
	// lengths[j] is the length of the longest common subsequence of a[:i] and b[:j].
	lengths := make([]int32, len(b)+1)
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
				t.dropsFromA[cell/64] |= 1 << (cell % 64)
			}
			lengths[j+1] = left
			diagonal = above
			cell++
		}
	}
	t.length = int(lengths[len(b)])
	return t
}

// each visits the matches from last to first. For each match, a[i:i+n] equals b[j:j+n].
func (t *lcsTable) each(visit func(i, j, n int)) {
	for i, j := len(t.a), len(t.b); i > 0 && j > 0; {
		n := 0
		for i > 0 && j > 0 && t.a[i-1] == t.b[j-1] {
			i--
			j--
			n++
		}
		if n > 0 {
			visit(i, j, n)
			continue
		}
		if cell := (i-1)*len(t.b) + j - 1; t.dropsFromA[cell/64]>>(cell%64)&1 == 1 {
			i--
		} else {
			j--
		}
	}
}

// subsequence returns the longest common subsequence.
func (t *lcsTable) subsequence() []byte {
	text := make([]byte, t.length)
	end := t.length
	t.each(func(i, _, n int) {
		end -= n
		copy(text[end:], t.a[i:i+n])
	})
	return text
}

// indexes returns the reply for the option IDX, which lists the ranges of the matches.
func (t *lcsTable) indexes(o lcsOptions) reply.Reply {
	number := func(n int) reply.Reply { return reply.Int(int64(n)) }
	var matches []reply.Reply
	t.each(func(i, j, n int) {
		if int64(n) < o.minMatchLen {
			return
		}
		match := reply.Array(reply.Array(number(i), number(i+n-1)), reply.Array(number(j), number(j+n-1)))
		if o.withMatchLen {
			match.Elems = append(match.Elems, number(n))
		}
		matches = append(matches, match)
	})
	return reply.Map(reply.Text("matches"), reply.Array(matches...), reply.Text("len"), number(t.length))
}
