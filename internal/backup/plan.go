package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Plan lists what a point-in-time restore must read: for each group, a state (a snapshot) and the log after it. These come
// from records, each of which describes a backup or an increment of an archive, up to a time called its cut.
type Plan struct {
	// Cut is the moment to restore.
	Cut int64
	// ClusterID is that of the cluster whose data it is.
	ClusterID string
	Shards    int
	Hash      shardmap.Hash
	// Bytes is the amount of data to read.
	Bytes  int64
	groups []Group
}

// ErrNotRestorable means that no backup covers the requested time.
var ErrNotRestorable = errors.New("there is no backup of that time")

// PlanForMoment returns the plan for restoring a moment. A moment equals the time in Unix milliseconds unless the clocks
// were wrong; see clocks.go. The records may belong to several clusters.
func PlanForMoment(records []*Record, cut int64) (*Plan, error) {
	var last *Record
	var recordsUpToLast []*Record
	for clusterRecords := range ByCluster(records) {
		for i, start := range restorableStarts(clusterRecords) {
			if r := clusterRecords[i]; start <= cut && cut <= r.Cut && (last == nil || r.Cut < last.Cut) {
				last = r
				recordsUpToLast = clusterRecords[:i+1]
			}
		}
	}
	if last == nil {
		return nil, notRestorableError(records, cut)
	}
	return planFor(recordsUpToLast, cut)
}

// notRestorableError returns ErrNotRestorable with the nearest times that can be restored.
func notRestorableError(records []*Record, cut int64) error {
	textBefore, textAfter := "there is none before it", "there is none after it"
	nearestBefore, nearestAfter := int64(math.MinInt64), int64(math.MaxInt64)
	for clusterRecords := range ByCluster(records) {
		for _, s := range Periods(clusterRecords) {
			if s.To < cut && s.To > nearestBefore {
				nearestBefore = s.To
				textBefore = "the last one before it is " + TimeText(s.To)
			}
			if s.From > cut && s.From < nearestAfter {
				nearestAfter = s.From
				textAfter = "the first one after it is " + TimeText(s.From)
			}
		}
	}
	if nearestBefore != math.MinInt64 && nearestAfter == math.MaxInt64 {
		textAfter += ". If an archive is running, try again after its next save"
	}
	return fmt.Errorf("%w: %s, and %s", ErrNotRestorable, textBefore, textAfter)
}

// RecordsOf returns the records of one cluster. A location can also hold records of other clusters, such as a predecessor.
func RecordsOf(cluster string, records []*Record) (clusterRecords []*Record) {
	for _, r := range records {
		if r.ClusterID == cluster {
			clusterRecords = append(clusterRecords, r)
		}
	}
	return clusterRecords
}

// planFor returns a plan with each group's latest state at or before the cut, and its log from there to the last record.
func planFor(records []*Record, cut int64) (*Plan, error) {
	last := records[len(records)-1]
	p := &Plan{Cut: cut, ClusterID: last.ClusterID, Shards: last.Shards, Hash: last.Hash}
	for i := range last.Groups {
		g, err := planGroup(records, last.Groups[i].ID, cut)
		if err != nil {
			return nil, err
		}
		p.groups = append(p.groups, g)
		p.Bytes += g.totalBytes()
	}
	return p, nil
}

// groupPart is one record's data for a group, with that record's cut.
type groupPart struct {
	Group
	cut int64
}

// planGroup finds the state and the log of one group, searching backwards from the last record. It first tries the
// records in the order of their cuts, because after a recovery an old log may end at a higher index than newer ones. If
// that fails, it orders them by their last index, because logs extend slightly beyond their cuts.
func planGroup(records []*Record, id uint64, cut int64) (Group, error) {
	var parts []groupPart
	for _, r := range records {
		if g, ok := r.group(id); ok {
			parts = append(parts, groupPart{g, r.Cut})
		}
	}
	ended := parts[len(parts)-1].Ended
	if g, found := stateAndLog(parts, cut); found {
		g.Ended = ended
		return g, nil
	}
	slices.SortStableFunc(parts[:len(parts)-1], func(a, b groupPart) int { return cmp.Compare(a.Last, b.Last) })
	if g, found := stateAndLog(parts, cut); found {
		g.Ended = ended
		return g, nil
	}
	// This can happen only if the function restorableStarts has a bug.
	return Group{}, fmt.Errorf("%w: the log of group %d is missing", ErrNotRestorable, id)
}

// stateAndLog returns the latest state at or before the cut, with the log from there through the last part. No state is
// needed if the log is complete from its first entry.
func stateAndLog(parts []groupPart, cut int64) (Group, bool) {
	var log []repository.Stream
	// The streams in log contain all entries after the index logStart.
	logStart := uint64(math.MaxUint64)
	for _, g := range slices.Backward(parts) {
		extendsLog := g.After < logStart && logStart <= g.Last
		if logStart == math.MaxUint64 || extendsLog {
			log = append(slices.Clone(g.Log), log...)
			logStart = g.After
		}
		if g.State.Bytes > 0 && g.Index >= logStart && g.cut <= cut {
			g.Log = log
			return g.Group, true
		}
		if logStart == 0 {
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

func (g *Group) totalBytes() int64 {
	sum := g.State.Bytes
	for _, part := range g.Log {
		sum += part.Bytes
	}
	return sum
}
