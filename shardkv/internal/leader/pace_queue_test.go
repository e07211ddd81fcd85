package leader

import (
	"testing"
	"time"
)

// The target fills its queue within 300 ms, keeps it full for a while, and drains it. Then its hand-off finds too many
// changes, and it begins again.
func TestThePaceFollowsATargetWithAQueue(t *testing.T) {
	const touches, queuePages, fillGap = 100, 12, 100 * time.Millisecond
	for _, pageTime := range []time.Duration{200 * time.Millisecond, time.Second} {
		for steadyPages := range 100 {
			p, now := new(pace), time.Unix(1000, 0)
			want := pageTime * changesPerRequest / touches
			for round := range 3 {
				pull := func(after time.Duration, pages int, isAhead bool) {
					now = now.Add(after)
					// The source has to see once how long a very slow target needs.
					if p.isStale(now) && p.pages > 0 && (round > 0 || pageTime < time.Second) {
						t.Fatalf("%v a page, round %d: throttling ends after %v", pageTime, round, after)
					}
					p.measure(now, PageCopied{Touches: pages * touches, FurtherPages: pages - 1, IsAhead: isAhead})
					if round > 0 && pageTime < time.Second && (p.interval < want*2/3 || p.interval > want*2) {
						t.Fatalf("%d pages, round %d: the interval is %v, want about %v", steadyPages, round, p.interval, want)
					}
				}
				for range 3 {
					pull(fillGap, queuePages/3, true /* isAhead */)
				}
				for range steadyPages {
					pull(pageTime, 1, true /* isAhead */)
				}
				pull((1+queuePages)*pageTime-3*fillGap, 1, false /* isAhead */)
			}
		}
	}
}
