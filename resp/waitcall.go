package resp

import (
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of the requests that a wait queue sends for blocked clients.
const (
	// widthMin is the number of competing clients in the first request after a change, although usually only one gets
	// an element. So a few elements need only one request, and a new client is served after the earlier ones. If all of
	// them get an element, the number doubles, up to widthMax.
	widthMin = 4
	widthMax = 256

	// retryPause is the time before another attempt after a failure.
	retryPause = 100 * time.Millisecond
	// skipTime is how long a multi-key command is skipped after it has failed, so that it does not hold up commands
	// that need fewer shards.
	skipTime = 10 * time.Second
)

// waitingCall is a blocking command and what it waits for.
type waitingCall struct {
	cmd      *catalog.Entry
	args     [][]byte
	database int
	// keys lists the positions in args of the keys that the command waits for.
	keys []int
	// names holds the stored names of those keys.
	names [][]byte
	// kind is the value type that the command needs, as reported by TYPE.
	kind string
	// competitionKey is equal for commands that compete for the same elements. It is "" if the command consumes nothing.
	competitionKey string
	// receipt tells the leader to store the reply, so that it can detect a duplicate. It is nil without ONCE.
	receipt *flotillav1.Once
}

// queueCall is a request with the commands of clients in a queue. Its first operation asks for the type of the key. If
// that is the wrong one, clients keep waiting, except those of XREADGROUP. If another key of a command has the wrong type,
// its client gets the error.
type queueCall struct {
	queue   *waitQueue
	entries []*queueEntry
	// peeks is true if the request only checks whether the key has elements for the clients.
	peeks bool
	// changes is the value of queue.changes when the request was created.
	changes uint64
	attempt attempt
}

// next starts the queue's next request, if the key may have an element for a client.
func (q *waitQueue) next() {
	if q.call != nil {
		return
	}
	c := &queueCall{queue: q, changes: q.changes, entries: q.choose(!q.servedReaders)}
	if len(c.entries) == 0 {
		c.entries = q.choose(q.servedReaders)
	}
	if len(c.entries) == 0 {
		return
	}
	q.servedReaders = c.entries[0].call.cmd.Reads()
	c.peeks = q.shouldPeek && !q.servedReaders
	db, name := keyname.Split([]byte(q.key))
	req := &flotillav1.Request{Shard: uint64(shardmap.Shard([]byte(q.key), q.queues.cluster.shards()))}
	for _, args := range catalog.Peek(name) {
		if c.peeks || len(req.Ops) == 0 {
			req.Ops = append(req.Ops, newRun(db, args, []int{len(args) - 1}, true))
		}
	}
	for _, p := range c.entries {
		if c.peeks {
			break
		}
		req.Ops = append(req.Ops, p.op())
		if p.state == waiterWaits {
			p.state = waiterCalled
		}
	}
	c.attempt = attempt{lane: q.lane, req: req, owner: c}
	q.call = c
	q.queues.calls = append(q.queues.calls, &c.attempt)
}

// op returns the client's command as an operation. After its first run, the command is restricted to the queue's key.
func (p *queueEntry) op() *flotillav1.Op {
	args := p.call.args
	if !p.newcomer {
		args = catalog.OnKey(args, p.call.keys, p.keyPosition)
	}
	positions, _ := p.call.cmd.KeysOf(args)
	op := newRun(p.call.database, args, positions, p.call.cmd.Reads())
	p.conn.mailbox.login.sign(op)
	if receipt := p.call.receipt; receipt != nil {
		// Name the receipt's key explicitly, because it may have been removed from the command.
		op.GetRun().Once = receipt
		op.GetRun().Others = [][]byte{receipt.Key}
	}
	return op
}

// choose returns the clients whose commands run next: all readers if reads is true, and otherwise the first consumers.
// A client is skipped if an earlier competitor has a command in flight for another key.
func (q *waitQueue) choose(reads bool) (chosen []*queueEntry) {
	// Both maps are keyed by waitingCall.competitionKey.
	due, chosenCount := make(map[string]bool), make(map[string]int)
	for _, p := range q.entries {
		due[p.call.competitionKey] = due[p.call.competitionKey] || p.isDue()
	}
	now := time.Now()
	bytes := 0
	for _, p := range q.entries {
		competitionKey := p.call.competitionKey
		switch {
		case p.call.cmd.Reads() != reads, !due[competitionKey], reads && !p.isDue(), p.newcomer && !p.isDue():
			continue
		case isClosed(p.lost), isClosed(p.conn.gone), now.Before(p.skipUntil):
			// An element must not go to a client that has disconnected.
			continue
		case p.state == waiterCalled, p.state == waiterLeaving && !p.newcomer:
			chosenCount[competitionKey] = widthMax
			continue
		case !reads && chosenCount[competitionKey] >= q.width && (!p.newcomer || chosenCount[competitionKey] >= widthMax):
			continue
		}
		chosenCount[competitionKey]++
		bytes += argsBytes(p.call.args)
		chosen = append(chosen, p)
		if len(chosen) >= widthMax || bytes >= pipeline.MergeRunBytesMax || q.oneAtATime {
			break
		}
	}
	return chosen
}

// isDue reports whether the key may have an element for the client. A command that has not run yet (a newcomer) is
// due only in the queue of its first key.
func (p *queueEntry) isDue() bool {
	if p.newcomer {
		return p == p.entries[0]
	}
	return p.seenChanges < p.queue.changes
}

// answered handles the response to the request.
func (c *queueCall) answered(resp *flotillav1.Response, err error) {
	fault := faultText(resp, err)
	if fault == "" && len(resp.Results) != len(c.attempt.req.Ops) {
		fault = errBadResponse
	}
	c.queue.queues.update(func() {
		switch {
		case fault != "":
			c.fail(fault)
			time.AfterFunc(retryPause, func() { c.queue.queues.update(c.end) })
			return
		case c.peeks:
			c.peeked(resp.Results)
		default:
			c.serve(resp.Results)
		}
		c.endAfter(resp.SizeVT())
	})
}

// endAfter ends a request whose response had the given size. Blocked clients cannot reserve memory for their replies in
// advance. So after a large response, the queue pauses until there is memory for another one.
func (c *queueCall) endAfter(size int) {
	queues := c.queue.queues
	if size <= admit.Small || queues.gate.Anonymous().Fits(size) {
		c.end()
		return
	}
	// Canceling all.ctx ends this goroutine.
	go func() {
		// Ignore the error: the clients are served even if the gate refuses.
		promise, _ := queues.gate.Anonymous().Take(queues.ctx, size*admit.ReplyCopies)
		promise.End()
		queues.update(c.end)
	}()
}

// peeked decides whether the commands of the clients have to run.
func (c *queueCall) peeked(results []*flotillav1.Result) {
	replies := make([]reply.Reply, len(results))
	for i := range results {
		replies[i], _ = reply.Decode(results[i].GetValue())
	}
	for _, p := range c.entries {
		isWrongType := !p.newcomer && p.call.kind != "stream" && p.call.kind != replies[0].Text
		if isWrongType || (!p.newcomer || len(p.entries) == 1) && p.call.cmd.FindsNothing(p.call.args, replies) {
			p.foundNothing(c.changes)
		} else {
			c.queue.shouldPeek = false
		}
	}
}

// end starts the next requests. Other queues that have waited for the same clients go first, so that a key that changes
// constantly cannot starve them.
func (c *queueCall) end() {
	for _, p := range c.entries {
		for _, other := range p.entries {
			other.queue.next()
		}
	}
	c.queue.call = nil
	c.queue.next()
}

// serve gives the clients their replies. Those whose commands have found nothing keep waiting.
func (c *queueCall) serve(results []*flotillav1.Result) {
	q := c.queue
	kind, _ := reply.Decode(results[0].GetValue())
	hadEnough := true
	q.changedKey = false
	for i, p := range c.entries {
		r, err := reply.Decode(results[i+1].GetValue())
		switch {
		case err != nil:
			p.finish(reply.Error(errBadResponse))
		case !p.newcomer && p.call.kind == "stream" && !q.servedReaders && kind.Text != "stream":
			p.finish(reply.Error("UNBLOCKED the stream key no longer exists"))
		case !p.newcomer && strings.HasPrefix(r.Text, "NOGROUP"):
			p.finish(reply.Error("NOGROUP the consumer group this client was blocked on no longer exists"))
		case r.IsNull(), !p.newcomer && kind.Text != p.call.kind:
			p.foundNothing(c.changes)
			hadEnough = hadEnough && q.servedReaders
		default:
			q.changedKey = !q.servedReaders
			p.finish(r)
		}
	}
	q.oneAtATime = false
	q.shouldPeek = !hadEnough
	if hadEnough {
		q.width = min(2*q.width, widthMax)
	} else {
		q.width = widthMin
	}
}

// foundNothing records that, as of the given change count, the key had no element for the client or its competitors.
func (p *queueEntry) foundNothing(changes uint64) {
	for _, other := range p.queue.entries {
		if other == p || p.competes(other) {
			other.seenChanges = max(other.seenChanges, changes)
		}
	}
	// A peek must not reset other waiters, whose commands may be in flight for another key.
	if p.newcomer || !p.queue.call.peeks {
		p.newcomer = false
		p.keepWaiting()
	}
}

// keepWaiting lets a client keep waiting after its command has run, unless its time is up.
func (w *waiter) keepWaiting() {
	switch w.state {
	case waiterCalled:
		w.state = waiterWaits
	case waiterLeaving:
		w.finish(reply.NullArray())
	}
}

// fail handles a failed request. If a command had no effect, its client keeps waiting as if the key had not changed.
func (c *queueCall) fail(fault string) {
	noEffect := strings.HasPrefix(fault, notApplied)
	isSingle := len(c.entries) == 1
	unknown := strings.HasPrefix(fault, errUnknownOutcome) || strings.HasPrefix(fault, errInternal)
	for _, p := range c.entries {
		p.failed = true
		switch {
		case c.peeks && !p.newcomer:
		case unknown && !c.queue.servedReaders && !c.peeks, isSingle && !unknown && !noEffect:
			p.finish(reply.Error(fault))
		default:
			p.keepWaiting()
		}
	}
	if run := c.attempt.req.Ops[1].GetRun(); noEffect && isSingle && len(run.Keys) > 1 {
		c.entries[0].skipUntil = time.Now().Add(skipTime)
		time.AfterFunc(skipTime, func() { c.queue.queues.update(c.queue.next) })
	}
	c.queue.oneAtATime = true
	for _, p := range slices.Clone(c.queue.entries) {
		if p.state == waiterLeaving && p.newcomer && p == p.entries[0] {
			// Reply now, because this client's command might not run until the outage ends.
			p.finish(reply.NullArray())
		}
	}
}

// polledMax limits the keys in one poll request.
const polledMax = 1000

// poll is the state of polling. Keys without a watch are polled often, and all others rarely.
type poll struct {
	lane Lane
	// next is the time of the next poll, or zero if none is scheduled.
	next time.Time
	// checked is when all keys were last polled.
	checked time.Time
	// calls is the number of requests in flight.
	calls int
}

// pollCall asks for the types of keys, all of one group.
type pollCall struct {
	all     *waitQueues
	queues  []*waitQueue
	attempt attempt
}

// schedulePoll makes sure that a queue is polled in time.
func (all *waitQueues) schedulePoll(q *waitQueue) {
	pause := pollPause
	if q.isWatched {
		pause = checkPause
	}
	pollTime := time.Now().Add(pause)
	p := &all.poll
	if all.ctx.Err() == nil && (p.next.IsZero() || pollTime.Before(p.next)) {
		p.next = pollTime
		time.AfterFunc(pause, func() {
			all.update(func() {
				if p.next.Equal(pollTime) {
					// This timer has not been superseded by an earlier one.
					p.next = time.Time{}
					all.pollNow()
				}
			})
		})
	}
}

func (all *waitQueues) pollNow() {
	m := all.cluster.backend.Map()
	p := &all.poll
	if m == nil || p.calls > 0 {
		all.scheduleAgain()
		return
	}
	now := time.Now()
	pollsAll := now.Sub(p.checked) >= checkPause
	if pollsAll {
		p.checked = now
	}
	calls := make(map[raft.GroupID]*pollCall)
	for _, q := range all.byKey {
		if len(q.entries) == 0 || q.isWatched && !pollsAll {
			continue
		}
		shard := shardmap.Shard([]byte(q.key), len(m.Shards))
		c := calls[m.Shards[shard].Group]
		if c == nil || len(c.queues) == polledMax {
			c = &pollCall{all: all}
			c.attempt = attempt{lane: p.lane, req: &flotillav1.Request{Shard: uint64(shard)}, owner: c}
			calls[m.Shards[shard].Group] = c
			all.calls = append(all.calls, &c.attempt)
			p.calls++
		}
		db, name := keyname.Split([]byte(q.key))
		c.queues = append(c.queues, q)
		op := newRun(db, catalog.Peek(name)[0], []int{1}, true)
		if q.entries[0].call.kind == "stream" {
			// A stream exists even without new entries, so its type is not enough to detect a change.
			op = newRun(db, [][]byte{[]byte("xinfo"), []byte("stream"), name}, []int{2}, true)
		}
		c.attempt.req.Ops = append(c.attempt.req.Ops, op)
	}
	all.scheduleAgain()
}

// scheduleAgain schedules the next poll, if clients wait.
func (all *waitQueues) scheduleAgain() {
	for _, q := range all.byKey {
		if len(q.entries) > 0 {
			all.schedulePoll(q)
			if !q.isWatched {
				return
			}
		}
	}
}

// answered handles the response to the poll.
func (c *pollCall) answered(resp *flotillav1.Response, err error) {
	failed := faultText(resp, err) != "" || len(resp.Results) != len(c.queues)
	c.all.update(func() {
		c.all.poll.calls--
		for i, q := range c.queues {
			if failed {
				return
			}
			found := resp.Results[i].GetValue()
			kind, _ := reply.Decode(found)
			previousHash := q.pollHash
			q.pollHash = xxhash.Sum64(found)
			if len(q.entries) > 0 && kind.Text != "none" && (q.entries[0].call.kind != "stream" || q.pollHash != previousHash || q.isWatched) {
				q.changed(false)
			}
		}
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
