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
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of a request for clients that wait.
const (
	// widthMin rivals are in the first request after a change, although mostly only one of them gets something. So a few
	// elements need only one request, and a client that has just come is served after those before it. If all of them
	// get something, the next request has twice as many.
	widthMin = 4
	widthMax = 256

	// retryPause is the time before another attempt after a failure.
	retryPause = 100 * time.Millisecond
	// asideTime is how long others go first after a command has failed that needs more shards than they do.
	asideTime = 10 * time.Second
)

// waitingCall is a blocking command and what it waits for.
type waitingCall struct {
	cmd      *catalog.Entry
	args     [][]byte
	database int
	keys     []int            // positions of the keys for which it waits
	names    [][]byte         // of these keys, as they are stored
	kind     string           // of the values that it uses, as TYPE names it
	rivals   string           // equal for commands of which only one can get an element; "" if the command takes nothing away
	receipt  *flotillav1.Once // nil without ONCE
}

// queueCall is a request with the commands of clients in a queue. Its first operation asks for the type of the key. If
// that is the wrong one, clients keep waiting, except those of XREADGROUP. If another key of a command has the wrong type,
// its client gets the error.
type queueCall struct {
	queue   *waitQueue
	places  []*queueEntry
	peeks   bool   // it only looks whether there is something for these clients
	changes uint64 // of the key when the request was made
	attempt attempt
}

