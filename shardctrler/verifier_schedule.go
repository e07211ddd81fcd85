package shardctrler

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
	// A pass, the comparison of all keys of a group, takes about 1/passesPerPeriod of the period. The rest is a reserve for
	// outages and wrong estimates.
	passesPerPeriod = 3
	// passesPerReport and savedKeyMax bound a log entry. A pass that continues at a truncated key repeats some
	// records.
	passesPerReport = 256
	savedKeyMax     = 1024
	// clockSkewMax is how far a recorded time may lie in the future before it counts as wrong.
	clockSkewMax = time.Minute
)

// schedule decides which range of which group the background comparison takes next. It does no I/O. It starts from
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
	// The field ahead is a second pass that continues with the available replicas while the main pass is stuck. It
	// does not count as verification. Without it, a dead node or a lost record would hide all damage in later ranges.
	// aheadDue is the earliest time for its next range.
	ahead    topology.Pass
	aheadDue time.Time
}

// scheduledRange is a range to compare. After the comparison, result holds the response, or nil if it failed.
type scheduledRange struct {
	group  raft.GroupID
	from   string
	ahead  bool
	began  time.Time
	result *flotillav1.CompareRangeResponse
}

func newSchedule(period time.Duration) *schedule {
	return &schedule{period: period, groups: make(map[raft.GroupID]*scheduledGroup)}
}

// next returns a range that is due, or else how long to wait at most. clock is the cluster's time.
func (s *schedule) next(state *topology.State, now time.Time, clock int64) (*scheduledRange, time.Duration) {
	soonest := s.period
	for range state.Groups {
		s.cursor = (s.cursor + 1) % len(state.Groups)
		record := state.Comparison(state.Groups[s.cursor].ID)
		g := s.group(record, clock)
		if g.running {
			continue
		}
		wait, needsSpacing := max(0, g.due.Sub(now)), !g.active || g.failures > 0
		if needsSpacing {
			wait = max(wait, s.spacedUntil.Sub(now))
		}
		if !g.active {
			wait = max(wait, s.untilStale(record, clock))
		}
		if g.ahead.Next != "" {
			if !now.Before(g.aheadDue) {
				g.running = true
				return &scheduledRange{group: record.Group, from: g.ahead.Next, ahead: true, began: now}, 0
			}
			soonest = min(soonest, g.aheadDue.Sub(now))
		}
		if wait > 0 {
			soonest = min(soonest, wait)
			continue
		}
		if needsSpacing {
			s.spacedUntil = now.Add(min(time.Second, s.period/passesPerPeriod/time.Duration(len(state.Groups))))
		}
		if !g.active || g.pass.Next == "" {
			g.pass = topology.Pass{Group: record.Group, Began: clock}
		}
		g.active = true
		g.running = true
		return &scheduledRange{group: record.Group, from: g.pass.Next, began: now}, 0
	}
	return nil, soonest
}

// group returns the progress of a group. It drops a pass that an operator's comparison has overtaken, or that began in
// the future.
func (s *schedule) group(record topology.Comparison, clock int64) *scheduledGroup {
	g := s.groups[record.Group]
	if g == nil {
		g = &scheduledGroup{pass: record.Pass, active: record.Next != ""}
		s.groups[record.Group] = g
	}
	overtaken := g.pass.Began < record.Verified && record.Verified <= clock
	if g.active && !g.running && (overtaken || g.pass.Began > clock+clockSkewMax.Milliseconds()) {
		*g = scheduledGroup{}
	}
	return g
}

// untilStale returns how long the last complete pass of a group stays recent enough.
func (s *schedule) untilStale(record topology.Comparison, clock int64) time.Duration {
	age := clock - record.Verified
	if record.Verified == 0 || record.Disputed != 0 || age < -clockSkewMax.Milliseconds() {
		return 0
	}
	return time.Duration(max(0, s.period.Milliseconds()-age)) * time.Millisecond
}

// finish records the result of a range. size is an estimate of the group's bytes, or 0.
func (s *schedule) finish(r *scheduledRange, size int64, now time.Time) {
	g := s.groups[r.group]
	g.running = false
	retries := backoff.Backoff{First: min(10*time.Second, s.period/30), Most: min(15*time.Minute, s.period/passesPerPeriod)}
	switch {
	case r.ahead && r.result == nil:
		g.aheadDue = now.Add(retries.Most)
	case r.ahead:
		g.aheadDue = s.advance(&g.ahead, r, size)
	case verdicts(r.result.GetVerdicts()).allEqual():
		g.due = s.advance(&g.pass, r, size)
		g.active = g.pass.Next != ""
		g.failures = 0
		g.ahead = topology.Pass{}
		saved := g.pass
		saved.Next = saved.Next[:min(len(saved.Next), savedKeyMax)]
		g.unsaved = &saved
	default:
		g.due = now.Add(retries.Wait(g.failures))
		g.failures++
		if r.result != nil && g.ahead.Next == "" && !now.Before(g.aheadDue) {
			g.ahead = g.pass
			g.aheadDue = s.advance(&g.ahead, r, size)
		}
	}
}

// advance moves a pass past a range, and returns when it may continue. If the group turns out to be larger than its
// estimate, the pace increases with the bytes compared so far, so that the pass still ends in time.
func (s *schedule) advance(p *topology.Pass, r *scheduledRange, size int64) time.Time {
	p.Next = string(r.result.Next)
	p.Bytes += r.result.Bytes
	if p.Next == "" {
		return r.began.Add(s.period / passesPerPeriod)
	}
	if p.Bytes >= size {
		size = 8*p.Bytes + 1
	}
	return r.began.Add(time.Duration(float64(s.period/passesPerPeriod) * float64(r.result.Bytes) / float64(size)))
}

// unsaved returns the progress that the config group has not recorded yet. It also forgets the groups that no
// longer exist.
func (s *schedule) unsaved(state *topology.State) (passes []topology.Pass) {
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

// saved must be called when the config group has recorded the result of the method unsaved, before any other method.
func (s *schedule) saved(passes []topology.Pass) {
	for _, p := range passes {
		s.groups[p.Group].unsaved = nil
	}
}
