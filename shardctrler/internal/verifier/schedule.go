package verifier

import (
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// A pass, the comparison of all keys of a group, is paced to take about 1/passesPerPeriod of the period (the
	// setting verify-every). The rest is a reserve for outages and wrong estimates.
	passesPerPeriod = 3
	// passesPerReport and savedKeyMax limit the size of the log entry that saves the progress: its number of passes,
	// and the bytes of the key at which each continues. A longer key is truncated, so the next leader compares some
	// records again.
	passesPerReport = 256
	savedKeyMax     = 1024
	// clockSkewMax is how far a recorded time may lie in the future before it counts as wrong.
	clockSkewMax = time.Minute
)

// schedule decides which key range of which group the background comparison takes next. It does no I/O. It starts from
// the records of the config group, so that the next leader continues the passes of this one.
//
// All waits use the monotonic clock. The cluster's clock only says whether a recorded pass is older than the period.
type schedule struct {
	period time.Duration
	groups map[raft.GroupID]*scheduledGroup
	// cursor is the index of the group that is considered first, so that none starves.
	cursor int
	// spacedUntil delays new passes and retries, so that thousands of groups do not wake at once.
	spacedUntil time.Time
}

type scheduledGroup struct {
	// pass covers only the ranges in which all replicas were equal. It is in progress if the field active is true.
	pass   topology.Pass
	active bool
	// running is true while a range is being compared.
	running bool
	// unsaved is the progress that the config group has not recorded yet, or nil.
	unsaved *topology.Pass
	// due is the earliest time for the next range of the pass, or for the next pass.
	due time.Time
	// failures counts the failed attempts to compare the range at pass.Next.
	failures int
	// lookahead is a second pass that continues with the available replicas while the main pass is stuck. It
	// does not count as verification. Without it, a dead node or a lost record would hide all damage in later ranges.
	// lookaheadDue is the earliest time for its next range.
	lookahead    topology.Pass
	lookaheadDue time.Time
}

// scheduledRange is a range to compare. After the comparison, result holds the response, or nil if it failed.
type scheduledRange struct {
	group       raft.GroupID
	from        string
	isLookahead bool
	began       time.Time
	result      *flotillav1.CompareRangeResponse
}

func newSchedule(period time.Duration) *schedule {
	return &schedule{period: period, groups: make(map[raft.GroupID]*scheduledGroup)}
}

// next returns a range that is due, or else how long to wait at most. clusterMs is the cluster's time in Unix
// milliseconds.
func (s *schedule) next(state *topology.State, now time.Time, clusterMs int64) (*scheduledRange, time.Duration) {
	soonest := s.period
	for range state.Groups {
		s.cursor = (s.cursor + 1) % len(state.Groups)
		record := state.Comparison(state.Groups[s.cursor].ID)
		g := s.group(record, clusterMs)
		if g.running {
			continue
		}
		wait, needsSpacing := max(0, g.due.Sub(now)), !g.active || g.failures > 0
		if needsSpacing {
			wait = max(wait, s.spacedUntil.Sub(now))
		}
		if !g.active {
			wait = max(wait, s.untilStale(record, clusterMs))
		}
		if g.lookahead.Next != "" {
			if !now.Before(g.lookaheadDue) {
				g.running = true
				return &scheduledRange{group: record.Group, from: g.lookahead.Next, isLookahead: true, began: now}, 0
			}
			soonest = min(soonest, g.lookaheadDue.Sub(now))
		}
		if wait > 0 {
			soonest = min(soonest, wait)
			continue
		}
		if needsSpacing {
			s.spacedUntil = now.Add(min(time.Second, s.period/passesPerPeriod/time.Duration(len(state.Groups))))
		}
		if !g.active || g.pass.Next == "" {
			g.pass = topology.Pass{Group: record.Group, Began: clusterMs}
		}
		g.active = true
		g.running = true
		return &scheduledRange{group: record.Group, from: g.pass.Next, began: now}, 0
	}
	return nil, soonest
}

