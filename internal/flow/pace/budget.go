package pace

import (
	"maps"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file decides how long each step of background work, such as a copy or a backup, must wait. A node divides its rate
// among all nodes that cause work on it, including itself. Work is measured as a Cost, and Floor is the lowest rate that a
// node allows. Nodes exchange their loads and limits in their pings.

const (
	// waitMax limits a single wait, however large a step is and however many jobs wait. So callers keep their timeouts.
	waitMax = 2 * time.Second
	// credit is how much unused time is saved up. It makes up for timers that fire late.
	credit = 4 * time.Millisecond
	// clientsLinger is how long a node counts as having clients after a request.
	clientsLinger = 2 * time.Second
	// signalLife is how long a peer's signal counts. A peer that has died then holds nothing back.
	signalLife = time.Second
	// A load below loadMin counts as none.
	loadMin = Floor / 256
	// rateMax limits the rates in a peer's signal, so that sums cannot overflow.
	rateMax Rate = 1 << 44
)

// Signal is what one node tells another about background work.
type Signal struct {
	// HasClients is true if the sender has recently served a request.
	HasClients bool
	// Spare is what the sender's own requests leave, if HasClients is true. Nodes of 0.8.0 send zero.
	Spare Spare
	// Load is the rate of the work that the sender causes at the receiver. Here, zero means none.
	Load Rate
	// Limit is the rate of the work that the receiver may cause at the sender.
	Limit Rate
}

// account is the work that this node causes at one node.
type account struct {
	// freeAt is when all work booked so far would end at the allowed rate. The next work may begin then.
	freeAt time.Time
	// spent is the work since the last step, and load is its recent rate.
	spent Cost
	load  Rate
}

// spend books work, and returns how long it must wait for the work before it, up to waitLimit. Work that goes on before
// its turn does not delay later work. Otherwise hurried copies would push checks and backups below Floor.
func (a *account) spend(now time.Time, cost Cost, limit Rate, waitLimit time.Duration) time.Duration {
	a.spent += cost
	if limit == 0 {
		a.freeAt = time.Time{}
		return 0
	}
	wait := min(max(a.freeAt.Sub(now), -credit), waitMax)
	if wait > waitLimit {
		return waitLimit
	}
	a.freeAt = now.Add(wait + limit.timeFor(cost))
	return max(wait, 0)
}

// step updates the load.
func (a *account) step(elapsed time.Duration) {
	a.load = (a.load + Rate(float64(a.spent)/max(elapsed, time.Millisecond).Seconds())) / 2
	if a.spent == 0 && a.load < loadMin {
		a.load = 0
	}
	a.spent = 0
}

// peer is another node.
type peer struct {
	account
	signal  Signal
	heardAt time.Time
}

// current returns the peer's signal, unless it is outdated.
func (p *peer) current(now time.Time) Signal {
	if now.Sub(p.heardAt) > signalLife {
		return Signal{}
	}
	return p.signal
}

// budget divides the controller's rate among the work that runs on a node. It is pure.
type budget struct {
	controller controller
	floors     copyFloors
	own        account
	peers      map[raft.NodeID]*peer
	requests   requestLoad
	// idleFloor is what the processor floor would be if requests took no time.
	idleFloor Rate
	// requestAt is when this node last served a request. peerClientsAt is when a peer last said that it has clients. Those
	// count too, because their writes wait for this node's replicas.
	requestAt, peerClientsAt time.Time
	// peerLoad is the sum of the work that peers cause here, and loadingPeers is their number, as of the last step.
	peerLoad     Rate
	loadingPeers int
}

func newBudget() budget {
	return budget{controller: newController(), peers: make(map[raft.NodeID]*peer)}
}

func (b *budget) hasOwnClients(now time.Time) bool { return now.Sub(b.requestAt) < clientsLinger }

func (b *budget) hasClients(now time.Time) bool {
	return b.hasOwnClients(now) || now.Sub(b.peerClientsAt) < signalLife
}

// used returns the rate of all work on this node.
func (b *budget) used() Rate { return b.own.load + b.peerLoad }

// limitFor returns the rate that one node, this or another, may use here. load is what it uses now. It gets what the others
// leave, and at least an equal part. Without clients the result is 0, which means unlimited.
func (b *budget) limitFor(now time.Time, load Rate) Rate {
	if !b.hasClients(now) {
		return 0
	}
	sharers := b.loadingPeers
	if b.own.load > 0 {
		sharers++
	}
	if load == 0 {
		sharers++
	}
	limit := b.controller.limit()
	return max(limit/Rate(max(sharers, 1)), limit-max(b.used()-load, 0))
}

// spend books work on this node and on each of some others. It returns how long the work must wait.
func (b *budget) spend(now time.Time, stage Stage, cost Cost, others []raft.NodeID) time.Duration {
	waitLimit := b.floors.spend(now, stage, cost)
	wait := b.own.spend(now, cost, b.limitFor(now, b.own.load), waitLimit)
	for _, id := range others {
		p := b.peer(id)
		wait = max(wait, p.spend(now, cost, p.current(now).Limit, waitLimit))
	}
	return wait
}

// lowestLimit returns the rate at which work on this node and on some others may run.
func (b *budget) lowestLimit(now time.Time, others []raft.NodeID) Rate {
	limit := b.limitFor(now, b.own.load)
	for _, id := range others {
		if p := b.peers[id]; p != nil {
			limit = lower(limit, p.current(now).Limit)
		}
	}
	return limit
}

func (b *budget) peer(id raft.NodeID) *peer {
	if b.peers[id] == nil {
		b.peers[id] = new(peer)
	}
	return b.peers[id]
}

func (b *budget) hear(now time.Time, from raft.NodeID, s Signal) {
	if s == (Signal{}) && b.peers[from] == nil {
		return
	}
	if s.HasClients {
		b.peerClientsAt = now
	}
	p := b.peer(from)
	p.signal = Signal{HasClients: s.HasClients, Spare: s.Spare, Load: min(max(s.Load, 0), rateMax), Limit: min(max(s.Limit, 0), rateMax)}
	p.heardAt = now
}

func (b *budget) signalFor(now time.Time, to raft.NodeID) Signal {
	var known peer
	if p := b.peers[to]; p != nil {
		known = *p
	}
	s := Signal{Load: known.load, Limit: b.limitFor(now, known.current(now).Load)}
	if b.hasOwnClients(now) {
		s.HasClients, s.Spare = true, b.requests.spare()
	}
	return s
}

// step updates the loads, completes the sample with them, and lets the controller decide. It reports whether any work is
// still going on.
func (b *budget) step(now time.Time, s sample) (isActive bool) {
	b.own.step(s.elapsed)
	b.peerLoad, b.loadingPeers = 0, 0
	for _, p := range b.peers {
		p.step(s.elapsed)
		if load := p.current(now).Load; load > 0 {
			b.peerLoad += load
			b.loadingPeers++
		}
	}
	maps.DeleteFunc(b.peers, func(_ raft.NodeID, p *peer) bool { return p.load == 0 && p.current(now) == Signal{} })
	s.hasClients, s.used = b.hasClients(now), b.used()
	b.controller.step(s)
	if s.used == 0 {
		// The next work may begin much later, when a high rate is no longer right, and slow syncs have passed.
		b.controller.rate, b.controller.disk = min(b.controller.rate, startRate), regulator{}
	}
	return s.used > 0
}
