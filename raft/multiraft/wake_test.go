package multiraft

import (
	"testing"

	"pgregory.net/rapid"
)

func TestLittleWakesNobody(t *testing.T) {
	var u workerWake
	woken := 0
	for range 100 {
		if u.applied(100, 8000, true) {
			woken++
		}
	}
	if woken != 5 {
		t.Errorf("woken %d times, want once for each quarter of what the core hands out ahead", woken)
	}
}

// TestNoCoreWaitsForEver checks that a core that waits for room is woken when there is some, however entries are
// batched and applied.
func TestNoCoreWaitsForEver(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const limit = 1000
		var (
			u workerWake
			// handed holds the sizes of the batches that the core has handed out and not yet freed.
			handed []int
			// applied is how many bytes of those batches are applied.
			applied int
			// known is how many of the applied bytes the core knows about.
			known int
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
			for known = applied; len(handed) > 0 && known >= handed[0]; handed = handed[1:] {
				known -= handed[0]
				applied -= handed[0]
			}
			for n := rapid.IntRange(1, 6).Draw(t, "batches"); n > 0 && sum(handed) < limit; n-- {
				size := rapid.IntRange(1, 1500).Draw(t, "size")
				handed = append(handed, size)
				for left := size; left > 0; {
					part := rapid.IntRange(1, left).Draw(t, "part")
					queue = append(queue, part)
					left -= part
				}
			}
		}
		turn()
		for range 100 {
			if len(queue) == 0 {
				if sum(handed) >= limit {
					t.Fatalf("everything is applied, but the core waits for room: it counts %d bytes, and knows that %d are applied", sum(handed), known)
				}
				turn() // Something else wakes the core.
				continue
			}
			part := queue[0]
			queue = queue[1:]
			applied += part
			if u.applied(part, limit, len(queue) == 0) {
				turn()
			}
		}
	})
}
