package pace

import (
	"math"
	"time"
)

// This file computes the processor floor: the rate at which background work uses half of the processor time that requests
// leave. Late wake-ups cannot tell whether slowing down helps, because the work itself and other programs cause them too.
// So they do not cut the rate below this floor.

const (
	// ratePerCore is the work that one core does, for records of about 1,000 bytes.
	ratePerCore = 32 * Floor
	// requestFactor converts the cost of requests (see package cost) to the processor time that is kept for them. That cost is
	// what a request takes at one replica if many share each message. One that comes alone takes far longer. An error must
	// favor the clients, because a node that is overloaded serves fewer requests, and would conclude that it has time to spare.
	requestFactor = 20
	// requestsInterval is the shortest time over which the cost of requests is summed up.
	requestsInterval = 250 * time.Millisecond
	// requestsHalfLife is how slowly a peak of requests is forgotten. So the floor stays low between bursts.
	requestsHalfLife = 2 * time.Second
)

// Spare is the part of a machine's processor time that requests leave, in thousandths.
type Spare uint32

const allSpare Spare = 1000

// Machine describes the processors of a node. With the zero value, there is no processor floor.
type Machine struct {
	// Cores is how many cores the node may use. It can be a fraction.
	Cores float64
	// Nodes is how many nodes share them. Each is taken to have as many requests as this one.
	Nodes int
}

// requestLoad is how much of its machine a node keeps for its own requests.
type requestLoad struct {
	measuredAt time.Time
	// busy is the recent peak, from 0 to 1.
	busy float64
}

func (l *requestLoad) spare() Spare { return Spare((1 - l.busy) * float64(allSpare)) }

// measureRequests takes the cost of the requests since the last call, and sets the processor floor.
func (b *budget) measureRequests(now time.Time, cost time.Duration, m Machine) {
	elapsed, busy := now.Sub(b.requests.measuredAt).Seconds(), 1.0
	if m.Cores > 0 {
		busy = min(requestFactor*cost.Seconds()*float64(max(m.Nodes, 1))/(elapsed*m.Cores), 1)
	}
	b.requests = requestLoad{measuredAt: now, busy: max(busy, b.requests.busy*math.Exp2(-elapsed/requestsHalfLife.Seconds()))}
	// A follower does not see the requests whose writes it applies, and which wait for it. So the busiest peer counts too.
	spare := b.requests.spare()
	for _, p := range b.peers {
		if s := p.current(now); s.HasClients {
			spare = min(spare, s.Spare)
		}
	}
	b.idleFloor = Rate(m.Cores / 2 * float64(ratePerCore))
	b.controller.processorFloor = b.idleFloor * Rate(spare) / Rate(allSpare)
}

// IsBusy reports whether the node has clients, and their requests or slow syncs have taken at least half of the processor
// floor. Work should then also avoid bursts.
func (p *Pacer) IsBusy() bool {
	if p == nil {
		return false
	}
	now := p.lock()
	defer p.mu.Unlock()
	return p.budget.hasClients(now) && p.budget.controller.floor() <= p.budget.idleFloor/2
}
