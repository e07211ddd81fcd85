//go:build long

package virtual

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

var (
	contendedSeeds     = flag.Uint64("contended-seeds", 3, "the number of histories in TestLongContendedHistories")
	contendedSeedFirst = flag.Uint64("contended-seed", 0, "the first seed of TestLongContendedHistories")
)

// TestLongContendedHistories is TestContendedHistories with slower links, and further faults in a random order.
func TestLongContendedHistories(t *testing.T) {
	t.Parallel()
	for i := range *contendedSeeds {
		seed := *contendedSeedFirst + i
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			faults := []fault{movedShard, movedBehindFollower, killedLeader, killedFollower, isolatedLeader, isolatedFollower, unpluggedLeader}
			rand.New(rand.NewPCG(seed, 1)).Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
			runContended(t, seed, []time.Duration{0, 5 * time.Millisecond, 30 * time.Millisecond}[seed%3], faults)
		})
	}
}
