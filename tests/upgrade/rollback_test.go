//go:build process && long

package upgrade

import (
	"flag"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

var rollCount = flag.Int("rolls", 1, "how often TestRollThereAndBack upgrades a cluster")

// forEachRelease runs a subtest for each earlier release.
func forEachRelease(t *testing.T, test func(t *testing.T, r releases.Release)) {
	for _, r := range releases.All {
		t.Run(r.Version, func(t *testing.T) { test(t, r) })
	}
}

// TestRollThereAndBack is like TestRoll, but has more steps. It rolls back and upgrades again before it finishes the
// upgrade, and then restarts each node once more.
func TestRollThereAndBack(t *testing.T) {
	release := releases.Latest()
	old, current, program := releasedBuild(t, release), currentBuild(t), loadProgram(t, release)
	for i := range *rollCount {
		t.Run(fmt.Sprint(i+1), func(t *testing.T) {
			r := beginRoll(t, old, program)
			r.rollTo(current)
			r.rollTo(old)
			r.rollTo(current)
			r.MustRun("upgrade", "finish")
			r.rollTo(current)
			r.check()
		})
	}
}
