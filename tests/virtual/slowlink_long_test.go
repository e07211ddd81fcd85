//go:build long

package virtual

import (
	"testing"
	"time"
)

func TestLongHugeValuesPassASlowLinkAndATunnel(t *testing.T) {
	checkLargeWrites(t, 2, 16<<20, 3*time.Second)
	checkLargeReads(t, 2, 1, 16<<20)
	checkLargeReads(t, 2, 30, 500_000)
}
