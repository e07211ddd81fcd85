package commands

import "github.com/flotilla-kv/flotilla/internal/keys/syntax"

// float parses argument i. If it is no number, the call fails with that error.
func (c *Call) float(i int, err string) float64 {
	f, ok := syntax.ParseFloat(c.arg(i))
	if !ok {
		c.fail(err)
		return 0
	}
	return f
}

// parseBound parses the end of a range of scores. There Redis uses strtod without further checks.
func parseBound(b []byte) (float64, bool) {
	f, _, ok := syntax.ParseLoosely(b)
	return f, ok
}
