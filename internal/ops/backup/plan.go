package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// Plan says what is needed to go back to a time.
type Plan struct {
	Cut    int64 // the moment to go back to
	Shards int
	Bytes  int64 // to read
	groups []Group
}

// ErrNoTime: there is no backup of that time.
var ErrNoTime = errors.New("there is no backup of that time")

// At returns the plan for a moment, usually a time in unix ms. records are all that there are at a place, of one or more clusters.
func At(records []*Record, cut int64) (*Plan, error) {
	var last *Record
	var until []*Record
	for own := range ByCluster(records) {
		for i, from := range starts(own) {
			if r := own[i]; from <= cut && cut <= r.Cut && (last == nil || r.Cut < last.Cut) {
				last, until = r, own[:i+1]
			}
		}
	}
	if last == nil {
		return nil, noTime(records, cut)
	}
	return planFor(until, cut)
}

// noTime names the nearest times that there are.
func noTime(records []*Record, cut int64) error {
	before, after := "there is none before it", "there is none after it"
	earlier, later := int64(math.MinInt64), int64(math.MaxInt64)
	for own := range ByCluster(records) {
		for _, s := range Periods(own) {
			if s.To < cut && s.To > earlier {
				earlier, before = s.To, "the last one before it is "+TimeText(s.To)
			}
			if s.From > cut && s.From < later {
				later, after = s.From, "the first one after it is "+TimeText(s.From)
			}
		}
	}
	return fmt.Errorf("%w: %s, and %s", ErrNoTime, before, after)
}

// Of returns the records of a cluster. Others can be at the same place, for example of the cluster that it was restored from.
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

// copied is what a record has of a group.
type copied struct {
	Group
	cut int64
}

// planGroup goes back from the last record. Logs reach a bit beyond the cut, so it may have to go back in the order in which the logs end.
// The order of the cuts comes first, because after a recovery an old log may end later than new ones.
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
	return Group{}, fmt.Errorf("%w: the log of group %d is missing", ErrNoTime, id) // starts was wrong
}

// goBack returns the latest state that is not later than the cut, with the log from there to the last part. A group needs no state if its
// whole log is there.
func goBack(parts []copied, cut int64) (Group, bool) {
	var log []repository.Stream
	after := uint64(math.MaxUint64) // the log is there from this index on
	for _, g := range slices.Backward(parts) {
		if after == math.MaxUint64 || g.After < after && after <= g.Last {
			log, after = append(slices.Clone(g.Log), log...), g.After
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
