package commands

import (
	"bytes"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func listFamily() family {
	return family{
		"lpush":   runPush(head, false /* onlyIfExists */),
		"rpush":   runPush(tail, false /* onlyIfExists */),
		"lpushx":  runPush(head, true /* onlyIfExists */),
		"rpushx":  runPush(tail, true /* onlyIfExists */),
		"lpop":    runPop(head),
		"rpop":    runPop(tail),
		"llen":    runLLen,
		"lrange":  runLRange,
		"lindex":  runLIndex,
		"lset":    runLSet,
		"linsert": runLInsert,
		"lrem":    runLRem,
		"ltrim":   runLTrim,
		"lpos":    runLPos,
	}
}

// listEnd is one of the two ends of a list.
type listEnd bool

const (
	head listEnd = false
	tail listEnd = true
)

func push(l *keyspace.List, to listEnd, item []byte) {
	if to == head {
		l.Insert(0, item)
	} else {
		l.Insert(l.Len(), item)
	}
}

// pop removes up to n elements from one end of the list, and returns them in the order of removal.
func pop(l *keyspace.List, from listEnd, n int) [][]byte {
	n = min(n, l.Len())
	if n == 0 {
		return [][]byte{}
	}
	items := make([][]byte, 0, initialCap(n))
	removeFrom, start := 0, 0
	if from == tail {
		removeFrom = l.Len() - n
		start = l.Len() - 1
	}
	l.Each(start, from == tail, func(_ int, item []byte) bool {
		items = append(items, item)
		return len(items) < n
	})
	l.Remove(removeFrom, n)
	return items
}

// popOne removes and returns an element of a non-empty list.
func popOne(l *keyspace.List, from listEnd) []byte {
	i := 0
	if from == tail {
		i = l.Len() - 1
	}
	item := l.At(i)
	l.Remove(i, 1)
	return item
}

func runPush(to listEnd, onlyIfExists bool) func(*Call) {
	return func(c *Call) {
		l := c.list(1)
		if !onlyIfExists || l.Len() > 0 {
			for i := 2; i < len(c.args) && !c.Space.Stopped(); i++ {
				push(l, to, c.arg(i))
			}
		}
		c.answerInt(l.Len())
	}
}

func runPop(from listEnd) func(*Call) {
	return func(c *Call) {
		n, hasCount := c.popCount()
		l := c.list(1)
		switch {
		case l.Len() == 0 && hasCount:
			c.answer(reply.NullArray())
		case l.Len() == 0:
			c.answer(reply.Null())
		case hasCount:
			c.answer(reply.Bulks(pop(l, from, n)))
		default:
			c.answer(reply.Bulk(popOne(l, from)))
		}
	}
}

// popCount parses the optional count of LPOP and RPOP.
func (c *Call) popCount() (n int, hasCount bool) {
	switch len(c.args) {
	case 2:
		return 1, false
	case 3:
		return int(min(c.nonNegativeArg(2, errNotPositive), math.MaxInt)), true
	}
	c.failArity()
	return 0, true
}

func runLLen(c *Call) { c.answerInt(c.list(1).Len()) }

func runLRange(c *Call) {
	indexes := c.indexRangeArg(2)
	l := c.list(1)
	from, to := indexes.resolve(l.Len())
	if c.mustRunAlone(to - from) {
		return
	}
	items := make([][]byte, 0, initialCap(to-from))
	if from < to {
		l.Each(from, false /* backwards */, func(i int, item []byte) bool {
			items = append(items, item)
			return i+1 < to
		})
	}
	c.answer(reply.Bulks(items))
}

// listIndex parses argument 2 as an index into l. A negative index counts from the end. It returns -1 if the index is
// out of range.
func (c *Call) listIndex(l *keyspace.List) int {
	index := c.intArg(2)
	if index < 0 {
		index += int64(l.Len())
	}
	if c.failed() || index < 0 || index >= int64(l.Len()) {
		return -1
	}
	return int(index)
}

func runLIndex(c *Call) {
	l := c.list(1)
	c.answer(reply.Null())
	// Redis does not validate the index if the key is absent.
	if l.Len() == 0 {
		return
	}
	if i := c.listIndex(l); i >= 0 {
		c.answer(reply.Bulk(l.At(i)))
	}
}

func runLSet(c *Call) {
	l := c.list(1)
	if l.Len() == 0 {
		c.fail(errNoSuchKey)
		return
	}
	switch i := c.listIndex(l); {
	case i < 0:
		c.fail("ERR index out of range")
	default:
		l.Put(i, c.arg(3))
		c.answer(reply.OK())
	}
}

func runLInsert(c *Call) {
	isAfter := c.argIs(2, "after")
	if !isAfter && !c.argIs(2, "before") {
		c.fail(errSyntax)
		return
	}
	l := c.list(1)
	index := -1
	l.Each(0, false /* backwards */, func(i int, item []byte) bool {
		if bytes.Equal(item, c.arg(3)) {
			index = i
		}
		return index < 0
	})
	switch {
	case l.Len() == 0:
		c.answerInt(0)
		return
	case index < 0:
		c.answerInt(-1)
		return
	case isAfter:
		index++
	}
	l.Insert(index, c.arg(4))
	c.answerInt(l.Len())
}

func runLRem(c *Call) {
	count := c.intArg(2)
	limit := uint64(count)
	switch {
	case count == 0:
		limit = math.MaxUint64
	case count < 0:
		limit = -limit
	}
	c.answerInt(c.list(1).RemoveEqual(c.arg(3), int(min(limit, math.MaxInt)), count < 0))
}

func runLTrim(c *Call) {
	indexes := c.indexRangeArg(2)
	l := c.list(1)
	from, to := indexes.resolve(l.Len())
	l.Remove(to, l.Len()-to)
	l.Remove(0, from)
	c.answer(reply.OK())
}
