package plan

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

var drawName = rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f"})

func TestAChangeMovesAsFewPartitionsAsPossible(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t, rapid.IntRange(6, 40).Draw(t, "partitions"))
		m.start("first")
		m.settle()
		for range 8 {
			name, want := drawName.Draw(t, "worker"), 0
			switch event := rapid.SampledFrom([]string{"restart", "die", "leave", "drain"}).Draw(t, "event"); {
			case m.running[name] == nil && len(m.running) == m.partitions:
			case m.running[name] == nil:
				m.start(name)
				want = m.partitions / len(m.running)
			case event == "restart":
				m.start(name)
			default:
				want = len(m.entry(name).Partitions)
				m.running[name].Report.IsLeaving, m.running[name].Report.Draining = event == "leave", event == "drain"
				if event == "die" {
					delete(m.running, name)
				}
			}
			if moves := m.settle(); moves != want {
				t.Fatalf("%d partitions have moved, want %d: %+v", moves, want, m.state.Table)
			}
			maps.DeleteFunc(m.running, func(_ string, p *process) bool { return p.Report.Draining })
			m.settle()
			m.checkAtRest()
		}
	})
}

// TestAnyHistoryEndsWell mixes all events with lagging mirrors and failing loads. The model checks that no partition has two
// holders. Once the faults have ended, the set must come to rest in the right state.
func TestAnyHistoryEndsWell(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t, rapid.IntRange(1, 12).Draw(t, "partitions"))
		m.outcome = func(*process, int) outcome {
			return rapid.SampledFrom([]outcome{succeeds, succeeds, succeeds, fails, fails, crashes}).Draw(t, "outcome")
		}
		for range 400 {
			if len(m.running) < 2 || rapid.IntRange(0, 9).Draw(t, "kind") == 9 {
				m.disturb(t)
			} else {
				m.proceed(t)
			}
		}
		m.outcome = nil
		m.start("z")
		m.pass(2 * restMax)
		for id, trouble := range m.state.History.Troubles {
			if trouble.IsParked {
				m.pin(id, "z")
			}
		}
		m.pass(2 * restMax)
		m.checkAtRest()
	})
}

// disturb starts or stops a worker, or lets an operator or time act.
func (m *model) disturb(t *rapid.T) {
	name := drawName.Draw(t, "worker")
	p := m.running[name]
	switch event := rapid.IntRange(0, 9).Draw(t, "event"); {
	case p == nil || event == 0:
		p = m.start(name)
		p.Report.Weight, p.Report.MaxPartitions = rapid.IntRange(1, 3).Draw(t, "weight"), rapid.IntRange(0, 4).Draw(t, "limit")
	case event == 1:
		delete(m.running, name)
	case event == 2:
		p.Report.IsLeaving = true
	case event == 3:
		p.Report.Draining = true
	case event == 4:
		m.loseLease(p)
	case event == 5:
		m.pin(rapid.IntRange(0, m.partitions-1).Draw(t, "partition"), name)
	case event == 6:
		m.state.Wishes.Drained = rapid.SliceOfN(drawName, 0, 2).Draw(t, "drained")
	case event == 7:
		delete(m.state.Reports, name)
	default:
		m.now += Millis(rapid.IntRange(-2, 8).Draw(t, "ttls")) * modelTTL
	}
}

// proceed lets one worker do one thing.
func (m *model) proceed(t *rapid.T) {
	p := rapid.SampledFrom(m.all()).Draw(t, "process")
	switch rapid.IntRange(0, 5).Draw(t, "action") {
	case 0:
		p.version = min(p.version+1, m.state.Version)
		m.obey(p)
	case 1:
		m.report(p)
	case 2, 3:
		if len(p.holdings) > 0 {
			m.work(p, rapid.SampledFrom(slices.Sorted(maps.Keys(p.holdings))).Draw(t, "partition"))
		}
	default:
		p.version = m.state.Version
		m.step(p, rapid.Bool().Draw(t, "latest"))
	}
}

// checkAtRest checks a planned set without faults, in which some worker has no limit and stays.
func (m *model) checkAtRest() {
	m.t.Helper()
	s := m.state
	if len(s.Table.Workers) != len(m.running) || len(m.unserved()) > 0 || len(s.History.Troubles) > 0 {
		m.t.Fatalf("%d workers run, and nobody serves %v: %+v", len(m.running), m.unserved(), s)
	}
	hasRoom := func(p *process) bool {
		return p.Report.MaxPartitions == 0 || len(p.holdings) < p.Report.MaxPartitions
	}
	isDrained := func(p *process) bool { return p.Report.Draining || slices.Contains(s.Wishes.Drained, p.Name) }
	for id, owner := range m.owners() {
		pinned, from := m.running[s.Wishes.Pins[id].Worker], m.running[owner]
		if pinned != nil && pinned != from && !isDrained(pinned) && hasRoom(pinned) {
			m.t.Fatalf("partition %d is not where it is pinned: %+v", id, s)
		}
		if isDrained(from) {
			m.t.Fatalf("%s is drained, but has partition %d: %+v", owner, id, s)
		}
		for _, to := range m.running {
			isBetter := (len(to.holdings)+1)*from.Report.Weight < len(from.holdings)*to.Report.Weight
			if pinned != from && !isDrained(to) && hasRoom(to) && isBetter {
				m.t.Fatalf("partition %d should move from %s to %s: %+v", id, owner, to.Name, s)
			}
		}
	}
	for _, e := range s.Table.Workers {
		if e.Health != Ready || len(e.Orders) > 0 || e.Leaving || e.Blocked {
			m.t.Fatalf("%s is not at rest: %+v", e.Name, s)
		}
	}
}
