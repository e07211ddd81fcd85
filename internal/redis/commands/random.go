package commands

import "math"

// repeatBytes is what an element counts that a reply has again and again, see Space.Work.
const repeatBytes = 256

// randomCount parses the count of HRANDFIELD or ZRANDMEMBER, and the option behind it. A negative count means
// that elements may be repeated.
func (c *Call) randomCount(option string) (n int, with bool) {
	count := c.intIn(2, -math.MaxInt64, math.MaxInt64)
	switch {
	case len(c.args) > 4, len(c.args) == 4 && !c.is(3, option):
		c.fail(errSyntax)
	case len(c.args) == 4 && (count < -math.MaxInt64/2 || count > math.MaxInt64/2):
		c.fail(errOutOfRange)
	}
	return int(count), len(c.args) == 4
}

// repeat calls draw as often as a negative count says, which returns the size of what it has drawn from a collection of
// some length. A count that is too large is refused before anything is drawn.
func (c *Call) repeat(count, length int, draw func() (bytes int)) {
	if count >= 0 || length == 0 {
		return
	}
	c.Space.Work(min(-count, math.MaxInt32) * repeatBytes)
	for ; count < 0 && !c.Space.Stopped(); count++ {
		c.Space.Work(draw())
	}
}
