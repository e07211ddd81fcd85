package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// listMoveFamily returns the list commands that move elements, pop from one of several lists, or block.
func listMoveFamily() family {
	return family{
		"lmpop":      runLMPop(1 /* countIndex */),
		"blmpop":     blocking(runLMPop(2 /* countIndex */)),
		"lmove":      runLMove,
		"rpoplpush":  runRPopLPush,
		"blpop":      blocking(runBPop(head)),
		"brpop":      blocking(runBPop(tail)),
		"blmove":     blocking(runLMove),
		"brpoplpush": blocking(runRPopLPush),
	}
}

// moveElement moves an element between the lists of arguments 1 and 2, which may be the same.
func (c *Call) moveElement(from, to listEnd) {
	source := c.list(1)
	// Redis does not check the destination's type if the source is empty.
	if source.Len() == 0 {
		c.answer(reply.Null())
		return
	}
	if target := c.list(2); !c.failed() {
		item := popOne(source, from)
		push(target, to, item)
		c.answer(reply.Bulk(item))
	}
}

func runRPopLPush(c *Call) { c.moveElement(tail, head) }

func runLMove(c *Call) {
	from, ok := parseEnd(c.arg(3))
	to, ok2 := parseEnd(c.arg(4))
	if !ok || !ok2 {
		c.fail(errSyntax)
		return
	}
	c.moveElement(from, to)
}

func parseEnd(arg []byte) (e listEnd, ok bool) {
	e = listEnd(syntax.IsWord(arg, "right"))
	return e, e == tail || syntax.IsWord(arg, "left")
}

// runBPop implements BLPOP and BRPOP.
func runBPop(from listEnd) func(*Call) {
	return func(c *Call) {
		keys, _, _ := c.entry.Blocks(c.args)
		c.answer(reply.NullArray())
		if l, key, ok := firstNonEmpty(c, keys, (*Call).list); ok {
			c.answer(reply.Bulks([][]byte{key, popOne(l, from)}))
		}
	}
}

// runLMPop implements LMPOP and BLMPOP. The argument at countIndex is the number of keys.
func runLMPop(countIndex int) func(*Call) {
	return func(c *Call) {
		p, fault := syntax.ParseMultiPop(c.args, countIndex, "left", "right")
		if fault != "" {
			c.fail(fault)
			return
		}
		c.answer(reply.NullArray())
		if l, key, ok := firstNonEmpty(c, p.Keys, (*Call).list); ok {
			c.answer(reply.Array(reply.Bulk(key), reply.Bulks(pop(l, listEnd(p.FromEnd), p.Count))))
		}
	}
}
