//go:build long

package virtual

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
)

var promiseSeeds = flag.Uint64("promise-seeds", 24, "the number of series of faults in TestLongPromises")

// TestLongPromises is TestPromises with series of faults. A seed chooses the faults, but not the order of goroutines.
func TestLongPromises(t *testing.T) {
	t.Parallel()
	all := []fault{killedLeader, killedFollower, isolatedLeader, isolatedFollower, unpluggedLeader, cutSlowLink, movedShard}
	for seed := range *promiseSeeds {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			random, faults := rand.New(rand.NewPCG(seed, 0)), make([]fault, 4)
			for i := range faults {
				faults[i] = all[random.IntN(len(all))]
				t.Log(faults[i].name)
			}
			checkPromises(t, faults...)
		})
	}
}
