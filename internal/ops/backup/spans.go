package backup

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"
)

// Restorable is a time to each moment of which one can go back, in unix ms.
type Restorable struct{ From, To int64 }

// Spans returns the spans of a cluster in ascending order. Its records are in the order of their cuts.
func Spans(records []*Record) (spans []Restorable) {
	for i, from := range starts(records) {
		if from <= records[i].Cut {
			spans = append(spans, Restorable{from, records[i].Cut})
		}
	}
	slices.SortFunc(spans, func(a, b Restorable) int { return cmp.Compare(a.From, b.From) })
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

const never = math.MaxInt64

// starts returns for each record from when on one can go back to any time until its cut: from when on there is a state of each
// group, and all of its log after that.
func starts(records []*Record) []int64 {
	all := make([]int64, len(records))
	logs := make(map[uint64]*groupLog)
	for i, r := range records {
		all[i] = math.MinInt64
		for id, log := range logs {
			if _, there := r.group(id); there {
				continue
			}
			until := log.record
			if !log.over { // it is not known what it had after the last record of it
				until++
			}
			all[i] = max(all[i], records[until].Cut)
		}
		for _, g := range r.Groups {
			if logs[g.ID] == nil {
				logs[g.ID] = new(groupLog)
			}
			logs[g.ID].record, logs[g.ID].over = i, g.Over
			all[i] = max(all[i], logs[g.ID].add(&g, r.Cut))
		}
	}
	return all
}

// groupLog is what the records have of a group.
type groupLog struct {
	record int       // the last one
	over   bool      // that one has its end
	parts  []logPart // with gaps between them
}

// logPart is a log without gaps, which one or more records have.
type logPart struct {
	after, last uint64
	start       int64 // the cut of the earliest record with a state in it, or never. It has always been there if the group was founded in it
}

// add adds the log of a record, and returns when the part begins that it belongs to.
func (l *groupLog) add(g *Group, cut int64) int64 {
	p := logPart{g.After, g.Last, never}
	if g.State.Bytes > 0 && g.Index >= g.After {
		p.start = cut
	}
	if g.After == 0 {
		p.start = math.MinInt64
	}
	l.parts = slices.DeleteFunc(l.parts, func(o logPart) bool {
		joins := o.after <= p.last && p.after <= o.last
		if joins {
			p = logPart{min(p.after, o.after), max(p.last, o.last), min(p.start, o.start)}
		}
		return joins
	})
	l.parts = append(l.parts, p)
	return p.start
}

// ByCluster yields the records of each cluster in the order of their cuts.
func ByCluster(records []*Record) iter.Seq[[]*Record] {
	sorted := slices.SortedFunc(slices.Values(records), func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return func(yield func([]*Record) bool) {
		for len(sorted) > 0 {
			id := sorted[0].ClusterID
			if !yield(Of(id, sorted)) {
				return
			}
			sorted = slices.DeleteFunc(sorted, func(r *Record) bool { return r.ClusterID == id })
		}
	}
}

// TimeText is a moment as restores accept it.
func TimeText(moment int64) string {
	return time.UnixMilli(moment).UTC().Format("2006-01-02T15:04:05.000Z")
}
