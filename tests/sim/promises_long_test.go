//go:build long

package sim

import (
	"fmt"
	"testing"
)

func TestLongNodesDeclaredSafeToStopCanBeStopped(t *testing.T) {
	for seed := *firstFlag; seed < *firstFlag+40; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { tryPromises(t, seed) })
	}
}
