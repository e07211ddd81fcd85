package commands

import "github.com/flotilla-kv/flotilla/internal/keys/syntax"

// float parses argument i as a number. If it is invalid, the call fails with err.
func (c *Call) float(i int, err string) float64 {
	f, ok := syntax.ParseFloat(c.arg(i))
	if !ok {
		c.fail(err)
		return 0
	}
	return f
}

// parseBound parses one end of a score range. Redis parses these with strtod, without its usual extra checks.
func parseBound(b []byte) (float64, bool) {
	f, _, ok := syntax.ParseLoosely(b)
	return f, ok
}
