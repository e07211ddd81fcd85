package statestore

import (
	"cmp"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// These constants keep the work of compactions in proportion to the space that they free.
const (
	// rewriteFactorMax is how many bytes of tables a compaction may rewrite for each dead byte. Separated values do not
	// count, because they are not copied.
	rewriteFactorMax = 5
	// Nothing is compacted for fewer than deadBytesMin in total, or for less than 1/deadPartMin of the size of all tables.
	// Each compaction also moves some tables of the levels above, which are larger in a large store.
	deadBytesMin = 256 << 10
	deadPartMin  = 100
	// plannedMax limits how many tables one plan considers.
	plannedMax = 256
)

// deadTable is a table with dead bytes.
type deadTable struct {
	pebble.SSTableInfo
	level int
	bytes float64
}

// planDead returns the tables that are worth a compaction, those with the most dead bytes first.
func planDead(levels [][]pebble.SSTableInfo, dead deadBytes) (plan []deadTable) {
	var allBytes, plannedBytes float64
	for level, tables := range levels {
		for _, t := range tables {
			allBytes += float64(t.Size)
			if bytes := dead[t.FileNum]; bytes*rewriteFactorMax >= float64(t.Size) {
				plan = append(plan, deadTable{t, level, bytes})
			}
		}
	}
	slices.SortFunc(plan, func(a, b deadTable) int { return cmp.Compare(b.bytes, a.bytes) })
	plan = slices.DeleteFunc(plan[:min(len(plan), plannedMax)], func(t deadTable) bool { return t.bytes*rewriteFactorMax < t.cost(levels) })
	for _, t := range plan {
		plannedBytes += t.bytes
	}
	if plannedBytes < max(deadBytesMin, allBytes/deadPartMin) {
		return nil
	}
	return plan
}

// cost returns the bytes of tables that a compaction of t.span rewrites. Newer tables do not count, because Pebble has
// to compact them anyway.
func (t deadTable) cost(levels [][]pebble.SSTableInfo) float64 {
	var olderBytes float64
	for _, tables := range levels[t.level+1:] {
		for _, older := range tables {
			if pebblefiles.Bounds(older).Overlaps(pebblefiles.Bounds(t.SSTableInfo)) {
				olderBytes += float64(older.Size)
			}
		}
	}
	if t.level == 0 { // The tables of level 0 are merged into the next level together.
		olderBytes = min(olderBytes, baseLevelBytes) / float64(len(levels[0]))
	}
	return float64(t.Size) + olderBytes
}

// span returns what must be compacted to merge the table with the newer ones. A table of level 0 may cover the whole
// store, but one of its keys is enough, because Pebble takes all tables of that level that overlap each other.
func (t deadTable) span() span.Span {
	if t.level == 0 {
		return span.Of(t.Smallest.UserKey, span.KeyAfter(t.Smallest.UserKey))
	}
	return pebblefiles.Bounds(t.SSTableInfo)
}
