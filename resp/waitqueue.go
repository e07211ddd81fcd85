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

// Changes tells when keys change.
type Changes interface {
	// Follow calls changed when it has begun, and after each change of a key. It returns when ctx ends, or when it
	// cannot tell any more.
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
	changes Changes // nil: poll
	cluster *cluster
	gate    *admit.Gate
	limit   time.Duration // for a request
	ctx     context.Context
	close   context.CancelFunc
	running sync.WaitGroup // the goroutines that follow keys

	mu     sync.Mutex // guards what follows, the queues and the waiters
	byKey  map[string]*waitQueue
	byConn map[uint64]*waiter
	turns  uint64
	calls  []*attempt // to submit when mu is released

	following int // keys
	poll      poll
}

// waitQueue has the clients that wait for a key, in the order of their commands.
type waitQueue struct {
	all     *waitQueues
	key     string // as it is stored
	lane    Lane
	places  []*queueEntry
	changes uint64     // of the key, as far as is known; it may count too many
	call    *queueCall // under way, or waiting after a failure; nil: none
	width   int        // how many rivals a request may have
	alone   bool       // the last request has failed, so the next one has only one client
	peek    bool       // probably there is nothing for the clients, so the next request only looks
	served  bool       // the last request has changed the key, so the next change may be that one
	read    bool       // the last request had clients that only read; the next one prefers the others

	polled  uint64           // hash of what the last poll has found
	follows bool             // the queue is told of changes; otherwise it is polled
	watch   *follow.Follower // nil if the node follows too many keys
	idle    *time.Timer      // removes the queue if no client waits
}

// waiter is a client that a blocking command has blocked.
type waiter struct {
	conn     *conn
	call     waitingCall
	turn     uint64
	places   []*queueEntry
	state    waiterState
	newcomer bool             // its command has not run yet; the queue of its first key runs it
	failed   bool             // its command was sent, and had no effect
	lost     <-chan struct{}  // closed if the client has disconnected
	answer   chan reply.Reply // has room for the only one
	unblock  chan string      // CLIENT UNBLOCK: the error, or "" for the reply after a timeout

	unblocked bool // the client's reader has taken something from unblock
}

// queueEntry is the place of a waiter in a queue.
type queueEntry struct {
	*waiter
	queue *waitQueue
	at    int       // the position of the key in the command
	seen  uint64    // queue.changes when there was last nothing for the client
	aside time.Time // until then others go first, because a shard is down that only this command needs
}

// waiterState says what happens to a waiter.
type waiterState uint8

const (
	waiterWaits   waiterState = iota
	waiterCalled              // a request with its command is under way
	waiterLeaving             // it waits only until its command has run
	waiterGone                // it is in no queue
)

func newWaitQueues(c *cluster, o *Options) *waitQueues {
	all := &waitQueues{changes: o.Changes, cluster: c, gate: o.Admission, limit: o.RequestTimeout, byKey: make(map[string]*waitQueue), byConn: make(map[uint64]*waiter)}
	all.ctx, all.close = context.WithCancel(context.Background())
	all.poll.lane = c.backend.NewLane()
	return all
}

// newWaiter returns a client that is going to wait. args are the arguments of its command, keys the positions of the
// keys for which it waits, and names the names under which these are stored.
func newWaiter(c *conn, cmd *catalog.Entry, args [][]byte, keys []int, names [][]byte) *waiter {
	call := waitingCall{cmd: cmd, args: args, database: c.session.database, keys: keys, names: names}
	call.kind, call.rivals = cmd.WaitsFor(args)
	return &waiter{conn: c, call: call, answer: make(chan reply.Reply, 1), unblock: make(chan string, 1)}
}

// again returns a waiter for the same client, which keeps its turn.
func (w *waiter) again(call waitingCall) *waiter {
	return &waiter{conn: w.conn, call: call, turn: w.turn, answer: make(chan reply.Reply, 1), unblock: w.unblock}
}

// update changes queues, and then submits the requests that have become due.
func (all *waitQueues) update(change func()) {
	all.mu.Lock()
	change()
	calls := all.calls
	all.calls = nil
	all.mu.Unlock()
	for _, c := range calls {
		c.start(all.limit)
	}
}

