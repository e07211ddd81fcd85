package plan

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// The tests of client/partition run the common failures with real workers. These are the rarer rules.

// settled returns a set of 96 partitions at rest.
func settled(t *testing.T, names ...string) *model {
	m := newModel(t, 96)
	for _, name := range names {
		m.start(name)
	}
	m.settle()
	return m
}

func wantShares(t *testing.T, m *model, want ...int) {
	t.Helper()
	if got := m.shares(); !slices.Equal(got, want) {
		t.Fatalf("the workers serve %v partitions, want %v: %+v", got, want, m.state)
	}
}

// reopen makes the owner of a partition load it again.
func (m *model) reopen(id int) { m.running[m.owners()[id]].holdings[id] = isLoading }

func onPartition(id int, o outcome) func(*process, int) outcome {
	return func(_ *process, loaded int) outcome {
		if loaded == id {
			return o
		}
		return succeeds
	}
}

func TestSharesFollowWeightsAndLimits(t *testing.T) {
	m := newModel(t, 96)
	m.start("a").Report.MaxPartitions = 10
	m.settle()
	wantShares(t, m, 10)
	m.start("b").Report.Weight = 3
	m.start("c")
	m.settle()
	wantShares(t, m, 10, 65, 21)
	m.start("b").Report.MaxPartitions = 20
	m.settle()
	wantShares(t, m, 10, 20, 66)
	m.running["c"].Report.Draining = true
	m.settle()
	if wantShares(t, m, 10, 20, 66); !m.entry("c").Blocked {
		t.Error("a drain without room is not blocked")
	}
}

// Release 0.6.0 stored entries without reports, and a head that has only the number of partitions.
func TestWorkersTakeOverATableWithoutReports(t *testing.T) {
	m := newModel(t, 6)
	m.write(Table{Head: Head{Partitions: 6}, Workers: []Entry{
		{Name: "a", Lease: 101, Rank: 1, Partitions: []int{0, 1}},
		{Name: "leaving", Lease: 102, Rank: 2, Leaving: true, Partitions: []int{2}},
		{Name: "gone", Lease: 103, Rank: 3, Partitions: []int{3, 4}},
	}})
	a := m.start("a")
	before := m.owners()
	m.write(Step(m.state, a.Self, m.now).Table)
	if m.state.Table.IsPlanned || !slices.Equal(m.owners(), before) || m.entry("a").Lease != a.Report.Lease {
		t.Fatalf("the table is %+v, want that a joins, and nothing moves until the other leases have ended", m.state.Table)
	}
	m.start("b")
	m.settle()
	wantShares(t, m, 3, 3)
	m.checkAtRest()
}

func TestMovesStopIfNothingCanBeOpened(t *testing.T) {
	m := settled(t, "a", "b", "c", "d")
	m.now += windowLife * modelTTL
	m.outcome = func(*process, int) outcome { return fails }
	m.running["a"].Report.Draining = true
	m.pass(100)
	if unserved := m.unserved(); len(unserved) != movedMax+1 {
		t.Errorf("%d partitions are unserved after 100 TTLs, want the first %d and one trial", len(unserved), movedMax)
	}
	m.outcome = nil
	m.pass(restMax)
	wantShares(t, m, 0, 32, 32, 32)
}

func TestAFailedPartitionReturnsToADrainingWorker(t *testing.T) {
	m := settled(t, "a")
	m.outcome = func(p *process, _ int) outcome {
		if p.Name == "a" {
			return succeeds
		}
		return fails
	}
	m.start("b")
	m.start("c")
	m.running["a"].Report.Draining = true
	m.pass(10)
	wantShares(t, m, 96, 0, 0)
}

// Workers that die together are removed one by one. Meanwhile the dead get partitions, but never load them.
func TestDeadWorkersParkNothing(t *testing.T) {
	m := settled(t, "a", "b", "c", "d", "e", "f")
	for _, name := range []string{"b", "c", "d", "e"} {
		delete(m.running, name)
	}
	m.settle()
	if wantShares(t, m, 48, 48); m.state.History.Newcomers.Count > 0 {
		t.Errorf("the deaths count as failures: %+v", m.state.History)
	}
}

