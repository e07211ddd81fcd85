package commands

import (
	"math"
	"math/big"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func runIncr(c *Call) { c.increment(1) }
func runDecr(c *Call) { c.increment(-1) }

func runIncrBy(c *Call) { c.increment(c.intArg(2)) }

func runDecrBy(c *Call) {
	delta := c.intArg(2)
	if delta == math.MinInt64 {
		c.fail("ERR decrement would overflow")
	}
	c.increment(-delta)
}

func (c *Call) increment(delta int64) {
	k := c.stringKey(1)
	n := int64(0)
	if k.Exists() {
		n = c.parseInt(k.Bytes(), errNotInteger)
	}
	n = c.sum(n, delta)
	c.answer(reply.Int(n))
	c.write(k, strconv.AppendInt(nil, n, 10), k.Expires())
}

// sum adds integers. If the result is out of range, the call fails.
func (c *Call) sum(n, delta int64) int64 {
	overflows := delta > 0 && n > math.MaxInt64-delta
	underflows := delta < 0 && n < math.MinInt64-delta
	if overflows || underflows {
		c.fail(errOverflow)
	}
	return n + delta
}

func runIncrByFloat(c *Call) {
	k := c.stringKey(1)
	n := new(big.Float)
	if k.Exists() {
		n = c.toLongDouble(k.Bytes(), errNotFloat)
	}
	sum := c.sumLongDoubles(n, c.toLongDouble(c.arg(2), errNotFloat))
	c.answer(reply.Bulk(sum))
	c.write(k, sum, k.Expires())
}