// group returns the progress of a group. It drops the current pass if an operator has started and completed a
// comparison since the pass began, or if the pass's start time lies in the future.
func (s *schedule) group(record topology.Comparison, clusterMs int64) *scheduledGroup {
	g := s.groups[record.Group]
	if g == nil {
		g = &scheduledGroup{pass: record.Pass, active: record.Next != ""}
		s.groups[record.Group] = g
	}
	overtaken := g.pass.Began < record.Verified && record.Verified <= clusterMs
	if g.active && !g.running && (overtaken || g.pass.Began > clusterMs+clockSkewMax.Milliseconds()) {
		*g = scheduledGroup{}
	}
	return g
}

// untilStale returns the time until the last complete pass of a group is older than the period. It returns 0 if there
// is no such pass, if its time lies in the future, or if the group has a dispute.
func (s *schedule) untilStale(record topology.Comparison, clusterMs int64) time.Duration {
	age := clusterMs - record.Verified
	if record.Verified == 0 || record.Disputed != 0 || age < -clockSkewMax.Milliseconds() {
		return 0
	}
	return time.Duration(max(0, s.period.Milliseconds()-age)) * time.Millisecond
}

// finish records the result of a range. groupBytes is an estimate of the group's bytes, or 0.
func (s *schedule) finish(r *scheduledRange, groupBytes int64, now time.Time) {
	g := s.groups[r.group]
	g.running = false
	retryBackoff := backoff.Backoff{First: min(10*time.Second, s.period/30), Max: min(15*time.Minute, s.period/passesPerPeriod)}
	switch {
	case r.isLookahead && r.result == nil:
		g.lookaheadDue = now.Add(retryBackoff.Max)
	case r.isLookahead:
		g.lookaheadDue = s.advance(&g.lookahead, r, groupBytes)
	case verdicts(r.result.GetVerdicts()).allEqual():
		g.due = s.advance(&g.pass, r, groupBytes)
		g.active = g.pass.Next != ""
		g.failures = 0
		g.lookahead = topology.Pass{}
		saved := g.pass
		saved.Next = saved.Next[:min(len(saved.Next), savedKeyMax)]
		g.unsaved = &saved
	default:
		g.due = now.Add(retryBackoff.Delay(g.failures))
		g.failures++
		if r.result != nil && g.lookahead.Next == "" && !now.Before(g.lookaheadDue) {
			g.lookahead = g.pass
			g.lookaheadDue = s.advance(&g.lookahead, r, groupBytes)
		}
	}
}

// advance moves a pass past a range, and returns when it may continue. If the group turns out to be larger than its
// estimate, the pace increases with the bytes compared so far, so that the pass still ends in time.
func (s *schedule) advance(p *topology.Pass, r *scheduledRange, groupBytes int64) time.Time {
	p.Next = string(r.result.Next)
	p.Bytes += r.result.Bytes
	if p.Next == "" {
		return r.began.Add(s.period / passesPerPeriod)
	}
	if p.Bytes >= groupBytes {
		groupBytes = 8*p.Bytes + 1
	}
	return r.began.Add(time.Duration(float64(s.period/passesPerPeriod) * float64(r.result.Bytes) / float64(groupBytes)))
}

// unsavedPasses returns the progress that the config group has not recorded yet. It also forgets the groups that no
// longer exist.
func (s *schedule) unsavedPasses(state *topology.State) (passes []topology.Pass) {
	for _, id := range slices.Sorted(maps.Keys(s.groups)) {
		g := s.groups[id]
		if _, exists := state.Group(id); !exists && !g.running {
			delete(s.groups, id)
		} else if g.unsaved != nil && len(passes) < passesPerReport {
			passes = append(passes, *g.unsaved)
		}
	}
	return passes
}

// markSaved must be called when the config group has recorded the result of unsavedPasses. No other method may be
// called in between.
func (s *schedule) markSaved(passes []topology.Pass) {
	for _, p := range passes {
		s.groups[p.Group].unsaved = nil
	}
}
