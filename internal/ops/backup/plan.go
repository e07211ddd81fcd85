package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// Plan lists the states and logs that are needed to restore a moment.
type Plan struct {
	// Cut is the moment to restore.
	Cut    int64
	Shards int
	// Bytes is the amount of data to read.
	Bytes  int64
	groups []Group
}

// ErrNoTime means that no backup covers the requested time.
var ErrNoTime = errors.New("there is no backup of that time")

// At returns the plan for a moment, which is usually a time in Unix milliseconds. The records may belong to several
// clusters.
func At(records []*Record, cut int64) (*Plan, error) {
	var last *Record
	var until []*Record
	for own := range ByCluster(records) {
		for i, from := range starts(own) {
			if r := own[i]; from <= cut && cut <= r.Cut && (last == nil || r.Cut < last.Cut) {
				last = r
				until = own[:i+1]
			}
		}
	}
	if last == nil {
		return nil, noTime(records, cut)
	}
	return planFor(until, cut)
}

// noTime returns ErrNoTime with the nearest times that can be restored.
func noTime(records []*Record, cut int64) error {
	before, after := "there is none before it", "there is none after it"
	earlier, later := int64(math.MinInt64), int64(math.MaxInt64)
	for own := range ByCluster(records) {
		for _, s := range Periods(own) {
			if s.To < cut && s.To > earlier {
				earlier = s.To
				before = "the last one before it is " + TimeText(s.To)
			}
			if s.From > cut && s.From < later {
				later = s.From
				after = "the first one after it is " + TimeText(s.From)
			}
		}
	}
	return fmt.Errorf("%w: %s, and %s", ErrNoTime, before, after)
}

// Of returns the records of one cluster. A location can also hold records of other clusters, such as a predecessor.
func Of(cluster string, records []*Record) (own []*Record) {
	for _, r := range records {
		if r.ClusterID == cluster {
			own = append(own, r)
		}
	}
	return own
}

// planFor takes the latest state of each group that is not later than the cut, and the log from there to the last record.
func planFor(records []*Record, cut int64) (*Plan, error) {
	last := records[len(records)-1]
	p := &Plan{Cut: cut, Shards: last.Shards}
	for i := range last.Groups {
		g, err := planGroup(records, last.Groups[i].ID, cut)
		if err != nil {
			return nil, err
		}
		p.groups = append(p.groups, g)
		p.Bytes += g.bytes()
	}
	return p, nil
}

// copied is one record's data for a group, with that record's cut.
type copied struct {
	Group
	cut int64
}

// planGroup finds the state and the log of one group, searching backwards from the last record. It first tries the
// records in the order of their cuts, because after a recovery an old log may end at a higher index than newer ones. If
// that fails, it orders them by their last index, because logs extend slightly beyond their cuts.
func planGroup(records []*Record, id uint64, cut int64) (Group, error) {
	var parts []copied
	for _, r := range records {
		if g, there := r.group(id); there {
			parts = append(parts, copied{g, r.Cut})
		}
	}
	ended := parts[len(parts)-1].Ended
	if g, found := goBack(parts, cut); found {
		g.Ended = ended
		return g, nil
	}
	slices.SortStableFunc(parts[:len(parts)-1], func(a, b copied) int { return cmp.Compare(a.Last, b.Last) })
	if g, found := goBack(parts, cut); found {
		g.Ended = ended
		return g, nil
	}
	// This can happen only if starts has a bug.
	return Group{}, fmt.Errorf("%w: the log of group %d is missing", ErrNoTime, id)
}

// goBack returns the latest state at or before the cut, with the log from there through the last part. No state is
// needed if the log is complete from its first entry.
func goBack(parts []copied, cut int64) (Group, bool) {
	var log []repository.Stream
	// log contains all entries after this index.
	after := uint64(math.MaxUint64)
	for _, g := range slices.Backward(parts) {
		if after == math.MaxUint64 || g.After < after && after <= g.Last {
			log = append(slices.Clone(g.Log), log...)
			after = g.After
		}
		if g.State.Bytes > 0 && g.Index >= after && g.cut <= cut {
			g.Log = log
			return g.Group, true
		}
		if after == 0 {
			return Group{ID: g.ID, Log: log}, true
		}
	}
	return Group{}, false
}

func (r *Record) group(id uint64) (Group, bool) {
	i := slices.IndexFunc(r.Groups, func(g Group) bool { return g.ID == id })
	if i < 0 {
		return Group{}, false
	}
	return r.Groups[i], true
}

func (g *Group) bytes() int64 {
	sum := g.State.Bytes
	for _, part := range g.Log {
		sum += part.Bytes
	}
	return sum
}
