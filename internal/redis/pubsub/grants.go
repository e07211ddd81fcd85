package pubsub

import (
	"maps"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

const (
	// leaseTime is how long a publisher relies on another node's interest, measured from when it sent the request.
	leaseTime = time.Second
	// grantTime is how long the granting node honors a lease, measured from when it received the request. The margin
	// allows for clocks that run at different rates.
	grantTime = leaseTime + leaseTime/8
)

// grants lets other nodes skip the messages for which this node has no subscriber. It tracks this node's interest (a bitmap
// of its subscriptions) and the leases on it. A lease lets a node trust its copy of the bitmap for leaseTime, so a new
// subscription is in effect only when all leaseholders have confirmed it or their leases have expired.
type grants struct {
	// mu guards the fields below and every grant.
	mu            sync.Mutex
	localInterest interest
	// topicCounts counts the subscribed channels and patterns that map to each bit.
	topicCounts map[uint32]int
	// version is the version of this node's interest. Every change increments it.
	version uint64
	// lastAddVersion is the latest version in which a bit was set, that is, in which the interest grew.
	lastAddVersion uint64
	byStream       map[*grant]struct{}
	// startedAt is when this process started. Leases that were granted before then may still be valid.
	startedAt time.Time
	// progress is closed when a node confirms a version or requests a lease. It is created on demand.
	progress chan struct{}
}

// grant is the lease that this node has given to the node at the other end of one inbound stream. It outlives the
// stream, because the other node may not have noticed that the stream has ended.
type grant struct {
	// sentInterest is the interest as last sent to the node. It is nil before the first request and after the stream
	// ends.
	sentInterest *interest
	// sentVersion is the version that was last sent, and confirmedVersion is the highest version that the node has
	// confirmed.
	sentVersion      uint64
	confirmedVersion uint64
	// expiry is when this node stops honoring the lease.
	expiry time.Time
	// wake is signaled when the node should be sent the current interest.
	wake chan struct{}
}

func newGrant() *grant { return &grant{wake: make(chan struct{}, 1)} }

func (s *grants) start(now time.Time) {
	s.topicCounts = make(map[uint32]int)
	s.byStream = make(map[*grant]struct{})
	s.startedAt = now
}

// add records that a channel or pattern has gained its first subscriber.
func (s *grants) add(bit uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.topicCounts[bit]++
	if s.topicCounts[bit] == 1 {
		s.localInterest.flip(bit)
		s.version++
		s.lastAddVersion = s.version
	}
}

// remove undoes add. Other nodes learn of it with the next lease.
func (s *grants) remove(bit uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.topicCounts[bit]--
	if s.topicCounts[bit] == 0 {
		delete(s.topicCounts, bit)
		s.localInterest.flip(bit)
		s.version++
	}
}

// answer processes the confirmation and the lease request in a batch. It returns the interest to include in the
// response, or nil if none was requested.
func (s *grants) answer(g *grant, batch *flotillav1.PublishBatch, now time.Time) *flotillav1.Interest {
	if !batch.Ask && batch.Confirmed == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g.confirmedVersion = max(g.confirmedVersion, min(batch.Confirmed, g.sentVersion))
	if s.progress != nil {
		close(s.progress)
		s.progress = nil
	}
	if !batch.Ask {
		return nil
	}
	if g.sentInterest == nil {
		g.sentInterest = new(interest)
		s.byStream[g] = struct{}{}
	}
	g.expiry = now.Add(grantTime)
	update := s.update(g)
	update.Lease = true
	return update
}

// pendingUpdate returns the update to send after g.wake, or nil if the node has already been sent all new bits.
func (s *grants) pendingUpdate(g *grant) *flotillav1.Interest {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.sentVersion >= s.lastAddVersion {
		return nil
	}
	return s.update(g)
}

func (s *grants) update(g *grant) *flotillav1.Interest {
	update := &flotillav1.Interest{Number: s.version}
	if g.sentVersion != s.version {
		g.sentVersion = s.version
		update.Flipped = g.sentInterest.copyFrom(&s.localInterest)
	}
	return update
}

// end must be called when a stream has ended. It also removes the expired grants of all ended streams.
func (s *grants) end(g *grant, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.sentInterest = nil
	maps.DeleteFunc(s.byStream, func(g *grant, _ struct{}) bool { return g.sentInterest == nil && !now.Before(g.expiry) })
}

// wakeOutdated wakes the streams of all leaseholders that have not confirmed the given version. It returns the time at
// which the last of their leases expires, and a channel that is closed at the next confirmation.
func (s *grants) wakeOutdated(version uint64, now time.Time) (lastExpiry time.Time, progress <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for g := range s.byStream {
		if g.confirmedVersion >= version || !now.Before(g.expiry) {
			continue
		}
		if g.expiry.After(lastExpiry) {
			lastExpiry = g.expiry
		}
		wakeup.Send(g.wake)
	}
	if s.progress == nil {
		s.progress = make(chan struct{})
	}
	return lastExpiry, s.progress
}

// Announce waits until all existing subscriptions are certain to receive new messages from every node, or until the
// channel canceled is closed. It returns at once if no other node is publishing, after one round trip if the publishers
// respond, and otherwise after at most grantTime.
func (h *Hub) Announce(canceled <-chan struct{}) {
	s := &h.grants
	s.mu.Lock()
	version := s.lastAddVersion
	s.mu.Unlock()
	var restartLeasesEnd time.Time
	if m := h.options.Map(); m != nil && len(m.Nodes) > 1 {
		restartLeasesEnd = s.startedAt.Add(grantTime)
	}
	// Leases that are granted from now on include the subscriptions, so there is no need to wait longer than this.
	timeout := time.NewTimer(grantTime)
	defer timeout.Stop()
	for {
		now := time.Now()
		lastExpiry, progress := s.wakeOutdated(version, now)
		wait := max(lastExpiry.Sub(now), restartLeasesEnd.Sub(now))
		if wait <= 0 {
			return
		}
		select {
		case <-progress:
		case <-time.After(wait):
		case <-timeout.C:
			return
		case <-canceled:
			return
		case <-h.ctx.Done():
			return
		}
	}
}
