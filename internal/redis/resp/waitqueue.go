package resp

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Changes reports when keys change.
type Changes interface {
	// Follow calls the function changed once when the watch is established, and then after each change of the key. It
	// returns when ctx ends or the watch fails.
	Follow(ctx context.Context, key []byte, changed func()) error
}

const (
	// watchedKeysMax limits the keys that a node watches for its blocked clients. Each watch takes memory at the leader
	// of its group that no client has reserved. Other keys are polled, which is slower but cheap.
	watchedKeysMax = 300
	// pollPause is the time between two polls of the keys that are not watched.
	pollPause = 100 * time.Millisecond
	// checkPause is the time between two polls of all keys, including those that are watched. So no client waits for
	// ever if a watch is refused or has to find a new leader.
	checkPause = 4 * time.Second
	// queueLinger is how long a key is watched after the last client has left. Most clients come back soon.
	queueLinger = 5 * time.Second
)

// waitQueues has the clients of this node that commands such as BLPOP have blocked, in one queue per key. While nothing
// changes, they cost only polls. When a key changes, its queue runs the commands of the first clients in one request, in the
// order in which the clients came.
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
	// idleTimer removes the queue after it has been empty for queueLinger.
	idleTimer *time.Timer
}

// waiter is a blocked client.
type waiter struct {
	conn          *conn
	call          waitingCall
	arrivalNumber uint64
	entries       []*queueEntry
	state         waiterState
	// isNewcomer is true if the command has not run yet. The queue of its first key will run it.
	isNewcomer bool
	// failed is true if a request for the command has failed.
	failed bool
	// disconnected is closed when the client disconnects.
	disconnected <-chan struct{}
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

// waiterState is the state of a waiter. It alternates between waiterWaits and waiterCalled, and ends as waiterGone. If the
// wait ends while the command is in flight or has yet to run, it may pass through waiterLeaving first.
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
	qs := &waitQueues{changes: o.Changes, cluster: c, gate: o.Admission, timeout: o.RequestTimeout, byKey: make(map[string]*waitQueue), byConn: make(map[uint64]*waiter)}
	qs.ctx, qs.close = context.WithCancel(context.Background())
	qs.poll.lane = c.backend.NewLane()
	return qs
}

// newWaiter returns a waiter for a command with the arguments args. keyPositions locates the keys for which it waits in
// args, and storedKeys holds the possible ones among them, with their database prefix.
func newWaiter(c *conn, cmd *catalog.Entry, args [][]byte, keyPositions []int, storedKeys [][]byte) *waiter {
	call := waitingCall{cmd: cmd, args: args, database: c.session.database, keyPositions: keyPositions, storedKeys: storedKeys}
	call.valueType, call.competitionKey = cmd.WaitsFor(args)
	return &waiter{conn: c, call: call, answer: make(chan reply.Reply, 1), unblock: make(chan string, 1)}
}

// renew returns a new waiter for the same client, with the same position in the queues.
func (w *waiter) renew(call waitingCall) *waiter {
	return &waiter{conn: w.conn, call: call, arrivalNumber: w.arrivalNumber, answer: make(chan reply.Reply, 1), unblock: w.unblock}
}

// update calls the function change with qs.mu held, and then submits the requests that the function has created.
func (qs *waitQueues) update(change func()) {
	qs.mu.Lock()
	change()
	calls := qs.calls
	qs.calls = nil
	qs.mu.Unlock()
	for _, c := range calls {
		c.start(qs.timeout)
	}
}

// enter gives a client its arrival number, which decides its position once join adds it to the queues. It returns false if
// competing clients are ahead of it, so that it must leave its command to the queue instead of running it directly. That
// applies only to commands with one key and without ONCE. A command with ONCE, the prefix that makes retries safe, always
// runs directly, because its reply may already be stored.
func (qs *waitQueues) enter(w *waiter) (mayRunDirectly bool) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.arrivals++
	w.arrivalNumber = cmp.Or(w.arrivalNumber, qs.arrivals)
	positions := possibleKeys(w.call.database, w.call.args, w.call.keyPositions)
	for i, key := range w.call.storedKeys {
		entry := &queueEntry{waiter: w, queue: qs.byKey[string(key)], keyPosition: positions[i]}
		w.entries = append(w.entries, entry)
		if entry.queue != nil {
			// The client's own command will observe the changes so far.
			entry.seenChanges = entry.queue.changes
			w.isNewcomer = len(w.call.storedKeys) == 1 && w.call.receipt == nil && slices.ContainsFunc(entry.queue.entries, entry.competes)
		}
	}
	return !w.isNewcomer
}

// competes reports whether only one of two clients can get an element.
func (p *queueEntry) competes(other *queueEntry) bool {
	return p.call.competitionKey != "" && p.call.competitionKey == other.call.competitionKey
}

