package multiraft

import (
	"testing"

	"pgregory.net/rapid"
)

func TestSmallAppliesRarelyWakeTheWorker(t *testing.T) {
	var wake workerWake
	wakeCount := 0
	for range 100 {
		if wake.noteBatch(100 /* bytes */, 8000 /* limit */, true /* idle */) {
			wakeCount++
		}
	}
	if wakeCount != 5 {
		t.Errorf("the worker was woken %d times, want 5: once for each quarter of the limit that was applied", wakeCount)
	}
}

// TestNoCoreWaitsForEver lets a core reach its limit of unapplied bytes. Its worker must be woken once enough is
// applied, no matter how the entries are batched.
func TestNoCoreWaitsForEver(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const limit = 1000
		var (
			wake workerWake
			// handedOut holds the sizes of the batches that the core has handed out and not yet freed.
			handedOut []int
			// appliedBytes is how many bytes of those batches are applied.
			appliedBytes int
			// knownBytes is how many of the applied bytes the core knows about.
			knownBytes int
			// queue holds the sizes of the parts of those batches that the applier still has to apply.
			queue []int
		)
		sum := func(list []int) (n int) {
			for _, x := range list {
				n += x
			}
			return n
		}
		// In a turn, the core frees whole batches, and hands out new ones while there is room.
		turn := func() {
			for knownBytes = appliedBytes; len(handedOut) > 0 && knownBytes >= handedOut[0]; handedOut = handedOut[1:] {
				knownBytes -= handedOut[0]
				appliedBytes -= handedOut[0]
			}
			for n := rapid.IntRange(1, 6).Draw(t, "batches"); n > 0 && sum(handedOut) < limit; n-- {
				size := rapid.IntRange(1, 1500).Draw(t, "size")
				handedOut = append(handedOut, size)
				for remaining := size; remaining > 0; {
					part := rapid.IntRange(1, remaining).Draw(t, "part")
					queue = append(queue, part)
					remaining -= part
				}
			}
		}
		turn()
		for range 100 {
			if len(queue) == 0 {
				if sum(handedOut) >= limit {
					t.Fatalf("everything is applied, but the core waits for room: it counts %d bytes, and knows that %d are applied", sum(handedOut), knownBytes)
				}
				turn() // Something else wakes the core.
				continue
			}
			part := queue[0]
			queue = queue[1:]
			appliedBytes += part
			if wake.noteBatch(part, limit, len(queue) == 0) {
				turn()
			}
		}
	})
}
