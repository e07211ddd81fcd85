//go:build long

package sim

import "testing"

// TestLongHeldClock is TestHeldClock with more seeds.
func TestLongHeldClock(t *testing.T) { t.Parallel(); runStandbys(t, 100 /* seeds */) }
