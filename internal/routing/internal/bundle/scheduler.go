package bundle

import (
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// busyOps is how many operations the reads of a class must have in progress before they share bundles.
	busyOps = 128
	// A bundle waits for the previous one for fillTime, or for a third of the usual duration if that is longer.
	fillTime = 20 * time.Millisecond
	// A read leaves its bundle after patienceFactor times the usual duration, but not before patienceMin.
	patienceMin    = 250 * time.Millisecond
	patienceFactor = 4
	// timeLeftMin is how much time a candidate must have left if it may have to go alone after a bundle.
	timeLeftMin = 2 * patienceMin
	// pause is how long a class of reads makes no bundles after one has served too few members.
	pause = time.Second
	// offerAfter is how long a Prepare waits for a key before its group offers to decide the transaction.
	offerAfter = 150 * time.Millisecond
	// idleQueuesMin is how many queues without calls are always kept.
	idleQueuesMin = 64
)

// Scheduler merges similar transactions of a client (a class) into one transaction (a bundle), to save requests and lock
// waits. The calls in a bundle are its members; any other call goes alone. While one bundle of a class is in flight, the
// next one fills. A bundle is open, then sealed and sent, then disbanded, and then ended. M identifies a call. The methods
// that return a bundle return nil, or a bundle that the caller must send now and pass to End later.
type Scheduler[M any] struct {
	// CallsMin is how many calls of a class must be in progress before they share bundles, the next one included.
	// For writes, it is how many must use a key.
	CallsMin int
	// IsEager is for simulations, which have few calls and many faults. It turns off busyOps and pauses.
	IsEager bool

	users  keyUsers
	queues map[class]*queue[M]
	// sweepAt is the number of queues at which those without calls are removed.
	sweepAt int
}

// queue is the state of a class.
type queue[M any] struct {
	class
	// calls counts the calls in progress, including those that go alone. ops counts their operations.
	calls, ops int
	// busyUntil is the time until which calls join regardless of the load. Without it, the first calls after each
	// bundle would go alone.
	busyUntil   time.Time
	pausedUntil time.Time
	// usualDuration is a moving average of the time that a successful call takes.
	usualDuration time.Duration
	// open is the bundle that is being filled, or nil.
	open     *Bundle[M]
	inFlight int
}

// Bundle is a list of calls, its members, that are sent as one transaction.
type Bundle[M any] struct {
	queue *queue[M]
	seats []*Seat[M]
	// ops and bytes are the total size of the members while the bundle fills.
	ops, bytes int
	// sentCount is the number of members with which the bundle was sent.
	sentCount int
}

// Seat is the state of one call. The zero value is ready to use. It must not be copied afterwards.
type Seat[M any] struct {
	call M
	// queue counts the call, unless it is nil.
	queue *queue[M]
	// bundle is nil unless the call is a member.
	bundle     *Bundle[M]
	ops, bytes int
	// keys lists the keys for which a write is counted.
	keys []Key
	// startedAt is when the call joined its bundle, or began to go alone.
	startedAt time.Time
	// sendBy is the latest time for sending its bundle, and leaveAt is when it stops waiting for the results.
	sendBy, leaveAt time.Time
}

// Enter counts a call as load until Exit, and makes it a member if that pays; see Seat.IsMember.
func (s *Scheduler[M]) Enter(now time.Time, seat *Seat[M], call M, c *Candidate) *Bundle[M] {
	if !c.mayGain() {
		return nil
	}
	*seat = Seat[M]{call: call, ops: c.weight(), bytes: c.Bytes, startedAt: now}
	var isWorthwhile bool
	if c.takesLocks() {
		isWorthwhile = s.enterWrite(now, seat, c)
	} else {
		isWorthwhile = s.enterUnqueued(now, seat, c)
	}
	mayLeaveEarly := seat.leaveAt.Before(c.Deadline)
	if !isWorthwhile || c.MustGoAlone || (mayLeaveEarly && c.Deadline.Sub(now) < timeLeftMin) {
		return nil
	}
	return seat.queue.add(seat)
}

// enterUnqueued counts a read or a shared write, and sets its time limits. It reports whether its class makes bundles now.
func (s *Scheduler[M]) enterUnqueued(now time.Time, seat *Seat[M], c *Candidate) bool {
	q := s.count(seat, classOfUnqueued(c))
	if q.calls >= s.CallsMin && (q.ops >= busyOps || s.IsEager) {
		q.busyUntil = now.Add(fillTime)
	}
	timeLeft := c.Deadline.Sub(now)
	seat.sendBy = now.Add(min(q.fillTime(), timeLeft/4))
	seat.leaveAt = now.Add(min(max(patienceMin, patienceFactor*q.usualDuration), timeLeft/2))
	return now.Before(q.busyUntil) && (s.IsEager || !now.Before(q.pausedUntil))
}

// enterWrite counts a write and sets its time limits. It reports whether a bundle would help it.
func (s *Scheduler[M]) enterWrite(now time.Time, seat *Seat[M], c *Candidate) bool {
	if s.users == nil {
		s.users = make(keyUsers)
	}
	seat.keys = s.users.add(c.LockedKeys, s.CallsMin)
	class, isHot := s.users.classOfWrite(c, seat.keys)
	if !isHot {
		return false
	}
	q := s.count(seat, class)
	timeLeft := c.Deadline.Sub(now)
	// A call with little time must not cut the bundle of the others short.
	fill := max(timeLeft, timeLeftMin) / 4
	if !class.isHotElsewhere {
		fill = min(q.fillTime(), fill)
	}
	seat.sendBy = now.Add(fill)
	seat.leaveAt = c.Deadline
	if class.hotKey.Group != c.Groups[0] {
		seat.leaveAt = now.Add(timeLeft / 2)
	}
	return class.isHotElsewhere || q.usualDuration < offerAfter
}

