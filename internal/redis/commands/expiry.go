package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// timing is how an argument says when a key expires.
type timing struct {
	unit int64 // in ms
	at   bool  // a unix time, not a time from now
}

// The ways to say when a key expires.
var (
	inSeconds = timing{unit: 1000}
	inMillis  = timing{unit: 1}
	atSecond  = timing{unit: 1000, at: true}
	atMilli   = timing{unit: 1, at: true}
)

// timingOf returns the timing that an option names: EX, PX, EXAT or PXAT.
func timingOf(option []byte) (t timing, ok bool) {
	switch {
	case syntax.IsWord(option, "ex"):
		return inSeconds, true
	case syntax.IsWord(option, "px"):
		return inMillis, true
	case syntax.IsWord(option, "exat"):
		return atSecond, true
	case syntax.IsWord(option, "pxat"):
		return atMilli, true
	}
	return t, false
}

// expiry parses argument i as the expiry of a value that the command writes, and returns the unix time in
// ms. The argument must be positive.
func (c *Call) expiry(i int, t timing) int64 {
	at := c.expireTime(i, t)
	if at <= 0 || !t.at && at <= c.Space.Now() {
		c.failExpiry()
	}
	return at
}

// expireTime parses argument i as EXPIRE does, and returns the unix time in ms. It may be in the past, also
// negative, but is never 0: that would mean that the key does not expire.
func (c *Call) expireTime(i int, t timing) int64 {
	n, from := c.int(i), c.Space.Now()
	if t.at {
		from = 0
	}
	if n > math.MaxInt64/t.unit || n < math.MinInt64/t.unit || n*t.unit > math.MaxInt64-from {
		c.failExpiry()
	}
	if at := n*t.unit + from; at != 0 {
		return at
	}
	return -1
}

func (c *Call) failExpiry() {
	c.fail("ERR invalid expire time in '" + c.command.Name + "' command")
}
