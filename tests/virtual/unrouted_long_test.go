//go:build long

package virtual

import "testing"

func TestLongAWriteWithoutAGroupTakesEffectOnce(t *testing.T) {
	forEachFault(t, "counter", checkRepeatedIncrements)
}