// join adds a client to the queues of its keys.
func (qs *waitQueues) join(w *waiter) {
	qs.update(func() {
		qs.byConn[w.conn.id] = w
		for i, entry := range w.entries {
			q := qs.byKey[string(w.call.storedKeys[i])]
			if q == nil {
				q = qs.open(string(w.call.storedKeys[i]))
			}
			if q != entry.queue {
				entry.queue = q
				entry.seenChanges = 0
			}
			if slices.ContainsFunc(q.entries, func(other *queueEntry) bool { return other.waiter == w }) {
				// The command names the key twice.
				continue
			}
			q.idleTimer.Stop()
			position := len(q.entries)
			for position > 0 && q.entries[position-1].arrivalNumber > w.arrivalNumber {
				position--
			}
			q.entries = slices.Insert(q.entries, position, entry)
			qs.schedulePoll(q)
			q.startNextCall()
		}
	})
}

func (qs *waitQueues) open(key string) *waitQueue {
	q := &waitQueue{queues: qs, key: key, lane: qs.cluster.backend.NewLane(), width: widthMin, shouldPeek: true}
	q.idleTimer = time.AfterFunc(queueLinger, func() { qs.removeIdle(q) })
	qs.byKey[key] = q
	if qs.changes != nil && qs.watchedKeys < watchedKeysMax {
		qs.watchedKeys++
		q.watch = follow.New(qs.ctx, &qs.running,
			follow.Options{Watch: q.follow, OnFailure: q.pollInstead, RetryDelay: checkPause})
		q.watch.Join()
	}
	return q
}

// removeIdle removes a queue without clients.
func (qs *waitQueues) removeIdle(q *waitQueue) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if len(q.entries) > 0 || qs.byKey[q.key] != q {
		// The timer may fire twice, and the key may have a new queue by then.
		return
	}
	delete(qs.byKey, q.key)
	if q.watch != nil {
		q.watch.Leave()
		qs.watchedKeys--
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

// pollInstead polls the key until it is watched again.
func (q *waitQueue) pollInstead(error) {
	q.queues.update(func() {
		q.isWatched = false
		q.queues.schedulePoll(q)
	})
}

// changed handles a possible change of the key. If the change is not certain, the queue first peeks, that is, checks
// for elements with a read. That is cheaper than running the consuming commands, which are written to the log.
func (q *waitQueue) changed(isCertain bool) {
	q.changes++
	if isCertain && !q.changedKey {
		q.shouldPeek = false
	}
	q.changedKey = q.changedKey && !isCertain
	q.startNextCall()
}

// leave ends a client's wait and returns its reply, which is null if it got no element. If its command is in flight or
// has not run yet, leave waits for the result, unless requests fail or the client disconnects.
func (qs *waitQueues) leave(w *waiter) reply.Reply {
	qs.mu.Lock()
	switch {
	case w.state == waiterCalled, w.state == waiterWaits && w.isNewcomer && !w.failed && !w.entries[0].queue.oneAtATime:
		w.state = waiterLeaving
	case w.state == waiterWaits:
		w.finish(reply.NullArray())
		delete(qs.byConn, w.conn.id) // A client that waits only for impossible keys is in no queue.
	}
	qs.mu.Unlock()
	select {
	case r := <-w.answer:
		return r
	case <-w.disconnected:
		w.conn.giveUp()
	case <-w.conn.gone:
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	w.finish(reply.NullArray())
	return reply.NullArray()
}

// finish removes a client from its queues and gives it its reply.
func (w *waiter) finish(r reply.Reply) {
	if w.state == waiterGone {
		return
	}
	w.state = waiterGone
	for _, entry := range w.entries {
		q := entry.queue
		delete(q.queues.byConn, w.conn.id)
		q.entries = slices.DeleteFunc(q.entries, func(other *queueEntry) bool { return other.waiter == w })
		if len(q.entries) == 0 {
			q.idleTimer.Reset(queueLinger)
		}
	}
	w.answer <- r
}

// unblock ends the wait of the client with the given connection ID. It returns false if that client is not waiting.
func (qs *waitQueues) unblock(id uint64, fault string) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	w := qs.byConn[id]
	if w == nil {
		return false
	}
	select {
	case w.unblock <- fault:
	default:
	}
	return true
}

// command returns the blocking command of the client with the given connection ID, or nil if that client is not waiting.
func (qs *waitQueues) command(id uint64) (args [][]byte, db int) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if w := qs.byConn[id]; w != nil {
		return w.call.args, w.call.database
	}
	return nil, 0
}

// blockedCount is the number of clients that wait.
func (qs *waitQueues) blockedCount() int {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return len(qs.byConn)
}

// stop ends all goroutines. All clients must have left.
func (qs *waitQueues) stop() {
	qs.close()
	qs.running.Wait()
}
