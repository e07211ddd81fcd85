package commands

import "math"

// repeatBytes is the work that is charged for each random draw with repeats, and for each lookup of a pattern by SORT.
// The size of the collection does not limit how many of these a command performs; see Space.Work.
const repeatBytes = 256

// randomCount parses the count of HRANDFIELD or ZRANDMEMBER, and reports whether the given option follows it. A
// negative count allows repeated elements.
func (c *Call) randomCount(option string) (n int, hasOption bool) {
	count := c.intArgInRange(2, -math.MaxInt64, math.MaxInt64)
	switch {
	case len(c.args) > 4, len(c.args) == 4 && !c.argIs(3, option):
		c.fail(errSyntax)
	case len(c.args) == 4 && (count < -math.MaxInt64/2 || count > math.MaxInt64/2):
		c.fail(errOutOfRange)
	}
	return int(count), len(c.args) == 4
}

// drawWithRepeats implements a negative count, which asks for -count random elements that may repeat. It calls the
// function draw once for each of them. That function picks an element, and returns its size. drawWithRepeats does
// nothing if count is not negative, or if the collection's length is 0. An excessive count stops the program before
// anything is drawn.
func (c *Call) drawWithRepeats(count, length int, draw func() (bytes int)) {
	if count >= 0 || length == 0 {
		return
	}
	c.Space.Work(min(-count, math.MaxInt32) * repeatBytes)
	for ; count < 0 && !c.Space.Stopped(); count++ {
		c.Space.Work(draw())
	}
}
