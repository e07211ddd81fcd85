package resp

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Changes reports when keys change.
type Changes interface {
	// Follow calls changed once when the watch is established, and then after each change of the key. It returns when
	// ctx ends or the watch fails.
	Follow(ctx context.Context, key []byte, changed func()) error
}

const (
	// followedMax limits the keys that a node follows for its blocked clients. Each one needs a watch at the leader of its
	// group, which takes memory that no client has reserved. Other keys are polled, which is slower but cheap.
	followedMax = 300
	// pollPause is the time between two polls of the keys that are not followed.
	pollPause = 100 * time.Millisecond
	// checkPause is the time between two polls of all keys, including those that are followed. So no client waits for ever
	// if a watch is refused or has to find a new leader.
	checkPause = 4 * time.Second
	// queueLife is how long a key is followed after the last client has left. Most come back soon.
	queueLife = 5 * time.Second
)

// waitQueues has the clients of this node that wait for keys. While nothing changes, they cost nothing. When a key
// changes, its queue runs the commands of the first clients in one request, in the order in which the clients came.
type waitQueues struct {
	// changes watches keys. If it is nil, all keys are polled.
	changes Changes
	cluster *cluster
	gate    *admit.Gate
	// timeout is the request timeout.
	timeout time.Duration
	ctx     context.Context
	close   context.CancelFunc
	// running counts the goroutines that watch keys.
	running sync.WaitGroup

	// mu guards the following fields, the queues and the waiters.
	mu       sync.Mutex
	byKey    map[string]*waitQueue
	byConn   map[uint64]*waiter
	arrivals uint64
	// calls lists the requests to submit once mu is released.
	calls []*attempt

	// watchedKeys is the number of watched keys.
	watchedKeys int
	poll        poll
}

// waitQueue has the clients that wait for a key, in the order of their commands.
type waitQueue struct {
	queues *waitQueues
	// key includes the database prefix.
	key     string
	lane    Lane
	entries []*queueEntry
	// changes counts the observed changes of the key. It may overcount.
	changes uint64
	// call is the request that is in flight or pausing after a failure, or nil.
	call *queueCall
	// width limits the competing clients in one request.
	width int
	// oneAtATime is true if the last request failed, so the next one has only one client.
	oneAtATime bool
	// shouldPeek is true if the key probably has no elements for the clients, so the next request only checks for them.
	shouldPeek bool
	// changedKey is true if the last request changed the key, so the next reported change may be the queue's own.
	changedKey bool
	// servedReaders is true if the last request served readers, so the next one prefers consumers.
	servedReaders bool

	// pollHash is a hash of the last poll result.
	pollHash uint64
	// isWatched is true while the watch is established. Otherwise the key is polled.
	isWatched bool
	// watch is nil if the node already watches too many keys.
	watch *follow.Follower
	// idle removes the queue after it has been empty for queueLife.
	idle *time.Timer
}

// waiter is a blocked client.
type waiter struct {
	conn          *conn
	call          waitingCall
	arrivalNumber uint64
	entries       []*queueEntry
	state         waiterState
	// newcomer is true if the command has not run yet. The queue of its first key will run it.
	newcomer bool
	// failed is true if a request for the command has failed.
	failed bool
	// lost is closed when the client disconnects.
	lost <-chan struct{}
	// answer is buffered and receives exactly one reply.
	answer chan reply.Reply
	// unblock receives the error line of CLIENT UNBLOCK, or "" to reply as after a timeout.
	unblock chan string

	// unblocked is true once the reader has received from unblock.
	unblocked bool
}

// queueEntry is the entry of a waiter in a queue.
type queueEntry struct {
	*waiter
	queue *waitQueue
	// keyPosition is the position of the key in the command's arguments.
	keyPosition int
	// seenChanges is the value of queue.changes when the key last had no element for the client.
	seenChanges uint64
	// skipUntil is the time until which other clients go first, because a shard that only this command needs is down.
	skipUntil time.Time
}

