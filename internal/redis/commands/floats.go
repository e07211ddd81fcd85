package commands

import "github.com/flotilla-kv/flotilla/internal/keys/syntax"

// floatArg parses argument i as a number. If it is invalid, the call fails with errorReply.
func (c *Call) floatArg(i int, errorReply string) float64 {
	f, ok := syntax.ParseFloat(c.arg(i))
	if !ok {
		c.fail(errorReply)
		return 0
	}
	return f
}

// parseBound parses one end of a score range. Redis parses these with strtod, without its usual extra checks.
func parseBound(b []byte) (float64, bool) {
	f, _, ok := syntax.ParseLoosely(b)
	return f, ok
}
