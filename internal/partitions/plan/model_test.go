package plan

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

const modelTTL Millis = 10_000

// failer is what the model needs of testing.T and rapid.T.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// model is a set and its workers. Each method is one thing that can happen, so a test chooses their order.
type model struct {
	t          failer
	now        Millis
	partitions int
	// state is what the cluster stores. tables has every version of its table, for workers whose mirrors lag.
	state  State
	tables []Table
	// laggingReports has the reports as of the last step. No step sees older ones.
	laggingReports map[string]Report
	running        map[string]*process
	lastID         uint64
	// wake is that of the last step.
	wake Millis

	// outcome says what a load does. If it is nil, all succeed.
	outcome func(p *process, id int) outcome
	// moves counts how often a partition has got another owner, and deaths the workers that have died of a load while
	// they served other partitions.
	moves, deaths int
}

type outcome int

const (
	succeeds outcome = iota
	fails
	crashes
	hangs
)

type holding int

const (
	isLoading holding = iota
	isOpen
	hasFailed
	isClosing
)

type process struct {
	Self
	// version is that of the table which the process has last seen.
	version  uint64
	holdings map[int]holding
	pace     Pace
}

func newModel(t failer, partitions int) *model {
	return &model{
		t: t, now: 1e12, partitions: partitions, tables: []Table{{}}, running: make(map[string]*process),
		state: State{Set: "s", Reports: make(map[string]Report)},
	}
}

func (m *model) all() (all []*process) {
	for _, name := range slices.Sorted(maps.Keys(m.running)) {
		all = append(all, m.running[name])
	}
	return all
}

// start begins a process. One with the same name is killed.
func (m *model) start(name string) *process {
	m.lastID++
	m.running[name] = &process{
		Self: Self{
			Name: name, Partitions: m.partitions, TTL: modelTTL, Report: Report{Lease: m.lastID, Process: ProcessID(m.lastID), Weight: 1},
		},
		version: m.state.Version, holdings: make(map[int]holding),
	}
	return m.running[name]
}

// loseLease ends a process's lease, and gives it a new one.
func (m *model) loseLease(p *process) {
	m.lastID++
	p.Report.Lease, p.version = m.lastID, m.state.Version
	clear(p.holdings)
}

func (m *model) view(p *process) Table { return m.tables[p.version] }

// obey lets a process open and close partitions as its view says.
func (m *model) obey(p *process) {
	t := m.view(p)
	duties := t.DutiesOf(p.Report.Lease, p.Report.IsLeaving)
	for id := range p.holdings {
		if !slices.Contains(duties.Kept, id) {
			p.holdings[id] = isClosing
		}
	}
	for _, id := range duties.Kept {
		if _, exists := p.holdings[id]; exists {
			continue
		}
		for _, other := range m.running {
			if _, exists := other.holdings[id]; exists {
				m.t.Fatalf("%s opens partition %d, but %s still works on it: %+v", p.Name, id, other.Name, t)
			}
		}
		p.holdings[id] = isLoading
	}
	r := &p.Report
	r.Loading, r.Open, r.Failed, r.Closed = p.with(isLoading), p.with(isOpen), p.with(hasFailed), nil
	r.Window, r.WindowUntil = p.pace.Window()
	for _, o := range duties.Orders {
		if _, exists := p.holdings[o.Partition]; !exists {
			r.Closed = append(r.Closed, o)
		}
	}
	if r.IsLeaving {
		r.Working = p.with(isClosing)
	}
	r.DeadLease = 0
	if successor := t.Successor(r.Lease); m.running[successor.Name] == nil {
		r.DeadLease = successor.Lease
	}
}

