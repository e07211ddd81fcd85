package commands

import (
	"math/big"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func hashFamily() family {
	return family{
		"hset":         runHSet,
		"hmset":        runHSet,
		"hsetnx":       runHSetNX,
		"hget":         runHGet,
		"hmget":        runHMGet,
		"hgetall":      runHGetAll,
		"hkeys":        runHKeys,
		"hvals":        runHVals,
		"hdel":         runHDel,
		"hexists":      runHExists,
		"hlen":         runHLen,
		"hstrlen":      runHStrLen,
		"hincrby":      runHIncrBy,
		"hincrbyfloat": runHIncrByFloat,
		"hrandfield":   runHRandField,
		"hscan":        runHScan,
	}
}

func runHSet(c *Call) {
	if len(c.args)%2 != 0 {
		c.failArity()
		return
	}
	h := c.hash(1)
	added := 0
	for i := 2; i < len(c.args) && !c.Space.Stopped(); i += 2 {
		if h.Put(c.arg(i), c.arg(i+1)) {
			added++
		}
	}
	c.answerInt(added)
	if c.entry.Name == "hmset" {
		c.answer(reply.OK())
	}
}

func runHSetNX(c *Call) {
	h := c.hash(1)
	_, exists := h.Get(c.arg(2))
	if !exists {
		h.Put(c.arg(2), c.arg(3))
	}
	c.answerBool(!exists)
}

func runHGet(c *Call) {
	c.answer(reply.Null())
	if value, exists := c.hash(1).Get(c.arg(2)); exists {
		c.answer(reply.Bulk(value))
	}
}

func runHMGet(c *Call) { c.answerValues(c.hash(1), c.args[2:], func([]byte) {}) }

func runHGetAll(c *Call) {
	h := c.hash(1)
	if c.mustRunAlone(h.Len()) {
		return
	}
	list := make([][]byte, 0, initialCap(2*h.Len()))
	h.Each(func(name, value []byte) bool {
		list = append(list, name, value)
		return true
	})
	c.answer(reply.BulkMap(list))
}

func runHKeys(c *Call) {
	h := c.hash(1)
	if c.mustRunAlone(h.Len()) {
		return
	}
	names := make([][]byte, 0, initialCap(h.Len()))
	h.Each(func(name, _ []byte) bool {
		names = append(names, name)
		return true
	})
	c.answer(reply.Bulks(names))
}

func runHVals(c *Call) {
	h := c.hash(1)
	if c.mustRunAlone(h.Len()) {
		return
	}
	values := make([][]byte, 0, initialCap(h.Len()))
	h.Each(func(_, value []byte) bool {
		values = append(values, value)
		return true
	})
	c.answer(reply.Bulks(values))
}

func runHDel(c *Call) { c.answerInt(c.countTrue(c.hash(1).Delete)) }

func runHExists(c *Call) {
	_, exists := c.hash(1).Get(c.arg(2))
	c.answerBool(exists)
}

func runHLen(c *Call) { c.answerInt(c.hash(1).Len()) }

func runHStrLen(c *Call) {
	value, _ := c.hash(1).Get(c.arg(2))
	c.answerInt(len(value))
}

func runHIncrBy(c *Call) {
	delta := c.intArg(3)
	h := c.hash(1)
	n := int64(0)
	if value, exists := h.Get(c.arg(2)); exists {
		n = c.parseInt(value, "ERR hash value is not an integer")
	}
	n = c.sum(n, delta)
	if !c.failed() {
		h.Update(c.arg(2), strconv.AppendInt(nil, n, 10))
		c.answer(reply.Int(n))
	}
}

func runHIncrByFloat(c *Call) {
	delta := c.toLongDouble(c.arg(3), errNotFloat)
	if delta.IsInf() {
		c.fail("ERR value is NaN or Infinity")
	}
	h := c.hash(1)
	n := new(big.Float)
	if value, exists := h.Get(c.arg(2)); exists {
		n = c.toLongDouble(value, "ERR hash value is not a float")
	}
	sum := c.sumLongDoubles(n, delta)
	if !c.failed() {
		h.Update(c.arg(2), sum)
		c.answer(reply.Bulk(sum))
	}
}

func runHRandField(c *Call) {
	if len(c.args) == 2 {
		c.answer(reply.Null())
		c.hash(1).Sample(c.Random, 1, func(name, _ []byte) { c.answer(reply.Bulk(name)) })
		return
	}
	n, withValues := c.randomCount("withvalues")
	h := c.hash(1)
	elements := c.newReplyList()
	add := func(name, value []byte) {
		elements.add(reply.Bulk(name))
		if withValues {
			elements.add(reply.Bulk(value))
		}
	}
	if n >= 0 {
		h.Sample(c.Random, n, add)
	}
	c.drawWithRepeats(n, h.Len(), func() (bytes int) {
		h.Sample(c.Random, 1, func(name, value []byte) {
			add(name, value)
			bytes = len(name) + len(value)
		})
		return bytes
	})
	c.answer(elements.array())
	if withValues {
		c.answer(elements.Reply(reply.KindPairs))
	}
}

func runHScan(c *Call) {
	c.scan(keyspace.KindHash, func(k *keyspace.Key, cursor uint64, count int, add func(name []byte, values ...[]byte)) uint64 {
		return k.Hash().Scan(cursor, count, func(name, value []byte) { add(name, value) })
	})
}
