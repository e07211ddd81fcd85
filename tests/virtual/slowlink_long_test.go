//go:build long

package virtual

import (
	"testing"
	"time"
)

func TestLongHugeValuesPassASlowLinkAndATunnel(t *testing.T) {
	checkLargeWrites(t, 2 /* nodes */, 16<<20 /* bytes */, 3*time.Second)
	checkLargeReads(t, 2 /* nodes */, 1 /* values */, 16<<20 /* bytes */)
	checkLargeReads(t, 2 /* nodes */, 30 /* values */, 500_000 /* bytes */)
}
