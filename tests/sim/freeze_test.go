package sim

import "testing"

// TestFrozenGroups runs seeds with freezes until it finds one that freezes and thaws a group.
func TestFrozenGroups(t *testing.T) {
	t.Parallel()
	for i := uint64(1); i <= 50; i++ {
		r := Run(Options{Seed: i * freezeSeeds})
		if r.Violation != nil {
			t.Fatal(r.Violation)
		}
		if r.Counts.Thaws > 0 {
			return
		}
	}
	t.Error("none of the 50 seeds froze and thawed a group")
}
