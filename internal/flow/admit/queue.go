package admit

import (
	"container/heap"
	"maps"
	"time"
)

// queue orders waiters fairly. The user who has been served least goes first. The connections of a user are
// ordered by weighted fair queueing, so a small request passes large ones, but cannot starve them.
//
// The zero value is an empty queue. It is not safe for concurrent use.
type queue struct {
	// users has the users with waiters. It also keeps idle users, so that they return with their servedCost, until
	// there are too many; see idleUsersMax.
	users map[userID]*userQueue
	// waitingUsers has the users with waiters.
	waitingUsers indexedHeap[*userQueue]
	// clock is the queue's virtual time: the servedCost that the most recently served user had
	// before it was served. A user who was idle starts with this servedCost.
	clock    int64
	arrivals uint64
	length   int
}

// idleUsersMax is how many more idle users than waiting ones a queue remembers.
const idleUsersMax = 64

// userQueue holds the waiters of one user.
type userQueue struct {
	heapPosition
	queue      *queue
	waiters    indexedHeap[*waiter]
	servedCost int64
	// clock is the user's virtual time: the cost that each waiting connection would have been
	// served so far if all were served evenly and at the same time.
	clock int64
	// flows is the number of connections with waiters.
	flows int
}

// flow is the state that fair queueing keeps for one connection in a userQueue.
type flow struct {
	user *userQueue
	// virtualFinish is the value of the user's clock at which all requests of the connection are served.
	virtualFinish int64
	waiters       int
}

// waiter is one request in a queue.
type waiter struct {
	owner    *Owner
	cost     int
	queuedAt time.Time
	// minCost is the minimum that a claim needs, which may be less than cost.
	minCost int
	// result receives nil if the request is granted, and otherwise the reason for its refusal.
	result chan error

	flow          *flow
	virtualFinish int64
	arrival       uint64
	heapPosition
}

func newWaiter(o *Owner, cost int) *waiter {
	return &waiter{owner: o, cost: cost, queuedAt: time.Now(), result: make(chan error, 1)}
}

// push adds a waiter. If a connection changes its user while it has waiters, it stays in the old user's queue until
// they have left.
func (q *queue) push(w *waiter, user userID, f *flow) {
	if f.waiters == 0 {
		if u := q.activate(user); u != f.user {
			*f = flow{user: u}
		}
		f.user.flows++
	}
	f.waiters++
	f.virtualFinish = max(f.virtualFinish, f.user.clock) + int64(w.cost)
	q.arrivals++
	q.length++
	w.flow = f
	w.virtualFinish = f.virtualFinish
	w.arrival = q.arrivals
	heap.Push(&f.user.waiters, w)
	f.user.reorder()
}

// activate returns the queue of a user who is about to wait. Time spent idle earns no credit.
func (q *queue) activate(user userID) *userQueue {
	if q.users == nil {
		q.users = make(map[userID]*userQueue)
	}
	u := q.users[user]
	if u == nil {
		q.forgetIdleUsers()
		u = &userQueue{queue: q}
		q.users[user] = u
	}
	u.servedCost = max(u.servedCost, q.clock)
	return u
}

func (q *queue) forgetIdleUsers() {
	if len(q.users) > 2*len(q.waitingUsers)+idleUsersMax {
		maps.DeleteFunc(q.users, func(_ userID, u *userQueue) bool { return !u.inHeap })
	}
}

// head returns the waiter that is next, or nil.
func (q *queue) head() *waiter {
	if len(q.waitingUsers) == 0 {
		return nil
	}
	return q.waitingUsers[0].waiters[0]
}

// serve removes the head, and charges its cost.
func (q *queue) serve(w *waiter) {
	u := w.flow.user
	q.clock = max(q.clock, u.servedCost)
	u.charge(w.cost)
	q.remove(w)
}

// cancel removes a waiter without charging it.
func (q *queue) cancel(w *waiter) {
	w.flow.virtualFinish -= int64(w.cost)
	q.remove(w)
}

func (q *queue) remove(w *waiter) {
	heap.Remove(&w.flow.user.waiters, w.index)
	w.flow.user.reorder()
	q.length--
	w.flow.waiters--
	if w.flow.waiters == 0 {
		w.flow.user.flows--
	}
}

// charge adds a cost that was not known when the connection's request was served.
func (f *flow) charge(cost int) {
	f.virtualFinish += int64(cost)
	f.user.charge(cost)
}

func (u *userQueue) charge(cost int) {
	u.servedCost += int64(cost)
	u.clock += int64(cost / max(u.flows, 1))
	u.reorder()
}

// reorder updates the user's position in the queue after its servedCost or its waiters have
// changed.
func (u *userQueue) reorder() {
	switch users, hasWaiters := &u.queue.waitingUsers, len(u.waiters) > 0; {
	case hasWaiters && u.inHeap:
		heap.Fix(users, u.index)
	case hasWaiters:
		heap.Push(users, u)
	case u.inHeap:
		heap.Remove(users, u.index)
	}
}

func (u *userQueue) before(other *userQueue) bool {
	if u.servedCost != other.servedCost {
		return u.servedCost < other.servedCost
	}
	return u.waiters[0].arrival < other.waiters[0].arrival
}

func (w *waiter) before(other *waiter) bool {
	if w.virtualFinish != other.virtualFinish {
		return w.virtualFinish < other.virtualFinish
	}
	return w.arrival < other.arrival
}
