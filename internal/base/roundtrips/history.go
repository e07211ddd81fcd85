package roundtrips

import (
	"cmp"
	"slices"
	"time"
)

const (
	windowSeconds = 10
	window        = windowSeconds * time.Second
	// secondsMin is how many seconds of the window need a round trip. With fewer, one pause could decide the medians.
	secondsMin = 3
	// The lowest base is remembered for one to two times usualPeriod.
	usualPeriod = 12 * time.Hour
)

// history holds the round trips to one peer, in microseconds: the shortest and the longest of each second. The base is the
// median of the shortest ones, and the peak is the median of the longest ones.
type history struct {
	// seconds is a ring, in which latest is the index of the newest element.
	seconds [windowSeconds]second
	latest  int
	// lowest is the lowest base since periodBegan, and lowestBefore that of the previous period. 0 means none.
	lowest, lowestBefore uint32
	periodBegan          time.Time
}

type second struct {
	began             time.Time
	shortest, longest uint32
}

func (h *history) record(now time.Time, roundTrip uint32) {
	if s := &h.seconds[h.latest]; now.Sub(s.began) < time.Second {
		s.shortest, s.longest = min(s.shortest, roundTrip), max(s.longest, roundTrip)
		return
	}
	h.latest = (h.latest + 1) % windowSeconds
	h.seconds[h.latest] = second{now, roundTrip, roundTrip}
	if now.Sub(h.periodBegan) >= usualPeriod {
		h.lowest, h.lowestBefore, h.periodBegan = 0, h.lowest, now
	}
	if base, _, seconds := h.medians(now); seconds == windowSeconds {
		h.lowest = min(base, cmp.Or(h.lowest, base))
	}
}

// medians returns the base and the peak, and how many seconds they cover.
func (h *history) medians(now time.Time) (base, peak uint32, seconds int) {
	var shortest, longest [windowSeconds]uint32
	for _, s := range h.seconds {
		if now.Sub(s.began) < window {
			shortest[seconds], longest[seconds] = s.shortest, s.longest
			seconds++
		}
	}
	slices.Sort(shortest[:seconds])
	slices.Sort(longest[:seconds])
	return shortest[seconds/2], longest[seconds/2], seconds
}

// usual returns the lowest base that is remembered, including the present one.
func (h *history) usual(base uint32) uint32 {
	return min(base, cmp.Or(h.lowest, base), cmp.Or(h.lowestBefore, base))
}