// parked returns a set in which partition 0 has killed two of four workers.
func parked(t *testing.T) *model {
	m := settled(t, "a", "b", "c", "d")
	m.outcome = onPartition(0, crashes)
	m.reopen(0)
	m.settle()
	if m.deaths != 2 || !slices.Equal(m.unserved(), []int{0}) || !slices.Equal(m.entry(m.owners()[0]).Parked, []int{0}) {
		t.Fatalf("%d workers have died, and %v are unserved: %+v", m.deaths, m.unserved(), m.state)
	}
	return m
}

func TestOnlyEmptyNewcomersTryAParkedPartition(t *testing.T) {
	m := parked(t)
	for range 100 {
		m.pass(1)
		newcomer := m.start("new")
		m.settle()
		newcomer.Report.IsLeaving = true
	}
	if trials := m.state.History.Troubles[0].Next.Count - 1; m.deaths != 2 || trials != 6 {
		t.Errorf("%d serving workers have died in %d trials, want 2 and 6", m.deaths, trials)
	}
	m.outcome = nil
	m.pass(64)
	m.start("newer")
	m.settle()
	m.checkAtRest()
}

func TestAPinForcesOneTrial(t *testing.T) {
	m := parked(t)
	victim := m.all()[0].Name
	m.pin(0, victim)
	m.settle()
	for range 10 {
		if m.running[victim] == nil {
			m.start(victim)
		}
		m.pass(1)
	}
	if m.deaths != 3 || m.running[victim] == nil {
		t.Fatalf("%d serving workers have died, want one more for the pin", m.deaths)
	}
	m.outcome = nil
	m.pin(0, victim)
	m.settle()
	m.checkAtRest()
}

func TestAWorkerThatReturnsWasNoVictim(t *testing.T) {
	m := settled(t, "a", "b", "c", "d")
	first := m.running[m.owners()[0]]
	m.outcome = onPartition(0, crashes)
	m.reopen(0)
	m.settle()
	m.outcome, m.running[first.Name] = nil, first
	m.loseLease(first)
	m.settle()
	m.checkAtRest()
}

func TestSuspectsLoadSingly(t *testing.T) {
	m := settled(t, "a", "b", "c", "d")
	for id := range m.running["a"].holdings {
		m.reopen(id)
	}
	m.outcome = onPartition(m.entry("a").Partitions[0], crashes)
	m.settle()
	if m.deaths > 2 || len(m.unserved()) != 1 {
		t.Errorf("%d serving workers have died, and %v are unserved", m.deaths, m.unserved())
	}
}

func TestANameThatDiedWhileLoadingKeepsNothing(t *testing.T) {
	m := settled(t, "a", "b")
	m.reopen(m.entry("b").Partitions[0])
	m.report(m.running["b"])
	m.start("b")
	m.settle()
	wantShares(t, m, 96, 0)
	m.pass(1)
	wantShares(t, m, 48, 48)
}

func TestNewcomersTryInTurnAfterAFailure(t *testing.T) {
	m := settled(t, "a")
	m.outcome = func(p *process, _ int) outcome {
		return map[string]outcome{"a": succeeds, "b": fails, "c": hangs, "d": hangs, "e": hangs}[p.Name]
	}
	m.start("b")
	m.settle()
	delete(m.running, "b")
	m.start("c")
	m.start("d")
	m.start("e")
	m.settle()
	wantShares(t, m, 96, 0, 0, 0)
	m.pass(1)
	wantShares(t, m, 95, 0, 0, 0)
}

func TestManyNewcomersNeedFewTurns(t *testing.T) {
	m := settled(t, "a")
	for i := range 95 {
		m.start(fmt.Sprint(i))
	}
	m.outcome = hangsAlways
	var served []int
	for len(served) < 8 {
		m.settle()
		for _, p := range m.all() {
			for _, id := range p.with(isLoading) {
				m.finishLoad(p, id)
			}
		}
		served = append(served, m.partitions-len(m.running["a"].holdings))
	}
	if want := []int{1, 3, 7, 15, 31, 63, 95, 95}; !slices.Equal(served, want) {
		t.Errorf("the newcomers serve %v after each load, want %v", served, want)
	}
}

