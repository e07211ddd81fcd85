// Package size lets one test run in two sizes: a quick one in "make test" or the gate, and a long one in "make ci".
//
// The test takes its numbers of seeds or rounds from [Choose]. A file with the build tag long runs it again:
//
//	func TestLongSeeds(t *testing.T) { TestSeeds(t) }
package size

import (
	"strings"
	"testing"
)

// Choose picks the size for the running test: long if the test's name begins with TestLong, and quick otherwise.
func Choose[T any](t testing.TB, quick, long T) T {
	if strings.HasPrefix(t.Name(), "TestLong") {
		return long
	}
	return quick
}
