package plan

import (
	"maps"
	"slices"
)

// Result is the outcome of a step.
type Result struct {
	Table   Table
	History History
	// Wake is when another step is due even if nothing changes, or 0.
	Wake Millis
}

// Step decides which worker processes own the partitions of an application (see client/partition). It returns the next table
// for the worker self to write, with orders that tell owners to give partitions away. A partition changes hands only after
// its owner has reported it closed, or has died. While the report of a worker is missing, the table is unplanned: workers
// join and leave, but no partition moves. Step does not change its arguments.
func Step(s State, self Self, now Millis) Result {
	p := &planner{clock: clock{now: now, ttl: self.TTL}, wishes: s.Wishes, history: s.History.clone(), number: s.Version + 1}
	old := p.afterDepartures(s, self)
	table := old.withMember(self)
	s.Reports = maps.Collect(maps.All(s.Reports))
	s.Reports[self.Name] = self.Report
	if slices.ContainsFunc(table.Workers, func(e Entry) bool { return s.Reports[e.Name].Lease != e.Lease }) {
		waiting := s.Table.withMember(self)
		waiting.IsPlanned = false
		return Result{Table: waiting, History: s.History}
	}
	if !table.IsPlanned {
		table.beginPlanning()
	}
	if _, isListed := old.Find(self.Report.Lease); !isListed {
		table.keepAtMost(self.Report)
		p.forgive(self.Report.Process)
	}
	receivers := table.releaseConfirmed(s.Reports)
	p.load(s, table)

	p.noteOutcomes()
	p.noteNewPins()
	p.count()
	p.assignOwnerless(receivers)
	p.moveUnserved()
	p.moveServed()

	p.listParked()
	p.judgeHealth()
	table.LongestLoad = p.longestLoad(table.LongestLoad)
	return Result{Table: table, History: p.history, Wake: p.wake}
}

// beginPlanning erases what an unplanned table has in the entries. Their workers may have opened the
// partitions of old orders again.
func (t *Table) beginPlanning() {
	t.IsPlanned = true
	for i := range t.Workers {
		e := &t.Workers[i]
		e.Orders, e.Parked, e.Leaving, e.Aside = nil, nil, e.Leaving && !e.Aside, false
	}
}

// keepAtMost applies the limit of a worker that has just taken over the entry of its name, and so has nothing open.
func (t *Table) keepAtMost(r Report) {
	if i := t.index(r.Lease); i >= 0 && r.MaxPartitions > 0 && len(t.Workers[i].Partitions) > r.MaxPartitions {
		t.Workers[i].Partitions = t.Workers[i].Partitions[:r.MaxPartitions]
	}
}

// releaseConfirmed takes the partitions of confirmed orders from their workers, and returns who should get each.
func (t *Table) releaseConfirmed(reports map[string]Report) (receivers map[int]string) {
	receivers = make(map[int]string)
	for i := range t.Workers {
		e := &t.Workers[i]
		var released []int
		for _, o := range e.Orders {
			if slices.Contains(reports[e.Name].Closed, o) {
				released, receivers[o.Partition] = append(released, o.Partition), o.To
			}
		}
		e.release(released)
	}
	return receivers
}

// longestLoad returns the next Head.LongestLoad. Small changes are not worth a write that reaches all callers. It falls only
// while all partitions are open, because only then do the reports cover the slowest one.
func (p *planner) longestLoad(stored Millis) Millis {
	var longest Millis
	for _, w := range p.workers {
		longest = max(longest, w.report.LongestLoad)
	}
	areAllOpen := !slices.ContainsFunc(p.partitions, func(pt partition) bool { return pt.phase != open })
	if longest > stored*3/2 || (longest < stored/2 && areAllOpen) {
		return longest
	}
	return stored
}