func TestAFailureOverridesAPin(t *testing.T) {
	m := settled(t, "a", "b")
	id, trials := m.entry("a").Partitions[0], 0
	m.outcome = func(p *process, loaded int) outcome {
		if p.Name != "b" || loaded != id {
			return succeeds
		}
		if p.holdings[id] == isLoading {
			trials++
		}
		return fails
	}
	m.pin(id, "b")
	if m.pass(100); len(m.unserved()) > 0 || trials != 7 {
		t.Errorf("after %d trials, %v are unserved; want 7 and none", trials, m.unserved())
	}
}

func TestTheHistoryIsBounded(t *testing.T) {
	m := newModel(t, troublesMax+100)
	m.outcome = func(*process, int) outcome { return fails }
	m.start("a")
	m.settle()
	if n := len(m.state.History.Troubles); n != troublesMax {
		t.Errorf("the history has %d partitions", n)
	}
	m.outcome = func(p *process, _ int) outcome { return map[string]outcome{"a": fails}[p.Name] }
	m.start("b")
	m.settle()
	wantShares(t, m, 0, troublesMax+100)
}

func TestAFullHistoryDoesNotHideABadNewcomer(t *testing.T) {
	m := newModel(t, 2*troublesMax)
	m.outcome = func(p *process, id int) outcome {
		if p.Name == "bad" || id <= troublesMax {
			return fails
		}
		return succeeds
	}
	m.start("a")
	m.settle()
	m.start("bad")
	m.pass(3)
	if wantShares(t, m, troublesMax-1, 0); m.entry("bad").Health != Failing {
		t.Errorf("the newcomer is %q", m.entry("bad").Health)
	}
}

func hangsAlways(*process, int) outcome { return hangs }

func TestTheHeirOfALeavingWorkerIsNoSpare(t *testing.T) {
	m := settled(t, "a", "b")
	delete(m.running, "b")
	m.settle()
	m.running["a"].Report.IsLeaving = true
	m.step(m.running["a"], true /* seesLatestReports */)
	m.outcome = hangsAlways
	m.step(m.start("b"), true /* seesLatestReports */)
	if m.settle(); m.entry("b").Health != Starting {
		t.Errorf("the newcomer is %q", m.entry("b").Health)
	}
}

func TestThePlannerFollowsReportedDepartures(t *testing.T) {
	m := settled(t, "a", "b", "c", "d")
	delete(m.running, "c")
	m.report(m.running["b"])
	m.running["d"].Report.IsLeaving = true
	m.report(m.running["d"])
	m.work(m.running["d"], m.entry("d").Partitions[0])
	m.report(m.running["d"])
	m.step(m.running["a"], true /* seesLatestReports */)
	if table := m.state.Table; len(table.Workers) != 3 || len(m.entry("d").Partitions) != 23 || len(table.Lost) != 1 {
		t.Errorf("got %+v", table)
	}
}

func TestAProvenWorkerGetsAtMostTwiceItsShare(t *testing.T) {
	m := settled(t, "a", "b", "c", "d")
	m.outcome = hangsAlways
	for _, name := range []string{"b", "c", "d"} {
		m.running[name].Report.IsLeaving = true
		m.start(name + "2")
	}
	if m.settle(); len(m.entry("a").Partitions) > 64 {
		t.Errorf("the worker has %d partitions", len(m.entry("a").Partitions))
	}
}

func TestUnopenedPartitionsMoveAtOnce(t *testing.T) {
	m := newModel(t, 96)
	m.outcome = hangsAlways
	for _, name := range []string{"a", "b", "c", "d"} {
		m.start(name)
		m.settle()
	}
	for _, e := range m.state.Table.Workers {
		if len(e.Partitions) != 24 {
			t.Errorf("%s has %d partitions", e.Name, len(e.Partitions))
		}
	}
}