// enter gives a client its turn. It returns false if the client must not run its command by itself, because others
// wait for the same and come first. That is so only for clients with one key, and without a receipt that may have their reply.
func (all *waitQueues) enter(w *waiter) (first bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.turns++
	w.turn = cmp.Or(w.turn, all.turns)
	for i, key := range w.call.names {
		p := &queueEntry{waiter: w, queue: all.byKey[string(key)], at: w.call.keys[i]}
		w.places = append(w.places, p)
		if p.queue != nil {
			p.seen = p.queue.changes // the client's own command will see them
			w.newcomer = len(w.call.names) == 1 && w.call.receipt == nil && slices.ContainsFunc(p.queue.places, p.competes)
		}
	}
	return !w.newcomer
}

// competes reports whether only one of two clients can get an element.
func (p *queueEntry) competes(other *queueEntry) bool {
	return p.call.rivals != "" && p.call.rivals == other.call.rivals
}

// join makes a client wait.
func (all *waitQueues) join(w *waiter) {
	all.update(func() {
		all.byConn[w.conn.id] = w
		for i, p := range w.places {
			q := all.byKey[string(w.call.names[i])]
			if q == nil {
				q = all.open(string(w.call.names[i]))
			}
			if q != p.queue {
				p.queue, p.seen = q, 0
			}
			if slices.ContainsFunc(q.places, func(other *queueEntry) bool { return other.waiter == w }) {
				continue // the command names the key twice
			}
			q.idle.Stop()
			behind := len(q.places)
			for behind > 0 && q.places[behind-1].turn > w.turn {
				behind--
			}
			q.places = slices.Insert(q.places, behind, p)
			all.schedulePoll(q)
			q.next()
		}
	})
}

func (all *waitQueues) open(key string) *waitQueue {
	q := &waitQueue{all: all, key: key, lane: all.cluster.backend.NewLane(), width: widthMin, peek: true}
	q.idle = time.AfterFunc(queueLife, func() { all.removeIdle(q) })
	all.byKey[key] = q
	if all.changes != nil && all.following < followedMax {
		all.following++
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
	if len(q.places) > 0 || all.byKey[q.key] != q { // the timer may fire twice, and there may be a new queue
		return
	}
	delete(all.byKey, q.key)
	if q.watch != nil {
		q.watch.Leave()
		all.following--
	}
}

// follow notes when the key changes.
func (q *waitQueue) follow(ctx context.Context, _ func()) error {
	return q.all.changes.Follow(ctx, []byte(q.key), func() {
		q.all.update(func() {
			q.changed(q.follows) // the first call only says that it has begun
			q.follows = true
		})
	})
}

// pollInstead polls the key until it is followed again.
func (q *waitQueue) pollInstead(error) {
	q.all.update(func() {
		q.follows = false
		q.all.schedulePoll(q)
	})
}

// changed lets clients look for something. If it is not certain that the key has changed, the queue peeks first, because
// commands that may take something are written to the log.
func (q *waitQueue) changed(certain bool) {
	q.changes++
	if certain && !q.served {
		q.peek = false
	}
	q.served = q.served && !certain
	q.next()
}

// leave ends the wait of a client and returns its reply, null if it has got nothing. If its command is under way, or has
// not run yet, leave waits for that, unless requests fail or the client has disconnected.
func (all *waitQueues) leave(w *waiter) reply.Reply {
	all.mu.Lock()
	switch {
	case w.state == waiterCalled, w.state == waiterWaits && w.newcomer && !w.failed && !w.places[0].queue.alone:
		w.state = waiterLeaving
	case w.state == waiterWaits:
		w.tell(reply.NullArray())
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
	w.tell(reply.NullArray())
	return reply.NullArray()
}

// tell removes a client from its queues and gives it its reply.
func (w *waiter) tell(r reply.Reply) {
	if w.state == waiterGone {
		return
	}
	w.state = waiterGone
	for _, p := range w.places {
		q := p.queue
		delete(q.all.byConn, w.conn.id)
		q.places = slices.DeleteFunc(q.places, func(other *queueEntry) bool { return other.waiter == w })
		if len(q.places) == 0 {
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
