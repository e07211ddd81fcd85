package commands

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// listMoveRows are the commands that take elements from lists for queues, and those that wait for elements.
func listMoveRows() []*Command {
	row := family("list").row
	lmpop := row("lmpop", -4, "write movablekeys", noKeys, "7.0.0", "Remove and return elements of the first list that has any", runLMPop(1))
	lmpop.FindKeys = countedKeys(1)
	blmpop := row("blmpop", -5, "write blocking movablekeys", noKeys, "7.0.0", "Like LMPOP, but wait for elements", runLMPop(2))
	blmpop.FindKeys = countedKeys(2)

	return []*Command{
		row("lmove", 5, "write denyoom", twoKeys, "6.2.0", "Move an element from one list to another", runLMove),
		row("rpoplpush", 3, "write denyoom", twoKeys, "1.2.0", "Move the last element of a list to the head of another", runRPopLPush),
		lmpop,
		blocking(row("blpop", -3, "write noscript blocking", keysAndTimeout, "2.0.0", "Like LPOP on the first list that has elements, but wait for them", runBPop(head)), keysThenTimeout),
		blocking(row("brpop", -3, "write noscript blocking", keysAndTimeout, "2.0.0", "Like RPOP on the first list that has elements, but wait for them", runBPop(tail)), keysThenTimeout),
		blocking(row("blmove", 6, "write denyoom noscript blocking", twoKeys, "6.2.0", "Like LMOVE, but wait for an element", runLMove), blmoveBlocks),
		blocking(row("brpoplpush", 4, "write denyoom noscript blocking", twoKeys, "2.2.0", "Like RPOPLPUSH, but wait for an element", runRPopLPush), brpoplpushBlocks),
		blocking(blmpop, waitingMultiPop("left", "right")),
	}
}

// move moves an element between the lists of arguments 1 and 2, which may be the same.
func (c *Call) move(from, to end) {
	source := c.list(1)
	if source.Len() == 0 { // Redis does not look at the other list
		c.answer(reply.Null())
		return
	}
	if target := c.list(2); !c.failed() {
		item := popOne(source, from)
		push(target, to, item)
		c.answer(reply.Bulk(item))
	}
}

func runRPopLPush(c *Call) { c.move(tail, head) }

func runLMove(c *Call) {
	from, ok := parseEnd(c.arg(3))
	to, ok2 := parseEnd(c.arg(4))
	if !ok || !ok2 {
		c.fail(errSyntax)
		return
	}
	c.move(from, to)
}

func parseEnd(arg []byte) (e end, ok bool) {
	e = end(isWord(arg, "right"))
	return e, e == tail || isWord(arg, "left")
}

// runBPop is BLPOP or BRPOP.
func runBPop(from end) func(*Call) {
	return func(c *Call) {
		keys, _, _ := keysThenTimeout(c.args)
		c.answer(reply.NullArray())
		if l, key, any := firstFilled(c, keys, (*Call).list); any {
			c.answer(reply.Bulks([][]byte{key, popOne(l, from)}))
		}
	}
}

// runLMPop is LMPOP. The number of keys is argument i.
func runLMPop(i int) func(*Call) {
	return func(c *Call) {
		p, fault := parseMultiPop(c.args, i, "left", "right")
		if fault != "" {
			c.fail(fault)
			return
		}
		c.answer(reply.NullArray())
		if l, key, any := firstFilled(c, p.keys, (*Call).list); any {
			c.answer(reply.Array(reply.Bulk(key), reply.Bulks(pop(l, end(p.last), p.count))))
		}
	}
}

func blmoveBlocks(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	for _, arg := range args[3:5] {
		if _, ok := parseEnd(arg); !ok {
			return nil, 0, errSyntax
		}
	}
	timeout, fault = secondsTimeout(args[5])
	return []int{1}, timeout, fault
}

func brpoplpushBlocks(args [][]byte) (keys []int, timeout time.Duration, fault string) {
	timeout, fault = secondsTimeout(args[3])
	return []int{1}, timeout, fault
}
