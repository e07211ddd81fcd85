package sim

import "testing"

// TestHeldClock runs a few seeds with Options.Standby.
func TestHeldClock(t *testing.T) { t.Parallel(); runStandbys(t, 8 /* seeds */) }

func runStandbys(t *testing.T, seeds uint64) {
	checkedKeys := 0
	for seed := range seeds {
		r := Run(Options{Seed: seed, Standby: true})
		if r.Violation != nil {
			t.Fatalf("Options{Seed: %d, Standby: true}: %v", seed, r.Violation)
		}
		checkedKeys += r.Counts.Held
	}
	if checkedKeys == 0 {
		t.Error("no run checked a key that only its held clock keeps from expiring")
	}
}