// waiterState is the lifecycle state of a waiter.
type waiterState uint8

const (
	waiterWaits waiterState = iota
	// waiterCalled means that a request with the waiter's command is in flight.
	waiterCalled
	// waiterLeaving means that the wait ends as soon as the command has run.
	waiterLeaving
	// waiterGone means that the waiter has been removed from all queues.
	waiterGone
)

func newWaitQueues(c *cluster, o *Options) *waitQueues {
	all := &waitQueues{changes: o.Changes, cluster: c, gate: o.Admission, timeout: o.RequestTimeout, byKey: make(map[string]*waitQueue), byConn: make(map[uint64]*waiter)}
	all.ctx, all.close = context.WithCancel(context.Background())
	all.poll.lane = c.backend.NewLane()
	return all
}

// newWaiter returns a client that is going to wait. args are the arguments of its command, keys the positions of the
// keys for which it waits, and names the names under which these are stored.
func newWaiter(c *conn, cmd *catalog.Entry, args [][]byte, keys []int, names [][]byte) *waiter {
	call := waitingCall{cmd: cmd, args: args, database: c.session.database, keys: keys, names: names}
	call.kind, call.competitionKey = cmd.WaitsFor(args)
	return &waiter{conn: c, call: call, answer: make(chan reply.Reply, 1), unblock: make(chan string, 1)}
}

// renew returns a new waiter for the same client, with the same position in the queues.
func (w *waiter) renew(call waitingCall) *waiter {
	return &waiter{conn: w.conn, call: call, arrivalNumber: w.arrivalNumber, answer: make(chan reply.Reply, 1), unblock: w.unblock}
}

// update calls the function change with all.mu held, and then submits the requests that the function has created.
func (all *waitQueues) update(change func()) {
	all.mu.Lock()
	change()
	calls := all.calls
	all.calls = nil
	all.mu.Unlock()
	for _, c := range calls {
		c.start(all.timeout)
	}
}

// enter assigns a client its position in the queues. It returns false if the client must not run its command
// directly, because competing clients are ahead of it. That applies only to commands with one key and without ONCE. A
// command with ONCE always runs directly, because its reply may already be stored.
func (all *waitQueues) enter(w *waiter) (first bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.arrivals++
	w.arrivalNumber = cmp.Or(w.arrivalNumber, all.arrivals)
	for i, key := range w.call.names {
		p := &queueEntry{waiter: w, queue: all.byKey[string(key)], keyPosition: w.call.keys[i]}
		w.entries = append(w.entries, p)
		if p.queue != nil {
			// The client's own command will observe the changes so far.
			p.seenChanges = p.queue.changes
			w.newcomer = len(w.call.names) == 1 && w.call.receipt == nil && slices.ContainsFunc(p.queue.entries, p.competes)
		}
	}
	return !w.newcomer
}

// competes reports whether only one of two clients can get an element.
func (p *queueEntry) competes(other *queueEntry) bool {
	return p.call.competitionKey != "" && p.call.competitionKey == other.call.competitionKey
}

// join adds a client to the queues of its keys.
func (all *waitQueues) join(w *waiter) {
	all.update(func() {
		all.byConn[w.conn.id] = w
		for i, p := range w.entries {
			q := all.byKey[string(w.call.names[i])]
			if q == nil {
				q = all.open(string(w.call.names[i]))
			}
			if q != p.queue {
				p.queue = q
				p.seenChanges = 0
			}
			if slices.ContainsFunc(q.entries, func(other *queueEntry) bool { return other.waiter == w }) {
				// The command names the key twice.
				continue
			}
			q.idle.Stop()
			position := len(q.entries)
			for position > 0 && q.entries[position-1].arrivalNumber > w.arrivalNumber {
				position--
			}
			q.entries = slices.Insert(q.entries, position, p)
			all.schedulePoll(q)
			q.next()
		}
	})
}

