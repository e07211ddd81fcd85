package commands

import (
	"math"
	"math/big"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func runIncr(c *Call) { c.increment(1) }
func runDecr(c *Call) { c.increment(-1) }

func runIncrBy(c *Call) { c.increment(c.int(2)) }

func runDecrBy(c *Call) {
	by := c.int(2)
	if by == math.MinInt64 {
		c.fail("ERR decrement would overflow")
	}
	c.increment(-by)
}

func (c *Call) increment(by int64) {
	k := c.text(1)
	n := int64(0)
	if k.Exists() {
		n = c.toInt(k.Bytes(), errNotInteger)
	}
	n = c.sum(n, by)
	c.answer(reply.Int(n))
	c.write(k, strconv.AppendInt(nil, n, 10), k.Expires())
}

// sum adds integers. If the result is out of range, the call fails.
func (c *Call) sum(n, by int64) int64 {
	if by > 0 && n > math.MaxInt64-by || by < 0 && n < math.MinInt64-by {
		c.fail(errOverflow)
	}
	return n + by
}

func runIncrByFloat(c *Call) {
	k := c.text(1)
	n := new(big.Float)
	if k.Exists() {
		n = c.toLongDouble(k.Bytes(), errNotFloat)
	}
	sum := c.sumLongDoubles(n, c.toLongDouble(c.arg(2), errNotFloat))
	c.answer(reply.Bulk(sum))
	c.write(k, sum, k.Expires())
}
