package pubsub

import (
	"maps"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

const (
	// leaseTime is how long a node relies on another's interest, from when it has asked for it.
	leaseTime = time.Second
	// grantTime is how long the other node reckons with that, from when it was asked. The rest is for clocks that
	// run at different rates.
	grantTime = leaseTime + leaseTime/8
)

// grants has the interest of this node, and the leases on it that other nodes hold.
type grants struct {
	mu       sync.Mutex // guards what follows, and all grants
	own      interest
	topics   map[uint32]int // how many channels and patterns have each bit
	number   uint64         // counts the changes of own
	grown    uint64         // the last number that has set a bit
	all      map[*grant]struct{}
	started  time.Time     // an earlier process of this node may have granted leases until then
	progress chan struct{} // closed when a node confirms a number; nil if nobody waits
}

// grant is what was told in the stream from a node. It outlives the stream, because the node may not have noticed its end.
type grant struct {
	told      *interest // nil until the node asks, and when the stream has ended
	number    uint64    // of told
	confirmed uint64
	until     time.Time
	wake      chan struct{} // has an element if the node should be told the interest
}

func newGrant() *grant { return &grant{wake: make(chan struct{}, 1)} }

func (s *grants) start(now time.Time) {
	s.topics, s.all, s.started = make(map[uint32]int), make(map[*grant]struct{}), now
}

// add counts a channel or pattern that has got its first subscriber.
func (s *grants) add(bit uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.topics[bit]++; s.topics[bit] == 1 {
		s.own.flip(bit)
		s.number++
		s.grown = s.number
	}
}

// remove undoes add. Other nodes learn of it with the next lease.
func (s *grants) remove(bit uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.topics[bit]--; s.topics[bit] == 0 {
		delete(s.topics, bit)
		s.own.flip(bit)
		s.number++
	}
}

// answer takes what a batch says of the interest, and returns the interest for the reply, if it needs one.
func (s *grants) answer(g *grant, batch *flotillav1.PublishBatch, now time.Time) *flotillav1.Interest {
	if !batch.Ask && batch.Confirmed == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g.confirmed = max(g.confirmed, min(batch.Confirmed, g.number))
	if s.progress != nil {
		close(s.progress)
		s.progress = nil
	}
	if !batch.Ask {
		return nil
	}
	if g.told == nil {
		g.told, s.all[g] = new(interest), struct{}{}
	}
	g.until = now.Add(grantTime)
	told := s.tell(g)
	told.Lease = true
	return told
}

// untold returns the interest for a node that was woken, nil if it was told already.
func (s *grants) untold(g *grant) *flotillav1.Interest {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.number >= s.grown {
		return nil
	}
	return s.tell(g)
}

func (s *grants) tell(g *grant) *flotillav1.Interest {
	told := &flotillav1.Interest{Number: s.number}
	if g.number != s.number {
		g.number, told.Flipped = s.number, g.told.follow(&s.own)
	}
	return told
}

// end must be called when a stream has ended. It forgets the grants of ended streams that have run out.
func (s *grants) end(g *grant, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.told = nil
	maps.DeleteFunc(s.all, func(g *grant, _ struct{}) bool { return g.told == nil && !now.Before(g.until) })
}

// unaware wakes the streams of nodes that rely on an interest before a number. It returns when the last of their
// leases ends, and a channel that is closed when that may have changed.
func (s *grants) unaware(number uint64, now time.Time) (until time.Time, progress <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for g := range s.all {
		if g.confirmed >= number || !now.Before(g.until) {
			continue
		}
		if g.until.After(until) {
			until = g.until
		}
		select {
		case g.wake <- struct{}{}:
		default:
		}
	}
	if s.progress == nil {
		s.progress = make(chan struct{})
	}
	return until, s.progress
}

// Announce returns when what is published at any node from then on reaches the subscriptions that were made before the
// call, or when gone is closed. That takes no time if no other node publishes, a round trip if they answer, and
// otherwise up to grantTime.
func (h *Hub) Announce(gone <-chan struct{}) {
	s := &h.grants
	s.mu.Lock()
	number := s.grown
	s.mu.Unlock()
	var earliest time.Time
	if m := h.options.Map(); m != nil && len(m.Nodes) > 1 {
		earliest = s.started.Add(grantTime)
	}
	latest := time.NewTimer(grantTime) // later leases come with the subscriptions
	defer latest.Stop()
	for {
		now := time.Now()
		until, progress := s.unaware(number, now)
		wait := max(until.Sub(now), earliest.Sub(now))
		if wait <= 0 {
			return
		}
		select {
		case <-progress:
		case <-time.After(wait):
		case <-latest.C:
			return
		case <-gone:
			return
		case <-h.ctx.Done():
			return
		}
	}
}