func (all *waitQueues) open(key string) *waitQueue {
	q := &waitQueue{queues: all, key: key, lane: all.cluster.backend.NewLane(), width: widthMin, shouldPeek: true}
	q.idle = time.AfterFunc(queueLife, func() { all.removeIdle(q) })
	all.byKey[key] = q
	if all.changes != nil && all.watchedKeys < followedMax {
		all.watchedKeys++
		q.watch = follow.New(all.ctx, &all.running,
			follow.Options{Watch: q.follow, Failed: q.pollInstead, Pause: checkPause})
		q.watch.Join()
	}
	return q
}

// removeIdle removes a queue without clients.
func (all *waitQueues) removeIdle(q *waitQueue) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if len(q.entries) > 0 || all.byKey[q.key] != q {
		// The timer may fire twice, and the key may have a new queue by then.
		return
	}
	delete(all.byKey, q.key)
	if q.watch != nil {
		q.watch.Leave()
		all.watchedKeys--
	}
}

// follow watches the key for changes.
func (q *waitQueue) follow(ctx context.Context, _ func()) error {
	return q.queues.changes.Follow(ctx, []byte(q.key), func() {
		q.queues.update(func() {
			// The first call only signals that the watch is established.
			q.changed(q.isWatched)
			q.isWatched = true
		})
	})
}

// pollInstead polls the key until it is followed again.
func (q *waitQueue) pollInstead(error) {
	q.queues.update(func() {
		q.isWatched = false
		q.queues.schedulePoll(q)
	})
}

// changed handles a possible change of the key. If the change is not certain, the queue first peeks, that is, checks
// for elements with a read. That is cheaper than running the consuming commands, which are written to the log.
func (q *waitQueue) changed(certain bool) {
	q.changes++
	if certain && !q.changedKey {
		q.shouldPeek = false
	}
	q.changedKey = q.changedKey && !certain
	q.next()
}

// leave ends a client's wait and returns its reply, which is null if it got no element. If its command is in flight or
// has not run yet, leave waits for the result, unless requests fail or the client disconnects.
func (all *waitQueues) leave(w *waiter) reply.Reply {
	all.mu.Lock()
	switch {
	case w.state == waiterCalled, w.state == waiterWaits && w.newcomer && !w.failed && !w.entries[0].queue.oneAtATime:
		w.state = waiterLeaving
	case w.state == waiterWaits:
		w.finish(reply.NullArray())
	}
	all.mu.Unlock()
	select {
	case r := <-w.answer:
		return r
	case <-w.lost:
		w.conn.giveUp()
	case <-w.conn.gone:
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	w.finish(reply.NullArray())
	return reply.NullArray()
}

// finish removes a client from its queues and gives it its reply.
func (w *waiter) finish(r reply.Reply) {
	if w.state == waiterGone {
		return
	}
	w.state = waiterGone
	for _, p := range w.entries {
		q := p.queue
		delete(q.queues.byConn, w.conn.id)
		q.entries = slices.DeleteFunc(q.entries, func(other *queueEntry) bool { return other.waiter == w })
		if len(q.entries) == 0 {
			q.idle.Reset(queueLife)
		}
	}
	w.answer <- r
}

// unblock ends the wait of a connection's client. It returns false if it does not wait.
func (all *waitQueues) unblock(id uint64, fault string) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	w := all.byConn[id]
	if w == nil {
		return false
	}
	select {
	case w.unblock <- fault:
	default:
	}
	return true
}

// command returns the command with which a connection's client waits, nil if it does not.
func (all *waitQueues) command(id uint64) (args [][]byte, db int) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if w := all.byConn[id]; w != nil {
		return w.call.args, w.call.database
	}
	return nil, 0
}

// blocked is the number of clients that wait.
func (all *waitQueues) blocked() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.byConn)
}

// stop ends all goroutines. All clients must have left.
func (all *waitQueues) stop() {
	all.close()
	all.running.Wait()
}
