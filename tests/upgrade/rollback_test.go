//go:build process && long

package upgrade

import (
	"flag"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

var rollCount = flag.Int("rolls", 1, "how often TestRollThereAndBack upgrades a cluster of each release")

// forEachRelease runs a subtest for each earlier release.
func forEachRelease(t *testing.T, test func(t *testing.T, r releases.Release)) {
	for _, r := range releases.All {
		t.Run(r.Version, func(t *testing.T) { test(t, r) })
	}
}

// forRecentReleases runs a subtest for the newest release, and for 0.5.0. That is the last one with other protocols for
// moves, scans and routes, and its clusters can still be upgraded directly.
func forRecentReleases(t *testing.T, test func(t *testing.T, r releases.Release)) {
	for i, r := range releases.All {
		if r.Version == "0.5.0" || i == len(releases.All)-1 {
			t.Run(r.Version, func(t *testing.T) { test(t, r) })
		}
	}
}

// TestRollThereAndBack is like TestRoll, but runs for each release and has more steps. It rolls back and upgrades
// again before it finishes the upgrade, and then restarts each node once more.
func TestRollThereAndBack(t *testing.T) {
	forEachRelease(t, func(t *testing.T, release releases.Release) {
		old, current, program := releasedBuild(t, release), currentBuild(t), loadProgram(t, release)
		for i := range *rollCount {
			t.Run(fmt.Sprint(i+1), func(t *testing.T) {
				r := beginRoll(t, old, program)
				r.rollTo(current)
				r.rollTo(old)
				r.rollTo(current)
				r.finish()
				r.rollTo(current)
				r.check()
			})
		}
	})
}
