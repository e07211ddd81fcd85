package cli

import (
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// SortClears sorts the clears by their time, and leaves all other events in their places. The nodes report clears in the
// background, so the IDs may have another order.
func SortClears(events []*flotillav1.Event) {
	clears := slices.DeleteFunc(slices.Clone(events), func(e *flotillav1.Event) bool { return e.Cleared == nil })
	// The times of clears are in UTC, and have a fixed length.
	slices.SortStableFunc(clears, func(a, b *flotillav1.Event) int { return strings.Compare(a.Time, b.Time) })
	for i, e := range events {
		if e.Cleared != nil {
			events[i], clears = clears[0], clears[1:]
		}
	}
}
