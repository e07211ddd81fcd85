// Package size lets one test run in two sizes: a quick one in "make test", and a long one in "make ci".
//
// The test takes its numbers of seeds or rounds from [Choose]. A file with the build tag long runs it again:
//
//	func TestLongSeeds(t *testing.T) { TestSeeds(t) }
package size

import (
	"strings"
	"testing"
)

// Choose returns its argument long if the name of the running test begins with TestLong, and otherwise its argument quick.
func Choose[T any](t testing.TB, quick, long T) T {
	if strings.HasPrefix(t.Name(), "TestLong") {
		return long
	}
	return quick
}