func (p *process) with(h holding) (ids []int) {
	for id := range p.holdings {
		if p.holdings[id] == h {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

func (m *model) report(p *process) {
	m.obey(p)
	if _, isListed := m.view(p).Find(p.Report.Lease); isListed {
		m.state.Reports[p.Name] = p.Report
	}
}

// work ends the loading or closing of a partition.
func (m *model) work(p *process, id int) {
	switch h, exists := p.holdings[id]; {
	case !exists || h == isOpen:
		return
	case h == isClosing:
		delete(p.holdings, id)
		return
	}
	result := succeeds
	if m.outcome != nil {
		result = m.outcome(p, id)
	}
	switch result {
	case succeeds:
		m.finishLoad(p, id)
	case fails:
		p.holdings[id] = hasFailed
	case crashes:
		m.report(p)
		if len(p.Report.Open) > 0 {
			m.deaths++
		}
		delete(m.running, p.Name)
	}
}

func (m *model) finishLoad(p *process, id int) {
	p.holdings[id] = isOpen
	p.Report.Loads++
	p.Report.LongestLoad = 1
	p.pace.Loaded(0, true /* wasAlone */, m.now, modelTTL)
}

// step lets a process run a step, and writes the result if its view is the latest.
func (m *model) step(p *process, seesLatestReports bool) {
	m.report(p)
	t := m.view(p)
	_, isListed := t.Find(p.Report.Lease)
	switch {
	case p.Report.IsLeaving && !isListed:
		delete(m.running, p.Name)
	case p.version != m.state.Version:
	default:
		s := m.state
		if !seesLatestReports {
			s.Reports = m.laggingReports
		}
		before := encoded(s)
		r := Step(s, p.Self, m.now)
		if after := encoded(s); after != before {
			m.t.Fatalf("the step has changed its argument from %s to %s", before, after)
		}
		m.checkLimits(r.Table)
		if !isListed {
			m.state.Reports[p.Name] = p.Report
		}
		if m.wake = r.Wake; !r.Table.Equal(t) || encoded(r.History) != encoded(s.History) {
			m.state.History, m.laggingReports = r.History, maps.Clone(m.state.Reports)
		}
		m.write(r.Table)
	}
}

// checkLimits fails if a planned table gives a worker a partition beyond its limit.
func (m *model) checkLimits(next Table) {
	for _, e := range next.Workers {
		old, _ := m.state.Table.Find(e.Lease)
		p := m.running[e.Name]
		if !next.IsPlanned || p == nil || p.Report.Lease != e.Lease || p.Report.MaxPartitions == 0 {
			continue
		}
		if len(e.Partitions) > max(p.Report.MaxPartitions, len(old.Partitions)) {
			m.t.Fatalf("%s gets %v, but its limit is %d", e.Name, e.Partitions, p.Report.MaxPartitions)
		}
	}
}

func (m *model) write(next Table) {
	if next.Equal(m.state.Table) {
		return
	}
	before, count := m.owners(), 0
	m.state.Table = next
	m.state.Version++
	m.tables = append(m.tables, next)
	for _, e := range next.Workers {
		count += len(e.Partitions)
	}
	for id, owner := range m.owners() {
		if owner != "" {
			count--
		}
		if owner != "" && owner != before[id] {
			m.moves++
		}
	}
	if count != 0 {
		m.t.Fatalf("a partition has two owners: %+v", next)
	}
}

func (m *model) owners() []string {
	names := make([]string, m.partitions)
	for id, i := range m.state.Table.Owners() {
		if i >= 0 {
			names[id] = m.state.Table.Workers[i].Name
		}
	}
	return names
}

func (m *model) entry(name string) Entry {
	e, _ := m.state.Table.Find(m.running[name].Report.Lease)
	return e
}

func (m *model) pin(id int, name string) {
	m.lastID++
	pins := map[int]Pin{}
	maps.Copy(pins, m.state.Wishes.Pins)
	pins[id] = Pin{Worker: name, Number: m.lastID}
	m.state.Wishes.Pins = pins
}

func encoded(value any) string {
	text, _ := json.Marshal(value)
	return string(text)
}

// settle lets everything happen that needs no time. It returns how many partitions have moved.
func (m *model) settle() (moves int) {
	m.t.Helper()
	before := m.moves
	for rounds, last := 0, ""; ; rounds++ {
		if rounds > 1000 {
			m.t.Fatalf("the set does not come to rest: %+v", m.state)
		}
		for _, p := range m.all() {
			p.version = m.state.Version
			m.obey(p)
			for _, id := range slices.Sorted(maps.Keys(p.holdings)) {
				if m.running[p.Name] == p {
					m.work(p, id)
				}
			}
			if m.running[p.Name] == p {
				m.step(p, true /* seesLatestReports */)
			}
		}
		fingerprint := fmt.Sprint(encoded(m.state), len(m.running))
		if fingerprint == last {
			return m.moves - before
		}
		last = fingerprint
	}
}

// pass lets some TTLs pass. Steps run only at the times that the planner has asked for.
func (m *model) pass(ttls int) (moves int) {
	m.t.Helper()
	moves = m.settle()
	end := m.now + Millis(ttls)*modelTTL
	for m.wake > m.now && m.wake <= end {
		m.now = m.wake
		moves += m.settle()
	}
	m.now = end
	return moves
}

// unserved returns the partitions that no running worker has open.
func (m *model) unserved() (ids []int) {
	for id := range m.partitions {
		if !slices.ContainsFunc(m.all(), func(p *process) bool { return p.holdings[id] == isOpen }) {
			ids = append(ids, id)
		}
	}
	return ids
}

// shares returns how many partitions each worker has open, in the order of their names.
func (m *model) shares() (counts []int) {
	for _, p := range m.all() {
		counts = append(counts, len(p.with(isOpen)))
	}
	return counts
}