func TestTheLongestLoadOutlastsItsWorker(t *testing.T) {
	m := settled(t, "a", "b")
	m.running["b"].Report.LongestLoad = 1000
	m.settle()
	m.outcome = hangsAlways
	m.running["b"].Report.IsLeaving = true
	if m.settle(); m.state.Table.LongestLoad != 1000 {
		t.Errorf("the longest load is %d while the partitions are loading", m.state.Table.LongestLoad)
	}
	m.outcome = nil
	if m.settle(); m.state.Table.LongestLoad != 1 {
		t.Errorf("the longest load is %d after all have been loaded quickly", m.state.Table.LongestLoad)
	}
}

func TestAWrongClockDoesNotProlongARest(t *testing.T) {
	m := settled(t, "a")
	m.outcome = func(p *process, _ int) outcome { return map[string]outcome{"b": fails}[p.Name] }
	m.start("b")
	m.settle()
	m.outcome = nil
	m.now -= 1000 * modelTTL
	m.settle()
	wantShares(t, m, 48, 48)
}

func TestNonsenseInTheStateCausesNoPanic(t *testing.T) {
	m := settled(t, "a", "b")
	ids := []int{-1, 96, 1 << 40}
	s := m.state
	s.Reports["b"] = Report{Lease: s.Reports["b"].Lease, Weight: -1, MaxPartitions: -1, Window: -1, Loading: ids, Open: ids, Failed: ids}
	s.History = History{Moved: ids, Troubles: map[int]Trouble{}, Newcomers: Wait{Count: -5}}
	s.Wishes.Pins = map[int]Pin{}
	for _, id := range ids {
		s.History.Troubles[id], s.Wishes.Pins[id] = Trouble{IsParked: true}, Pin{Worker: "a", Number: 1}
		s.Table.Workers[1].Orders = append(s.Table.Workers[1].Orders, Order{Partition: id, To: "a"})
	}
	if r := Step(s, m.running["a"].Self, m.now); len(r.History.Troubles) > 0 {
		t.Errorf("the history keeps partitions that do not exist: %+v", r.History)
	}
}

func TestTheWindowFollowsTheLoads(t *testing.T) {
	// A load takes longer than a window counts.
	const slow = 100 * time.Second
	for name, c := range map[string]struct {
		// took returns the time of a batch's load with the given position, from 1 on.
		took func(position int) time.Duration
		want string
	}{
		"parallel":         {func(int) time.Duration { return slow }, "[1 2 4 8 16 32]"},
		"serial":           {func(n int) time.Duration { return time.Duration(n) * slow }, "[1 2 1 2 1 2]"},
		"four at a time":   {func(n int) time.Duration { return time.Duration((n+3)/4) * slow }, "[1 2 4 8 4 8]"},
		"serial but quick": {func(n int) time.Duration { return time.Duration(n) * 10 * time.Millisecond }, "[1 2 4 8 16 8]"},
	} {
		var p Pace
		var windows []int
		var now Millis
		for range 6 {
			window, _ := p.Window()
			windows = append(windows, window)
			for n := range window {
				p.Loaded(c.took(n+1), window == 1, now+MillisOf(c.took(n+1)), modelTTL)
			}
			now += MillisOf(c.took(window))
		}
		if got := fmt.Sprint(windows); got != c.want {
			t.Errorf("%s: the windows are %s, want %s", name, got, c.want)
		}
	}
}

// BenchmarkAStepOfALargeSet doubles the workers of the largest set.
func BenchmarkAStepOfALargeSet(b *testing.B) {
	s := State{Table: Table{Head: Head{Partitions: 16_384, IsPlanned: true}}, Reports: make(map[string]Report)}
	for i := range 200 {
		e := Entry{Name: fmt.Sprint(i), Lease: uint64(i + 1), Rank: uint64(i + 1)}
		for id := i; i < 100 && id < s.Table.Partitions; id += 100 {
			e.Partitions = append(e.Partitions, id)
		}
		s.Table.Workers = append(s.Table.Workers, e)
		s.Reports[e.Name] = Report{Lease: e.Lease, Process: ProcessID(e.Lease), Loads: 1, Open: e.Partitions}
	}
	for b.Loop() {
		Step(s, Self{Name: "0", Report: s.Reports["0"], TTL: modelTTL}, 0 /* now */)
	}
}
