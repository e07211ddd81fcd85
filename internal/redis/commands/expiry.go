package commands

import "github.com/flotilla-kv/flotilla/internal/keys/syntax"

// positiveExpiryArg parses argument i as the expiry of a value that the command writes, and returns the unix time in
// ms. The argument must be positive.
func (c *Call) positiveExpiryArg(i int, t syntax.Timing) int64 {
	ms, fault := t.ParsePositiveMillis(c.entry.Name, c.arg(i), c.Space.Now())
	c.failIf(fault)
	return c.unixMillis(ms, t)
}

// anyExpiryArg parses argument i as EXPIRE does, and returns the unix time in ms. It may be in the past, or even
// negative.
func (c *Call) anyExpiryArg(i int, t syntax.Timing) int64 {
	ms, fault := t.ParseMillis(c.entry.Name, c.arg(i), c.Space.Now())
	c.failIf(fault)
	return c.unixMillis(ms, t)
}

// unixMillis converts a parsed time to a unix time. It never returns 0, which would mean that the key does not expire.
func (c *Call) unixMillis(ms int64, t syntax.Timing) int64 {
	if !t.IsAbsolute {
		ms += c.Space.Now()
	}
	if ms == 0 {
		return -1
	}
	return ms
}

func (c *Call) failExpiry() { c.fail(syntax.InvalidExpiry(c.entry.Name)) }