// count adds a call to the load of a class.
func (s *Scheduler[M]) count(seat *Seat[M], c class) *queue[M] {
	q := s.queueOf(c)
	q.calls++
	q.ops += seat.ops
	seat.queue = q
	return q
}

func (q *queue[M]) fillTime() time.Duration { return max(fillTime, q.usualDuration/3) }

// queueOf returns the queue of a class, and makes it if necessary. The number of queues is bounded by the number of
// calls, although a large cluster has countless classes.
func (s *Scheduler[M]) queueOf(c class) *queue[M] {
	if q := s.queues[c]; q != nil {
		return q
	}
	if s.queues == nil {
		s.queues = make(map[class]*queue[M])
	}
	if len(s.queues) >= s.sweepAt {
		maps.DeleteFunc(s.queues, func(_ class, q *queue[M]) bool { return q.calls == 0 })
		s.sweepAt = 2*len(s.queues) + idleQueuesMin
	}
	q := &queue[M]{class: c}
	s.queues[c] = q
	return q
}

func (q *queue[M]) add(seat *Seat[M]) (full *Bundle[M]) {
	if b := q.open; b != nil && (b.ops+seat.ops > bundleOpsMax || b.bytes+seat.bytes > bundleBytesMax) {
		full = q.seal()
	}
	if q.open == nil {
		q.open = &Bundle[M]{queue: q}
	}
	b := q.open
	b.seats = append(b.seats, seat)
	b.ops += seat.ops
	b.bytes += seat.bytes
	seat.bundle = b
	if q.inFlight == 0 {
		return q.seal()
	}
	return full
}

// seal returns the open bundle, which takes no more members.
func (q *queue[M]) seal() *Bundle[M] {
	b := q.open
	if b != nil {
		q.open = nil
		q.inFlight++
		b.sentCount = len(b.seats)
	}
	return b
}

// Exit records that a call has ended. It does nothing if the call is not counted.
func (s *Scheduler[M]) Exit(now time.Time, seat *Seat[M], hasSucceeded bool) {
	s.users.remove(seat.keys)
	seat.keys = nil
	q := seat.queue
	if q == nil {
		return
	}
	if duration := now.Sub(seat.startedAt); hasSucceeded {
		q.usualDuration += (duration - q.usualDuration) / 8
	}
	seat.Leave(now)
	seat.queue = nil
	q.calls--
	q.ops -= seat.ops
}

// IsMember reports whether the call is in a bundle.
func (seat *Seat[M]) IsMember() bool { return seat.bundle != nil }

func (seat *Seat[M]) isFilling() bool { return seat.bundle != nil && seat.bundle == seat.queue.open }

// WakeAt returns the time at which a member needs a call of Tick.
func (seat *Seat[M]) WakeAt() time.Time {
	if seat.isFilling() && seat.sendBy.Before(seat.leaveAt) {
		return seat.sendBy
	}
	return seat.leaveAt
}

// Tick returns a member's bundle if that has filled for long enough. Otherwise it reports whether the member has waited
// too long for its results, and should leave.
func (seat *Seat[M]) Tick(now time.Time) (_ *Bundle[M], isOverdue bool) {
	switch {
	case now.Before(seat.WakeAt()):
		return nil, false
	case seat.isFilling():
		return seat.queue.seal(), false
	}
	return nil, true
}

// Leave takes a call out of its bundle, if it has one. It still counts as load.
func (seat *Seat[M]) Leave(now time.Time) {
	seat.startedAt = now
	b := seat.bundle
	if b == nil {
		return
	}
	seat.bundle = nil
	b.seats = slices.DeleteFunc(b.seats, func(other *Seat[M]) bool { return other == seat })
	b.ops -= seat.ops
	b.bytes -= seat.bytes
	if len(b.seats) == 0 && b == b.queue.open {
		b.queue.open = nil
	}
}

// HasGroups reports whether the members of a bundle that takes locks had exactly the given groups when they joined, or
// did not have to.
func (b *Bundle[M]) HasGroups(groups []raft.GroupID) bool {
	return b.queue.groups == 0 || b.queue.groups == hashOf(groups)
}

// IsShared reports whether the members are shared writes.
func (b *Bundle[M]) IsShared() bool { return b.queue.isShared }

// Len returns the number of members.
func (b *Bundle[M]) Len() int { return len(b.seats) }

// Members returns the members in the order in which they joined.
func (b *Bundle[M]) Members() []M {
	members := make([]M, len(b.seats))
	for i, seat := range b.seats {
		members[i] = seat.call
	}
	return members
}

// Disband takes all members out of a bundle that was sent, and returns them.
func (b *Bundle[M]) Disband() []M {
	members := b.Members()
	for _, seat := range b.seats {
		seat.bundle = nil
	}
	b.seats = nil
	return members
}

// Remainder returns a bundle for some members of a disbanded one, or nil if there are none. No other call can join it.
// The members keep their time limits.
func (b *Bundle[M]) Remainder(seats []*Seat[M]) *Bundle[M] {
	if len(seats) == 0 {
		return nil
	}
	remainder := &Bundle[M]{queue: b.queue, seats: seats, sentCount: len(seats)}
	for _, seat := range seats {
		seat.bundle = remainder
	}
	b.queue.inFlight++
	return remainder
}

// End records how many members a disbanded bundle has served. It returns the next bundle, if that has waited for this one.
func (b *Bundle[M]) End(now time.Time, servedCount int) *Bundle[M] {
	q := b.queue
	if 2*servedCount < b.sentCount {
		q.pausedUntil = now.Add(pause)
	}
	if q.inFlight--; q.inFlight > 0 {
		return nil
	}
	return q.seal()
}
