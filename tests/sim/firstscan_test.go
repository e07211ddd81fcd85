package sim

import "testing"

// TestFirstScansReachDeposedLeaders runs the scanner without random faults, which make most hand-overs fail.
func TestFirstScansReachDeposedLeaders(t *testing.T) {
	const seeds, scansMin = 5, 10
	scans := 0
	for seed := *firstFlag; seed < *firstFlag+seeds; seed++ {
		w := newWorld(Options{Seed: seed, Scans: true})
		w.profile.beQuiet()
		w.profile.quiet = false // Leaders still fail.
		r := w.run()
		if r.Violation != nil {
			t.Fatalf("seed %d: violation: %v\nreplay: go test ./tests/sim -run %s -first %d", seed, r.Violation, t.Name(), seed)
		}
		t.Logf("seed %d: %d scans at deposed leaders", seed, r.Counts.DeposedScans)
		scans += r.Counts.DeposedScans
	}
	if scans < scansMin {
		t.Errorf("%d first scans have reached a deposed leader, want at least %d", scans, scansMin)
	}
}
