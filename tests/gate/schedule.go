package main

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// schedule divides a budget of time among jobs that should each pass several times. Edited tests come first, and run
// once even if that exceeds the budget. Affected tests get the time that is left.
type schedule struct {
	edited, affected []*repetition
	times            int
	left             time.Duration
}

// repetition is the progress of one job.
type repetition struct {
	job    tiers.Job
	passes int
	// spent is the time of all passes, and cost is the expected time of the next one.
	spent, cost time.Duration
}

func newSchedule(change tiers.Change, times int, budget time.Duration) *schedule {
	begin := func(jobs []tiers.Job) (list []*repetition) {
		for _, job := range jobs {
			list = append(list, &repetition{job: job, cost: job.Estimate})
		}
		return list
	}
	return &schedule{edited: begin(change.Edited), affected: begin(change.Affected), times: times, left: budget}
}

// next returns the job to run and how often, or nil at the end. It prefers the job that has had the least time, so that
// a slow job does not keep quick ones from their passes.
func (s *schedule) next() (chosen *repetition, count int) {
	if i := slices.IndexFunc(s.edited, func(r *repetition) bool { return r.passes == 0 }); i >= 0 {
		return s.edited[i], 1
	}
	for _, list := range [][]*repetition{s.edited, s.affected} {
		for _, r := range list {
			if n := s.countFor(r); n > 0 && (chosen == nil || r.spent < chosen.spent) {
				chosen, count = r, n
			}
		}
		if chosen != nil {
			break
		}
	}
	return chosen, count
}

// countFor returns how many passes the next run of a job may have. Each run links the tests anew, so the counts double.
func (s *schedule) countFor(r *repetition) int {
	affordable := int(s.left / max(r.cost, time.Millisecond))
	return min(r.passes+1, s.times-r.passes, affordable)
}

// record notes a run that has passed.
func (s *schedule) record(r *repetition, count int, took time.Duration) {
	r.passes += count
	r.spent += took
	r.cost = took / time.Duration(count)
	s.left -= took
}

func (s *schedule) print(out io.Writer) {
	all := slices.Concat(s.edited, s.affected)
	if len(all) == 0 {
		fmt.Fprintln(out, "== no test was added or edited")
		return
	}
	fmt.Fprintln(out, "== passes")
	for _, r := range all {
		fmt.Fprintf(out, "%4d of %d  %s\n", r.passes, s.times, describe(r.job))
	}
}