// next makes the next request, if there may be something for a client.
func (q *waitQueue) next() {
	if q.call != nil {
		return
	}
	c := &queueCall{queue: q, changes: q.changes, places: q.choose(!q.read)}
	if len(c.places) == 0 {
		c.places = q.choose(q.read)
	}
	if len(c.places) == 0 {
		return
	}
	q.read = c.places[0].call.cmd.Reads()
	c.peeks = q.peek && !q.read
	db, name := keyname.Split([]byte(q.key))
	req := &flotillav1.Request{Shard: uint64(shardmap.Shard([]byte(q.key), q.all.cluster.shards()))}
	for _, args := range catalog.Peek(name) {
		if c.peeks || len(req.Ops) == 0 {
			req.Ops = append(req.Ops, newRun(db, args, []int{len(args) - 1}, true))
		}
	}
	for _, p := range c.places {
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
	q.all.calls = append(q.all.calls, &c.attempt)
}

// op is the command of a client, for the key of the queue only.
func (p *queueEntry) op() *flotillav1.Op {
	args := p.call.args
	if !p.newcomer {
		args = catalog.OnKey(args, p.call.keys, p.at)
	}
	positions, _ := p.call.cmd.KeysOf(args)
	op := newRun(p.call.database, args, positions, p.call.cmd.Reads())
	p.conn.mailbox.login.sign(op)
	if receipt := p.call.receipt; receipt != nil { // it may belong to a key that was left out
		op.GetRun().Once, op.GetRun().Others = receipt, [][]byte{receipt.Key}
	}
	return op
}

// choose returns the clients whose commands run next. They are either all that only read, or the first of those that
// compete for something. A client also waits for rivals before it whose commands are under way for another key.
func (q *waitQueue) choose(reads bool) (chosen []*queueEntry) {
	due, before := make(map[string]bool), make(map[string]int) // of each kind of rivals
	for _, p := range q.places {
		due[p.call.rivals] = due[p.call.rivals] || p.isDue()
	}
	now, bytes := time.Now(), 0
	for _, p := range q.places {
		rivals := p.call.rivals
		switch {
		case p.call.cmd.Reads() != reads, !due[rivals], reads && !p.isDue(), p.newcomer && !p.isDue():
			continue
		case isClosed(p.lost), isClosed(p.conn.gone), now.Before(p.aside): // an element must not go to a client that is gone
			continue
		case p.state == waiterCalled, p.state == waiterLeaving && !p.newcomer:
			before[rivals] = widthMax
			continue
		case !reads && before[rivals] >= q.width && (!p.newcomer || before[rivals] >= widthMax):
			continue
		}
		before[rivals]++
		bytes += argsBytes(p.call.args)
		chosen = append(chosen, p)
		if len(chosen) >= widthMax || bytes >= mergeRunBytesMax || q.alone {
			break
		}
	}
	return chosen
}

// isDue reports whether there may be something for a client. The queue of its first key runs a newcomer's command.
func (p *queueEntry) isDue() bool {
	if p.newcomer {
		return p == p.places[0]
	}
	return p.seen < p.queue.changes
}

// answered is called with the answer.
func (c *queueCall) answered(resp *flotillav1.Response, err error) {
	fault := faultText(resp, err)
	if fault == "" && len(resp.Results) != len(c.attempt.req.Ops) {
		fault = errMisfit
	}
	c.queue.all.update(func() {
		switch {
		case fault != "":
			c.fail(fault)
			time.AfterFunc(retryPause, func() { c.queue.all.update(c.end) })
			return
		case c.peeks:
			c.peeked(resp.Results)
		default:
			c.serve(resp.Results)
		}
		c.endAfter(resp.SizeVT())
	})
}

// endAfter ends a request whose answer had the given size. Clients cannot ask for the memory of what they wait for. So
// after a large answer, the queue pauses until there is memory for another one.
func (c *queueCall) endAfter(size int) {
	all := c.queue.all
	if size <= admit.Small || all.gate.Anonymous().Fits(size) {
		c.end()
		return
	}
	go func() { // It ends with the server's context.
		promise, _ := all.gate.Anonymous().Take(all.ctx, size*admit.ReplyCopies) // After a refusal the clients are served too.
		promise.End()
		all.update(c.end)
	}()
}

// peeked decides whether the commands of the clients have to run.
func (c *queueCall) peeked(results []*flotillav1.Result) {
	replies := make([]reply.Reply, len(results))
	for i := range results {
		replies[i], _ = reply.Decode(results[i].GetValue())
	}
	for _, p := range c.places {
		unfit := !p.newcomer && p.call.kind != "stream" && p.call.kind != replies[0].Text
		if unfit || (!p.newcomer || len(p.places) == 1) && p.call.cmd.FindsNothing(p.call.args, replies) {
			p.foundNothing(c.changes)
		} else {
			c.queue.peek = false
		}
	}
}

// end lets queues make their next requests: first others that have waited for the same clients, because this key may
// change all the time.
func (c *queueCall) end() {
	for _, p := range c.places {
		for _, other := range p.places {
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
	enough := true
	q.served = false
	for i, p := range c.places {
		r, err := reply.Decode(results[i+1].GetValue())
		switch {
		case err != nil:
			p.tell(reply.Error(errMisfit))
		case !p.newcomer && p.call.kind == "stream" && !q.read && kind.Text != "stream":
			p.tell(reply.Error("UNBLOCKED the stream key no longer exists"))
		case !p.newcomer && strings.HasPrefix(r.Text, "NOGROUP"):
			p.tell(reply.Error("NOGROUP the consumer group this client was blocked on no longer exists"))
		case r.IsNull(), !p.newcomer && kind.Text != p.call.kind:
			p.foundNothing(c.changes)
			enough = enough && q.read
		default:
			q.served = !q.read
			p.tell(r)
		}
	}
	q.alone, q.peek = false, !enough
	if enough {
		q.width = min(2*q.width, widthMax)
	} else {
		q.width = widthMin
	}
}

// foundNothing notes that there was nothing for a client, and so for its rivals, after so many changes.
func (p *queueEntry) foundNothing(changes uint64) {
	for _, other := range p.queue.places {
		if other == p || p.competes(other) {
			other.seen = max(other.seen, changes)
		}
	}
	if p.newcomer || !p.queue.call.peeks { // otherwise its command may be under way for another key
		p.newcomer = false
		p.goOn()
	}
}

// goOn lets a client keep waiting after its command has run, unless its time is up.
func (w *waiter) goOn() {
	switch w.state {
	case waiterCalled:
		w.state = waiterWaits
	case waiterLeaving:
		w.tell(reply.NullArray())
	}
}

// fail decides what follows if a request fails. If a command has had no effect, its client keeps waiting, as if the key had
// not changed.
func (c *queueCall) fail(fault string) {
	noEffect, alone := strings.HasPrefix(fault, notApplied), len(c.places) == 1
	unknown := strings.HasPrefix(fault, errUnknownOutcome) || strings.HasPrefix(fault, errInternal)
	for _, p := range c.places {
		p.failed = true
		switch {
		case c.peeks && !p.newcomer:
		case unknown && !c.queue.read && !c.peeks, alone && !unknown && !noEffect:
			p.tell(reply.Error(fault))
		default:
			p.goOn()
		}
	}
	if run := c.attempt.req.Ops[1].GetRun(); noEffect && alone && len(run.Keys) > 1 {
		c.places[0].aside = time.Now().Add(asideTime)
		time.AfterFunc(asideTime, func() { c.queue.all.update(c.queue.next) })
	}
	c.queue.alone = true
	for _, p := range slices.Clone(c.queue.places) {
		if p.state == waiterLeaving && p.newcomer && p == p.places[0] { // its turn may come only after the outage
			p.tell(reply.NullArray())
		}
	}
}

// polledMax is how many keys a request of a poll may have.
const polledMax = 1000

// poll looks at keys that are not followed, and less often at all others.
type poll struct {
	lane    Lane
	next    time.Time // when the timer fires; zero if there is none
	checked time.Time // when all keys were polled
	calls   int       // under way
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
	if q.follows {
		pause = checkPause
	}
	at, p := time.Now().Add(pause), &all.poll
	if all.ctx.Err() == nil && (p.next.IsZero() || at.Before(p.next)) {
		p.next = at
		time.AfterFunc(pause, func() {
			all.update(func() {
				if p.next.Equal(at) { // otherwise an earlier poll was scheduled since
					p.next = time.Time{}
					all.pollNow()
				}
			})
		})
	}
}

func (all *waitQueues) pollNow() {
	m, p := all.cluster.backend.Map(), &all.poll
	if m == nil || p.calls > 0 {
		all.scheduleAgain()
		return
	}
	now := time.Now()
	check := now.Sub(p.checked) >= checkPause
	if check {
		p.checked = now
	}
	calls := make(map[raft.GroupID]*pollCall)
	for _, q := range all.byKey {
		if len(q.places) == 0 || q.follows && !check {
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
		if q.places[0].call.kind == "stream" { // it can change as long as it exists
			op = newRun(db, [][]byte{[]byte("xinfo"), []byte("stream"), name}, []int{2}, true)
		}
		c.attempt.req.Ops = append(c.attempt.req.Ops, op)
	}
	all.scheduleAgain()
}

// scheduleAgain schedules the next poll, if clients wait.
func (all *waitQueues) scheduleAgain() {
	for _, q := range all.byKey {
		if len(q.places) > 0 {
			all.schedulePoll(q)
			if !q.follows {
				return
			}
		}
	}
}

// answered is called with the answer.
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
			before := q.polled
			q.polled = xxhash.Sum64(found)
			if len(q.places) > 0 && kind.Text != "none" && (q.places[0].call.kind != "stream" || q.polled != before || q.follows) {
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
