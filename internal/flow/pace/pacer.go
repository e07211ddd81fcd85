package pace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/cpu"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// probeInterval is how long the Pacer sleeps in order to see how late it wakes up.
	probeInterval = 10 * time.Millisecond
	// lateSlack is the lateness that an idle machine has too.
	lateSlack = time.Millisecond
)

// Pacer throttles a node's background work, such as copies and backups, while the node has clients. Each job calls Spend for
// each of its steps, and all share one rate, the budget. Methods may be called concurrently. A nil *Pacer never waits.
type Pacer struct {
	// Machine, if set before the first call of a method, gives the rate a floor in processor time. It must be cheap.
	Machine func() Machine

	// hasRequest is true if a request has arrived since the method lock last looked.
	hasRequest atomic.Bool
	// Every request writes requestCost, but only reads hasRequest. So they must not share a cache line.
	_ cpu.CacheLinePad
	// requestCost is the time.Duration that NoteCost has recorded since the budget last measured the requests.
	requestCost atomic.Int64
	// wake tells the method Run that work has begun.
	wake chan struct{}

	mu     sync.Mutex // mu guards the fields below.
	budget budget
	// isActive is true while the method Run measures.
	isActive bool
	// syncs counts the syncs of the log since the last step, and syncTime is their total duration.
	syncs    int
	syncTime time.Duration
	waits    Waits
}

// New returns a Pacer. The caller must run its method Run.
func New() *Pacer { return &Pacer{wake: make(chan struct{}, 1), budget: newBudget()} }

// lock locks the mutex, tells the budget about recent requests, and returns the time.
func (p *Pacer) lock() time.Time {
	var machine Machine
	if p.Machine != nil {
		machine = p.Machine()
	}
	p.mu.Lock()
	now := time.Now()
	if p.hasRequest.CompareAndSwap(true, false) {
		p.budget.requestAt = now
	}
	if now.Sub(p.budget.requests.measuredAt) >= requestsInterval {
		p.budget.measureRequests(now, time.Duration(p.requestCost.Swap(0)), machine)
	}
	return now
}

// Spend books the cost of one step of work, and waits until the budget has covered the steps before it. So the time that
// a step takes counts toward the pause after it, and a caller may just as well book a step that it has already taken.
//
// If the step causes the same work on other nodes, such as a group's followers, Spend waits for their budgets too. It
// waits for 2 s at most, and returns the error of ctx if that has ended.
func (p *Pacer) Spend(ctx context.Context, stage Stage, cost Cost, others ...raft.NodeID) error {
	return tick.Sleep(ctx, p.book(stage, cost, others))
}

// book is Spend, but returns the wait.
func (p *Pacer) book(stage Stage, cost Cost, others []raft.NodeID) time.Duration {
	if p == nil || cost <= 0 {
		return 0
	}
	now := p.lock()
	defer p.mu.Unlock()
	p.activateLocked()
	wait := p.budget.spend(now, stage, cost, others)
	p.waits.Note(now, wait)
	return wait
}

func (p *Pacer) activateLocked() {
	if !p.isActive {
		p.isActive = true
		wakeup.Send(p.wake)
	}
}

// Limit returns the rate at which the work of a stage may run now, on this node and on some others. 0 means unlimited.
func (p *Pacer) Limit(stage Stage, others ...raft.NodeID) Rate {
	if p == nil {
		return 0
	}
	now := p.lock()
	defer p.mu.Unlock()
	if limit := p.budget.lowestLimit(now, others); limit > 0 {
		return max(limit, p.budget.floors.rate(stage))
	}
	return 0
}

// NoteRequest records that the node works for a client. It is cheap enough for every request.
func (p *Pacer) NoteRequest() {
	if p != nil && !p.hasRequest.Load() {
		p.hasRequest.Store(true)
	}
}

// NoteCost records the cost of some work for clients, as package cost counts it.
func (p *Pacer) NoteCost(cost time.Duration) {
	if p != nil && cost > 0 {
		p.requestCost.Add(int64(cost))
	}
}

// NoteSync records how long a sync of the log has taken.
func (p *Pacer) NoteSync(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isActive {
		p.budget.controller.learnSync(took)
		return
	}
	p.syncs++
	p.syncTime += took
}

// SignalFor returns the signal for the next ping to a peer.
func (p *Pacer) SignalFor(to raft.NodeID) Signal {
	if p == nil {
		return Signal{}
	}
	now := p.lock()
	defer p.mu.Unlock()
	return p.budget.signalFor(now, to)
}

// Hear takes the signal in a peer's ping.
func (p *Pacer) Hear(from raft.NodeID, s Signal) {
	if p == nil {
		return
	}
	now := p.lock()
	defer p.mu.Unlock()
	p.budget.hear(now, from, s)
	if s.Load > 0 {
		p.activateLocked()
	}
}

// Stats describes the pace of a node.
type Stats struct {
	// Limit is the rate for all work on the node, and Used is the rate at which it has recently run.
	Limit, Used Rate
	// MovesLimit is Limit without the processor floor. It decides how many moves may run at once.
	MovesLimit Rate
	// Waited is the total time in which any work has waited for the budget of this node or of another.
	Waited time.Duration
	// IsSlowed is true if work has waited for a noticeable part of the last seconds.
	IsSlowed bool
}

// Stats returns the present figures.
func (p *Pacer) Stats() Stats {
	now := p.lock()
	defer p.mu.Unlock()
	s := Stats{Used: p.budget.used(), Waited: p.waits.total, IsSlowed: p.waits.AreNoticeable(now)}
	if p.budget.hasClients(now) {
		s.Limit, s.MovesLimit = p.budget.controller.limit(), p.budget.controller.rate
	}
	return s
}

// Run measures and adjusts the rate whenever background work runs, until ctx ends.
func (p *Pacer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		}
		for isActive := true; isActive && ctx.Err() == nil; {
			isActive = p.step(p.measure(ctx))
		}
	}
}

// measure lets stepInterval pass, and returns a sample with the times.
func (p *Pacer) measure(ctx context.Context) sample {
	began := time.Now()
	interval := probeInterval
	if p.Limit(NotACopy) == 0 {
		interval = stepInterval
	}
	var delays []time.Duration
	for now := began; now.Sub(began) < stepInterval && tick.Sleep(ctx, interval) == nil; {
		due := now.Add(interval)
		now = time.Now()
		delays = append(delays, now.Sub(due))
	}
	return sample{elapsed: time.Since(began), late: overdue(delays)}
}

// overdue returns the total of what exceeds the normal delay of a wake-up. A system with coarse timers delays all
// wake-ups alike, so the shortest delay counts as normal, up to probeInterval.
func overdue(delays []time.Duration) (total time.Duration) {
	normal := probeInterval
	for _, d := range delays {
		normal = min(normal, d)
	}
	for _, d := range delays {
		total += max(d-normal-lateSlack, 0)
	}
	return total
}

// step completes a sample and passes it to the budget. It reports whether any work is still going on.
func (p *Pacer) step(s sample) (isActive bool) {
	now := p.lock()
	defer p.mu.Unlock()
	s.syncTime = p.syncTime / time.Duration(max(p.syncs, 1))
	p.syncs, p.syncTime = 0, 0
	p.isActive = p.budget.step(now, s)
	return p.isActive
}
