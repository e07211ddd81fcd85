//go:build long

package virtual

import (
	"flag"
	"fmt"
	"testing"
)

var (
	historySeeds     = flag.Uint64("history-seeds", 12, "the number of histories in TestLongOrdersInAnyHistory")
	historySeedFirst = flag.Uint64("history-seed", 0, "the first seed of TestLongOrdersInAnyHistory")
)

// TestLongOrdersInAnyHistory is like TestOrdersInAnyHistory, with every number of replicas.
func TestLongOrdersInAnyHistory(t *testing.T) {
	t.Parallel()
	for i := range *historySeeds {
		seed := *historySeedFirst + i
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			// The seeds take the numbers of replicas in turn, so that few seeds cover all.
			replicas := []int{3, 5, 1, 3, 7, 3, 5, 9}[seed%8]
			runHistory(t, seed, historySize{replicas: replicas, nodesMax: 2*replicas + 5, events: 30})
		})
	}
}
