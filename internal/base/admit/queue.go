package admit

import (
	"container/heap"
	"time"
)

// queue orders waiters fairly. The user who has been served least goes first. The connections of a user are
// ordered by weighted fair queueing, so a small request passes large ones, but cannot starve them.
//
// The zero value is an empty queue. It is not safe for concurrent use.
type queue struct {
	// users has the users with waiters, and idle users who are ahead of the clock.
	users map[userID]*userQueue
	// clock is the service that the user who went last had received before. An idle user starts from it.
	clock    int64
	arrivals uint64
	length   int
}

// idleUsersMax limits how many users a queue remembers although they do not wait.
const idleUsersMax = 64

// userQueue holds the waiters of one user.
type userQueue struct {
	waiters waiterHeap
	served  int64
	// clock is the service that each waiting connection would have received if all were served at once.
	clock int64
	// flows is the number of connections with waiters.
	flows int
}

// flow is the position of one connection in a userQueue.
type flow struct {
	user *userQueue
	// finish is the value of the user's clock at which all requests of the connection are served.
	finish  int64
	waiters int
}

// waiter is one request in a queue.
type waiter struct {
	owner *Owner
	cost  int
	since time.Time
	// least is the part of cost that a claim cannot do without.
	least int
	// result receives nil if the request is granted, and otherwise the reason for its refusal.
	result chan error

	flow    *flow
	finish  int64
	arrival uint64
	// index is the position in the user's heap, or -1 if the waiter has left the queue.
	index int
}

func newWaiter(o *Owner, cost int) *waiter {
	return &waiter{owner: o, cost: cost, since: time.Now(), result: make(chan error, 1)}
}

// push adds a waiter. A connection that changes its user keeps the old one while it has waiters.
func (q *queue) push(w *waiter, user userID, f *flow) {
	if f.waiters == 0 {
		if u := q.activate(user); u != f.user {
			*f = flow{user: u}
		}
		f.user.flows++
	}
	f.waiters++
	f.finish = max(f.finish, f.user.clock) + int64(w.cost)
	q.arrivals++
	q.length++
	w.flow, w.finish, w.arrival = f, f.finish, q.arrivals
	heap.Push(&f.user.waiters, w)
}

// activate returns the queue of a user who is about to wait. Time spent idle earns no credit.
func (q *queue) activate(user userID) *userQueue {
	if q.users == nil {
		q.users = make(map[userID]*userQueue)
	}
	u := q.users[user]
	if u == nil {
		u = new(userQueue)
		q.users[user] = u
	}
	u.served = max(u.served, q.clock)
	return u
}

// head returns the waiter that is next, or nil.
func (q *queue) head() *waiter {
	var first *userQueue
	for id, u := range q.users {
		switch {
		case len(u.waiters) == 0:
			if len(q.users) > idleUsersMax {
				delete(q.users, id)
			}
		case first == nil, u.served < first.served:
			first = u
		case u.served == first.served && u.waiters[0].arrival < first.waiters[0].arrival:
			first = u
		}
	}
	if first == nil {
		return nil
	}
	return first.waiters[0]
}

// serve removes the head, and charges its cost.
func (q *queue) serve(w *waiter) {
	u := w.flow.user
	q.clock = max(q.clock, u.served)
	u.charge(w.cost)
	q.remove(w)
}

// cancel removes a waiter without charging it.
func (q *queue) cancel(w *waiter) {
	w.flow.finish -= int64(w.cost)
	q.remove(w)
}

func (q *queue) remove(w *waiter) {
	heap.Remove(&w.flow.user.waiters, w.index)
	q.length--
	w.flow.waiters--
	if w.flow.waiters == 0 {
		w.flow.user.flows--
	}
}

// charge adds a cost that was not known when the connection's request was served.
func (f *flow) charge(cost int) {
	f.finish += int64(cost)
	f.user.charge(cost)
}

func (u *userQueue) charge(cost int) {
	u.served += int64(cost)
	u.clock += int64(cost / max(u.flows, 1))
}

// waiterHeap implements heap.Interface. The waiter that would finish first is on top.
type waiterHeap []*waiter

func (h waiterHeap) Len() int { return len(h) }

func (h waiterHeap) Less(i, j int) bool {
	if h[i].finish != h[j].finish {
		return h[i].finish < h[j].finish
	}
	return h[i].arrival < h[j].arrival
}

func (h waiterHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index = i
	h[j].index = j
}

func (h *waiterHeap) Push(x any) {
	w := x.(*waiter)
	w.index = len(*h)
	*h = append(*h, w)
}

func (h *waiterHeap) Pop() any {
	last := len(*h) - 1
	w := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	w.index = -1
	return w
}
