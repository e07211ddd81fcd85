package resp

import (
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file serves the clients that commands such as BLPOP have blocked. They wait in one queue per key. When the key may
// have changed, its queue sends the commands of the first clients to the cluster in one request (a queueCall), or first
// checks with a cheap read (a peek) whether there is anything to take. Changes that no watch reports are found by polling.
//
// A client is a newcomer until its command has run once, and is due if the key may have an element for it. Clients compete
// if only one of them can get a given element. Readers, such as XREAD, take nothing from the key; consumers, such as BLPOP,
// do.

// Limits of the requests that a wait queue sends for blocked clients.
const (
	// widthMin is the number of competing clients whose commands go into the first request after a change. Usually only
	// one of them gets an element, but if a few elements have arrived, one request serves them all, in the order in which
	// the clients came. If every client in a request gets an element, the number doubles, up to widthMax.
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
	// keyPositions lists the positions in args of the keys that the command waits for.
	keyPositions []int
	// storedKeys holds the stored names of those keys, except for names that no key can have.
	storedKeys [][]byte
	// valueType is the value type that the command needs, as reported by TYPE.
	valueType string
	// competitionKey is equal for commands that compete for the same elements. It is "" if the command consumes nothing.
	competitionKey string
	// receipt tells the leader to store the reply, so that it can detect a duplicate. It is nil without ONCE.
	receipt *flotillav1.Once
}

// queueCall is a request with the commands of clients in a queue. Its first operation asks for the type of the queue's
// key. If that key has the wrong type for a command, the client keeps waiting, unless the command is XREADGROUP. If
// another key of a command has the wrong type, the client gets the error.
type queueCall struct {
	queue   *waitQueue
	entries []*queueEntry
	// isPeek is true if the request only checks whether the key has elements for the clients.
	isPeek bool
	// changes is the value of queue.changes when the request was created.
	changes uint64
	attempt attempt
}

// startNextCall starts the queue's next request, if the key may have an element for a client.
func (q *waitQueue) startNextCall() {
	if q.call != nil {
		return
	}
	c := &queueCall{queue: q, changes: q.changes, entries: q.chooseClients(!q.servedReaders)}
	if len(c.entries) == 0 {
		c.entries = q.chooseClients(q.servedReaders)
	}
	if len(c.entries) == 0 {
		return
	}
	q.servedReaders = c.entries[0].call.cmd.Reads()
	c.isPeek = q.shouldPeek && !q.servedReaders
	db, name := keyname.Split([]byte(q.key))
	req := &flotillav1.Request{Shard: uint64(q.queues.cluster.sharding().Shard([]byte(q.key)))}
	for _, args := range catalog.PeekCommands(name) {
		if c.isPeek || len(req.Ops) == 0 {
			req.Ops = append(req.Ops, newRun(db, args, []int{len(args) - 1}, true /* isRead */))
		}
	}
	for _, entry := range c.entries {
		if c.isPeek {
			break
		}
		req.Ops = append(req.Ops, entry.op())
		if entry.state == waiterWaits {
			entry.state = waiterCalled
		}
	}
	c.attempt = attempt{lane: q.lane, req: req, owner: c}
	q.call = c
	q.queues.calls = append(q.queues.calls, &c.attempt)
}

// op returns the client's command as an operation. After its first run, the command is restricted to the queue's key.
func (p *queueEntry) op() *flotillav1.Op {
	args := p.call.args
	if !p.isNewcomer {
		args = catalog.RestrictToKey(args, p.call.keyPositions, p.keyPosition)
	}
	positions, _ := p.call.cmd.KeysOf(args)
	op := newRun(p.call.database, args, positions, p.call.cmd.Reads())
	p.conn.mailbox.login.attachUser(op)
	if receipt := p.call.receipt; receipt != nil {
		// Name the receipt's key explicitly, because it may have been removed from the command.
		op.GetRun().Once = receipt
		op.GetRun().Others = [][]byte{receipt.Key}
	}
	return op
}

// chooseClients returns the clients whose commands run next: all readers if wantsReaders is true, and otherwise the first
// consumers. A client is skipped if an earlier competitor has a command in flight for another key.
func (q *waitQueue) chooseClients(wantsReaders bool) (chosen []*queueEntry) {
	// Both maps are keyed by waitingCall.competitionKey.
	hasDueClient, chosenCount := make(map[string]bool), make(map[string]int)
	for _, entry := range q.entries {
		hasDueClient[entry.call.competitionKey] = hasDueClient[entry.call.competitionKey] || entry.isDue()
	}
	now := time.Now()
	bytes := 0
	for _, entry := range q.entries {
		competitionKey := entry.call.competitionKey
		switch {
		case entry.call.cmd.Reads() != wantsReaders, !hasDueClient[competitionKey], wantsReaders && !entry.isDue(), entry.isNewcomer && !entry.isDue():
			continue
		case isClosed(entry.disconnected), isClosed(entry.conn.gone), now.Before(entry.skipUntil):
			// An element must not go to a client that has disconnected.
			continue
		case entry.state == waiterCalled, entry.state == waiterLeaving && !entry.isNewcomer:
			chosenCount[competitionKey] = widthMax
			continue
		case !wantsReaders && chosenCount[competitionKey] >= q.width && (!entry.isNewcomer || chosenCount[competitionKey] >= widthMax):
			continue
		}
		chosenCount[competitionKey]++
		bytes += argsBytes(entry.call.args)
		chosen = append(chosen, entry)
		if len(chosen) >= widthMax || bytes >= pipeline.MergeRunBytesMax || q.oneAtATime {
			break
		}
	}
	return chosen
}

// isDue reports whether the key may have an element for the client. A command that has not run yet (a newcomer) is
// due only in the queue of its first key.
func (p *queueEntry) isDue() bool {
	if p.isNewcomer {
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
		case c.isPeek:
			c.handlePeek(resp.Results)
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
	if size <= admit.AllowanceMax || queues.gate.Anonymous().Fits(size) {
		c.end()
		return
	}
	// Canceling queues.ctx ends this goroutine.
	go func() {
		// Ignore the error: the clients are served even if the gate refuses.
		reservation, _ := queues.gate.Anonymous().Take(queues.ctx, size*admit.ReplyCopies)
		reservation.End()
		queues.update(c.end)
	}()
}

// handlePeek handles the response to a peek, which is a read that checks whether the key has elements for the clients.
// If it may have some, the next request runs their commands.
func (c *queueCall) handlePeek(results []*flotillav1.Result) {
	replies := make([]reply.Reply, len(results))
	for i := range results {
		replies[i], _ = reply.Decode(results[i].GetValue())
	}
	for _, entry := range c.entries {
		isWrongType := !entry.isNewcomer && entry.call.valueType != "stream" && entry.call.valueType != replies[0].Text
		mayEndOnPeek := !entry.isNewcomer || len(entry.entries) == 1
		if isWrongType || (mayEndOnPeek && entry.call.cmd.FindsNothing(entry.call.args, replies)) {
			entry.foundNothing(c.changes)
		} else {
			c.queue.shouldPeek = false
		}
	}
}

// end starts the next requests. Other queues that have waited for the same clients go first, so that a key that changes
// constantly cannot starve them.
func (c *queueCall) end() {
	for _, entry := range c.entries {
		for _, other := range entry.entries {
			other.queue.startNextCall()
		}
	}
	c.queue.call = nil
	c.queue.startNextCall()
}

// serve gives the clients their replies. Those whose commands have found nothing keep waiting.
func (c *queueCall) serve(results []*flotillav1.Result) {
	q := c.queue
	typeReply, _ := reply.Decode(results[0].GetValue())
	hadEnough := true
	q.changedKey = false
	for i, entry := range c.entries {
		r, err := reply.Decode(results[i+1].GetValue())
		switch {
		case err != nil:
			entry.finish(reply.Error(errBadResponse))
		case !entry.isNewcomer && entry.call.valueType == "stream" && !q.servedReaders && typeReply.Text != "stream":
			entry.finish(reply.Error("UNBLOCKED the stream key no longer exists"))
		case !entry.isNewcomer && strings.HasPrefix(r.Text, "NOGROUP"):
			entry.finish(reply.Error("NOGROUP the consumer group this client was blocked on no longer exists"))
		case r.IsNull(), !entry.isNewcomer && typeReply.Text != entry.call.valueType:
			entry.foundNothing(c.changes)
			hadEnough = hadEnough && q.servedReaders
		default:
			q.changedKey = !q.servedReaders
			entry.finish(r)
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
	// After a peek, only a newcomer changes its state. Any other client may have its command in flight for another key.
	if p.isNewcomer || !p.queue.call.isPeek {
		p.isNewcomer = false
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
	hadNoEffect := strings.HasPrefix(fault, notApplied)
	isSingle := len(c.entries) == 1
	isOutcomeUnknown := strings.HasPrefix(fault, unknownCode) || strings.HasPrefix(fault, internalCode)
	for _, entry := range c.entries {
		entry.failed = true
		switch {
		case c.isPeek && !entry.isNewcomer:
		case isOutcomeUnknown && !c.queue.servedReaders && !c.isPeek, isSingle && !isOutcomeUnknown && !hadNoEffect:
			entry.finish(reply.Error(fault))
		default:
			entry.keepWaiting()
		}
	}
	if run := c.attempt.req.Ops[1].GetRun(); hadNoEffect && isSingle && len(run.Keys) > 1 {
		c.entries[0].skipUntil = time.Now().Add(skipTime)
		time.AfterFunc(skipTime, func() { c.queue.queues.update(c.queue.startNextCall) })
	}
	c.queue.oneAtATime = true
	for _, entry := range slices.Clone(c.queue.entries) {
		if entry.state == waiterLeaving && entry.isNewcomer && entry == entry.entries[0] {
			// Reply now, because this client's command might not run until the outage ends.
			entry.finish(reply.NullArray())
		}
	}
}

// polledKeysMax limits the keys in one poll request.
const polledKeysMax = 1000

// poll is the state of polling. Keys without a watch are polled often, and all others rarely.
type poll struct {
	lane Lane
	// nextAt is the time of the next poll, or zero if none is scheduled.
	nextAt time.Time
	// lastFullPollAt is when all keys were last polled.
	lastFullPollAt time.Time
	// callsInFlight is the number of requests in flight.
	callsInFlight int
}

// pollCall is a request that polls keys of one group. It asks for the type of each key, or for XINFO STREAM if the
// clients wait for a stream.
type pollCall struct {
	waitQueues *waitQueues
	queues     []*waitQueue
	attempt    attempt
}

// schedulePoll makes sure that a queue is polled in time.
func (qs *waitQueues) schedulePoll(q *waitQueue) {
	pause := pollPause
	if q.isWatched {
		pause = checkPause
	}
	pollTime := time.Now().Add(pause)
	p := &qs.poll
	if qs.ctx.Err() == nil && (p.nextAt.IsZero() || pollTime.Before(p.nextAt)) {
		p.nextAt = pollTime
		time.AfterFunc(pause, func() {
			qs.update(func() {
				if p.nextAt.Equal(pollTime) {
					// This timer has not been superseded by an earlier one.
					p.nextAt = time.Time{}
					qs.pollNow()
				}
			})
		})
	}
}

func (qs *waitQueues) pollNow() {
	m := qs.cluster.backend.Map()
	p := &qs.poll
	if m == nil || p.callsInFlight > 0 {
		qs.scheduleAgain()
		return
	}
	now := time.Now()
	pollsAll := now.Sub(p.lastFullPollAt) >= checkPause
	if pollsAll {
		p.lastFullPollAt = now
	}
	calls := make(map[raft.GroupID]*pollCall)
	for _, q := range qs.byKey {
		if len(q.entries) == 0 {
			continue
		}
		if q.isWatched && !pollsAll {
			continue
		}
		shard := m.Sharding().Shard([]byte(q.key))
		c := calls[m.Shards[shard].Group]
		if c == nil || len(c.queues) == polledKeysMax {
			c = &pollCall{waitQueues: qs}
			c.attempt = attempt{lane: p.lane, req: &flotillav1.Request{Shard: uint64(shard)}, owner: c}
			calls[m.Shards[shard].Group] = c
			qs.calls = append(qs.calls, &c.attempt)
			p.callsInFlight++
		}
		db, name := keyname.Split([]byte(q.key))
		c.queues = append(c.queues, q)
		op := newRun(db, catalog.PeekCommands(name)[0], []int{1}, true /* isRead */)
		if q.entries[0].call.valueType == "stream" {
			// A stream exists even without new entries, so its type is not enough to detect a change.
			op = newRun(db, [][]byte{[]byte("xinfo"), []byte("stream"), name}, []int{2}, true /* isRead */)
		}
		c.attempt.req.Ops = append(c.attempt.req.Ops, op)
	}
	qs.scheduleAgain()
}

// scheduleAgain schedules the next poll, if clients wait.
func (qs *waitQueues) scheduleAgain() {
	for _, q := range qs.byKey {
		if len(q.entries) > 0 {
			qs.schedulePoll(q)
			if !q.isWatched {
				return
			}
		}
	}
}

// answered handles the response to the poll.
func (c *pollCall) answered(resp *flotillav1.Response, err error) {
	failed := faultText(resp, err) != "" || len(resp.Results) != len(c.queues)
	c.waitQueues.update(func() {
		c.waitQueues.poll.callsInFlight--
		for i, q := range c.queues {
			if failed {
				return
			}
			encodedReply := resp.Results[i].GetValue()
			typeReply, _ := reply.Decode(encodedReply)
			previousHash := q.pollHash
			q.pollHash = xxhash.Sum64(encodedReply)
			if len(q.entries) > 0 && typeReply.Text != "none" && (q.entries[0].call.valueType != "stream" || q.pollHash != previousHash || q.isWatched) {
				q.changed(false /* isCertain */)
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
