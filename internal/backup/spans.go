package backup

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"
)

// This file works out which times can be restored. Each record has a part of every group's log, up to a time called its cut,
// and may have states (snapshots). A time can be restored if each group's log has no gap since a state or its creation.

// Span is an interval in which every moment can be restored, in Unix milliseconds.
type Span struct{ From, To int64 }

// Spans returns the restorable intervals of a cluster in ascending order. The records must be sorted by cut.
func Spans(records []*Record) (spans []Span) {
	for i, start := range restorableStarts(records) {
		if start <= records[i].Cut {
			spans = append(spans, Span{start, records[i].Cut})
		}
	}
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	merged := spans[:0]
	for _, s := range spans {
		if n := len(merged); n > 0 && s.From <= merged[n-1].To+1 {
			merged[n-1].To = max(merged[n-1].To, s.To)
			continue
		}
		merged = append(merged, s)
	}
	return merged
}

// Restorable returns the records of a cluster up to the last one whose cut can be restored. Later ones depend on a record that
// is missing or damaged. The records must be sorted by cut.
func Restorable(records []*Record) []*Record {
	for i, start := range slices.Backward(restorableStarts(records)) {
		if start <= records[i].Cut {
			return records[:i+1]
		}
	}
	return nil
}

// never stands for a moment that does not come.
const never = math.MaxInt64

// restorableStarts returns, for each record, the start of the restorable interval that ends at its cut. From that
// moment on, every group has a state and a log without gaps.
func restorableStarts(records []*Record) []int64 {
	result := make([]int64, len(records))
	logs := make(map[uint64]*groupLog)
	for i, r := range records {
		result[i] = math.MinInt64
		for id, log := range logs {
			if _, ok := r.group(id); ok {
				continue
			}
			recordIndex := log.lastRecordIndex
			if !log.wasRemoved {
				// The group has disappeared without the end of its log, so the time until the next record cannot be
				// restored.
				recordIndex++
			}
			result[i] = max(result[i], records[recordIndex].Cut)
		}
		for _, g := range r.Groups {
			if logs[g.ID] == nil {
				logs[g.ID] = new(groupLog)
			}
			logs[g.ID].lastRecordIndex = i
			logs[g.ID].wasRemoved = g.Over
			result[i] = max(result[i], logs[g.ID].add(&g, r.Cut))
		}
	}
	return result
}

// groupLog tracks which parts of a group's log the records contain.
type groupLog struct {
	// lastRecordIndex is the index of the last record that contains the group.
	lastRecordIndex int
	// wasRemoved is true if, according to that record, the group had been removed before the cut was chosen.
	wasRemoved bool
	// parts are disjoint, with gaps between them.
	parts []logPart
}

// logPart is a contiguous range of a log, from one or more records.
type logPart struct {
	after, last uint64
	// start is the cut of the earliest record with a state in this range, or never. It is math.MinInt64 if the range
	// starts at the group's creation.
	start int64
}

// add merges a record's log into l.parts. It returns the earliest moment that the resulting part can restore; see
// logPart.start.
func (l *groupLog) add(g *Group, cut int64) int64 {
	part := logPart{g.After, g.Last, never}
	if g.State.Bytes > 0 && g.Index >= g.After {
		part.start = cut
	}
	if g.After == 0 {
		part.start = math.MinInt64
	}
	l.parts = slices.DeleteFunc(l.parts, func(other logPart) bool {
		overlaps := other.after <= part.last && part.after <= other.last
		if overlaps {
			part = logPart{min(part.after, other.after), max(part.last, other.last), min(part.start, other.start)}
		}
		return overlaps
	})
	l.parts = append(l.parts, part)
	return part.start
}

// ByCluster yields the records of each cluster in the order of their cuts.
func ByCluster(records []*Record) iter.Seq[[]*Record] {
	sorted := slices.SortedFunc(slices.Values(records), func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return func(yield func([]*Record) bool) {
		for len(sorted) > 0 {
			id := sorted[0].ClusterID
			if !yield(RecordsOf(id, sorted)) {
				return
			}
			sorted = slices.DeleteFunc(sorted, func(r *Record) bool { return r.ClusterID == id })
		}
	}
}

// TimeText formats a moment in the form that a restore accepts.
func TimeText(moment int64) string {
	return time.UnixMilli(moment).UTC().Format("2006-01-02T15:04:05.000Z")
}
