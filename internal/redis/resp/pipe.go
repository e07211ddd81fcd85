package resp

import (
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// graceTime is the extra time that a command gets once the leader has begun to run it. Scripts on very many keys need
// it.
const graceTime = time.Minute

const errUnread = notApplied + "too many replies wait to be read; read while you send, or send fewer commands at once"

// pipe holds the commands in progress on one connection. It connects the goroutine that reads commands (the reader), the one
// that writes replies (the writer), and the lane, which runs requests in the cluster. The reader pushes commands. Each gets
// a slot for its reply in p.replies, and p.order batches its operations (called a part) into requests. Responses complete
// the slots, and the writer sends them to the client.
type pipe struct {
	lane    Lane
	cluster *cluster
	// keepsOrder is false for clients of Redis Cluster, which divide their pipelines among the nodes anyway.
	keepsOrder bool
	// flushOutput is scratch space for submitDue. Only the reader uses it.
	flushOutput pipeline.Output
	// input reads ahead while the reader waits. It may be nil.
	input *input
	// arrival is the arrival time of the current commands. Only the reader uses it.
	arrival pipeline.Arrival
	// clientNotReading is true while commands are rejected because the client reads no replies. Only the reader uses it.
	clientNotReading bool

	// mu guards the following fields.
	mu sync.Mutex
	// reader is signaled when memory is freed or a response arrives.
	reader sync.Cond
	// writer is signaled when a slot is complete, requests are ready, or the connection ends.
	writer sync.Cond
	// order decides which operations travel in one request, and when.
	order *pipeline.Pipeline
	// toSubmit lists the requests that the writer must submit. While a write blocks, standIn submits them.
	toSubmit []*request
	rereads  rereads
	outbox   outbox
	replies  replies
	output   outputState
	state    pipeState

	linger linger

	// stallTime is how long a write may block before the output counts as stalled.
	stallTime time.Duration
	// background counts the goroutines that wait for memory or publish messages.
	background sync.WaitGroup
}

// outputState says for how long the current write has been waiting for the client.
type outputState uint8

const (
	outputFlows outputState = iota
	// outputBlocked is reached after blockedAfter.
	outputBlocked
	// outputStalled is reached after the pipe's stallTime.
	outputStalled
)

// pipeState is the lifecycle state of a connection. It is zero while commands may arrive, and only increases.
type pipeState uint8

const (
	// pipeEnded means that the reader has pushed its last command.
	pipeEnded pipeState = iota + 1
	// pipeAbandoned means that no more replies are written. The reader and the writer exit as soon as they notice.
	pipeAbandoned
	// pipeClosed means that the reader and the writer have exited.
	pipeClosed
)

func newPipe(lane Lane, c *cluster, pool *pool, owner *admit.Owner, timeout time.Duration) *pipe {
	lane.SetSerial() // p.order orders the requests, so the lane need not.
	p := &pipe{
		lane:    lane,
		cluster: c,
		replies: replies{memory: memory{pool: pool, owner: owner, guess: valueGuessFirst}, ring: newRing(), packAt: packBytesMin},
	}
	p.order = pipeline.New(pipeline.Options{
		Timeout: timeout, NewRequest: newRequest, AsRun: asRun, ReserveLogged: p.reserveLogged,
		GuessValueBytes: func() int { return p.replies.guess },
	})
	p.rereads.dropped = &p.order.Dropped
	p.reader.L, p.writer.L = &p.mu, &p.mu
	return p
}

// advance sets a later state. It has no effect if the pipe is already in that state or a later one.
func (p *pipe) advance(state pipeState) {
	p.state = max(p.state, state)
	p.reader.Broadcast()
	p.writer.Broadcast()
}

func (p *pipe) abandoned() bool { return p.state >= pipeAbandoned }

// finish records that the reader has pushed its last command. The writer ends after the last reply.
func (p *pipe) finish() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies.grants.unpin()
	p.submitDue()
	p.advance(pipeEnded)
}

// abandon stops all replies, because the client has disconnected or is being disconnected.
func (p *pipe) abandon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.advance(pipeAbandoned)
	p.replies.owner.Close()
}

// close releases the connection's memory. Responses may still arrive afterwards.
func (p *pipe) close() {
	defer p.background.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.advance(pipeClosed)
	p.replies.owner.Close()
	p.replies.inbox.close()
	p.replies.close()
	p.replies.grants.endAll()
	for _, r := range p.toSubmit {
		p.releaseReplyMemory(r)
	}
}

// newSlot waits until there is memory for a command, and returns its slot. Otherwise it returns the error line of admit.
func (p *pipe) newSlot(d demand) (_ *slot, fault string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.replies.incompleteCount == 0 {
		p.order.ForgetFailures(p.arrival)
	}
	if p.replies.held >= p.replies.packAt {
		p.replies.pack()
	}
	if fault := p.admit(d); fault != "" {
		return nil, fault
	}
	s := p.replies.newSlot()
	s.grant = p.replies.grants.join(d.weight)
	s.weight = d.received + slotBytes
	p.replies.hold(s.weight)
	return s, ""
}

// waitWhile waits for responses while the function busy returns true. It returns false if the pipe was abandoned.
func (p *pipe) waitWhile(busy func() bool) bool {
	if busy() && !p.abandoned() {
		defer p.readAhead()()
	}
	for busy() && !p.abandoned() {
		p.reader.Wait()
	}
	return !p.abandoned()
}

// readAhead keeps reading input while the reader waits, until the returned function is called. That function must be
// called with p.mu held, and releases the lock briefly.
func (p *pipe) readAhead() (stop func()) {
	if !p.input.startAhead() {
		return func() {}
	}
	return func() {
		p.mu.Unlock()
		p.input.stopAhead()
		p.mu.Lock()
	}
}

// waitForAnswers submits the ready requests and waits until all commands have completed. It returns false if the pipe
// was abandoned.
func (p *pipe) waitForAnswers() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.submitDue()
	return p.waitWhile(func() bool { return p.replies.incompleteCount > 0 })
}

// push puts the slot of a command into the ring of p.replies. The slot is complete as soon as the part is answered. The
// part is nil if the command sends nothing.
func (p *pipe) push(s *slot, part *pipeline.Part) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if part == nil && !s.pushed {
		// The reply was generated locally and may be large, so count its memory.
		s.valueBytes = s.reply.Bytes()
		s.weight += s.valueBytes
		p.replies.hold(s.valueBytes)
	}
	p.enqueue(s)
	if part != nil {
		p.pushPart(s, part)
	}
	p.replies.partDone(s)
}

// enqueue puts a command's slot into the ring, and records its arrival. PUBLISH does that while its handler still runs.
// From then on shouldLinger reads the arrival, so it is written here, with p.mu held.
func (p *pipe) enqueue(s *slot) {
	s.call.arrivedAt = p.arrival.Start()
	p.replies.push(s)
}

func (p *pipe) pushPart(s *slot, part *pipeline.Part) {
	s.missingOps += part.Ops()
	if hasValue(part.Target.Shape) {
		guess := p.replies.guess
		if part.Target.Shape == shapeElement {
			guess *= part.Ops()
		}
		part.ValueBytes = p.replies.guess
		s.expectedBytes += guess
		p.replies.expected += guess
	}
	p.order.Add(part, p.arrival)
}

// pushTransaction adds the parts of an EXEC.
func (p *pipe) pushTransaction(s *slot, t *pipeline.Transaction, shards []shardmap.ShardID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.enqueue(s)
	s.weight += t.Bytes
	p.replies.hold(t.Bytes)
	s.missingOps += t.Ops
	p.order.AddTransaction(t, shards, p.arrival)
	p.replies.partDone(s)
}

// flush submits what was pushed since the last flush, and wakes the writer if there are complete
// replies. The reader calls it after each read, so that all commands of a read are batched.
func (p *pipe) flush() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.submitDue()
}

// submitDue submits the new requests that need not wait for an earlier request. p.mu must be held, and is released
// during the submit.
func (p *pipe) submitDue() {
	p.replies.reportPending()
	if p.replies.ring.complete() {
		p.writer.Signal()
	}
	p.order.Flush(&p.flushOutput)
	if len(p.flushOutput.ToSubmit) > 0 {
		p.mu.Unlock()
		for _, r := range p.flushOutput.ToSubmit {
			p.submitOne(requestOf(r))
		}
		p.flushOutput.Reset()
		p.mu.Lock()
	}
}

// submit passes requests to the lane. Reader, writer and stand-in may submit at the same time, but never for the same
// shard.
func (p *pipe) submit(requests []*request) {
	for _, r := range requests {
		p.submitOne(r)
	}
}

// submitOne passes a request to the lane. If its commands have used up their time, it fails at once.
func (p *pipe) submitOne(r *request) {
	r.delay = time.Since(r.ArrivedAt)
	r.pipe = p
	r.attempt.lane = p.lane
	r.attempt.req = &r.Message
	r.attempt.owner = r
	r.attempt.client = p.replies.owner
	r.attempt.isRead = !r.MayWrite()
	if r.Timeout <= 0 {
		p.answered(r, earlierCommandsFailed(), nil)
		return
	}
	if r.IsRun {
		r.Message.GraceMs = uint32(graceTime.Milliseconds())
	}
	r.Message.SkipVersions = true
	p.setReplyLimit(r)
	bytes := r.DroppedBytes
	if r.IsWrite {
		bytes += r.Bytes + r.SourceBytes
	}
	limit := r.Timeout
	if r.hasOnlyBriefScans() {
		// A node that seems to run the command gets the rest of the timeout, but no more.
		limit = min(limit, scanWait)
		r.Message.GraceMs = uint32((r.Timeout - limit).Milliseconds())
	}
	limit += limits.ExtraTime(bytes)
	if windowBytes := r.windowBytes(); windowBytes > 0 {
		go p.startInWindow(r, windowBytes, limit)
	} else {
		r.attempt.start(limit)
	}
}

// answered passes the response to the request's pipe.
func (r *request) answered(resp *flotillav1.Response, err error) { r.pipe.answered(r, resp, err) }

// answered handles the response to a request. It fills the slots of the request's commands, and hands the requests that
// were waiting for this one to the writer.
func (p *pipe) answered(r *request, resp *flotillav1.Response, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.Ended() {
		return
	}
	answer := p.answerOf(r, resp, err)
	p.releaseReplyMemory(r)
	if answer.DroppedBytes > 0 {
		p.replies.estimate(answer.DroppedBytes / r.Ops)
		answer.PieceBytes = p.pieceBytes(answer.DroppedBytes)
	} else if r.IsFrame() {
		answer.Frame = p.replies.copyAnswers(answer.Response.GetFrame())
	}
	out := p.replies.pool.newOutput()
	p.order.HandleAnswer(time.Now(), &r.Request, &answer, out)
	r.fillReplies(&p.replies, p.cluster, out, resp, err)
	p.takeOutput(out)
	p.resume()
	p.replies.reportPending()
	if len(p.toSubmit) > 0 || (p.replies.ring.complete() && !p.shouldLinger()) {
		p.writer.Signal()
	}
	p.reader.Signal()
}

// answerOf describes the response to a request for p.order.
func (p *pipe) answerOf(r *request, resp *flotillav1.Response, err error) pipeline.Answer {
	answer := pipeline.Answer{Code: answerCode(resp, err), DroppedBytes: p.droppedBytes(r, resp)}
	answer.Inconclusive = r.attempt.wasDropped(resp, answer.Code)
	answer.HasConflict = err != nil && refusals.Of(err) == refusals.Changed
	if err == nil {
		answer.Response = resp
	}
	return answer
}

// takeOutput hands the requests in out to the writer, and returns out to the pool. It also starts the messages that have
// become due.
func (p *pipe) takeOutput(out *pipeline.Output) {
	for _, r := range out.ToSubmit {
		p.toSubmit = append(p.toSubmit, requestOf(r))
	}
	p.replies.pool.freeOutput(out)
	p.startDueMessages()
}

// lingerMax is how long complete replies wait for others of their pipeline. Each write to the socket costs as much as
// several commands, and most clients wait for all replies anyway.
const lingerMax = 2 * time.Millisecond

// linger wakes the writer after lingerMax.
type linger struct {
	// timer is created on first use.
	timer *time.Timer
	armed bool
}

// shouldLinger reports whether the complete replies should wait for further replies whose commands arrived in the same
// read.
func (p *pipe) shouldLinger() bool {
	ring, l := &p.replies.ring, &p.linger
	fromSameRead := ring.first().call.arrivedAt == (*ring.at(ring.tail - 1)).call.arrivedAt
	if !fromSameRead || p.order.StartedCount() == 0 || ring.tail-ring.head > writeSlotsMax {
		if l.armed {
			l.armed = !l.timer.Stop()
		}
		return false
	}
	switch {
	case l.timer == nil:
		l.timer = time.AfterFunc(lingerMax, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			l.armed = false
			p.writer.Signal()
		})
	case !l.armed:
		l.timer.Reset(lingerMax)
	}
	l.armed = true
	return true
}

// timeLeft returns the timeout for a request that bypasses p.order; see steps.go.
func (p *pipe) timeLeft(shards []shardmap.ShardID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.order.TimeLeft(shards, p.arrival.ReceivedAt)
}

// recordOutcome records the result of a request that bypassed p.order.
func (p *pipe) recordOutcome(shards []shardmap.ShardID, code flotillav1.Code) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.order.RecordOutcome(time.Now(), shards, code)
}

// refuse answers a command with errUnread.
func (p *pipe) refuse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies.refuse(errUnread)
}

// acceptAgain stops refusing commands if the writer has taken all replies. The reader calls it when input arrives after
// a pause, because the pause marks the end of the pipeline that was too long.
func (p *pipe) acceptAgain() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clientNotReading = !p.replies.ring.empty()
}

// makeBarrier keeps later messages from overtaking the reply in s. It is used for replies that confirm a subscription or
// contain values that the client caches.
func (p *pipe) makeBarrier(s *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies.makeBarrier(s)
}

// hasBarrier reports whether there is a barrier that the writer has not taken yet.
func (p *pipe) hasBarrier() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.replies.inbox != nil && p.replies.inbox.barriers > p.replies.inbox.barriersTaken
}

// deliver puts a message into the inbox. It returns false, for one message only, if the client has to be disconnected
// because it reads too slowly.
func (p *pipe) deliver(msg *message) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.abandoned() {
		return true
	}
	ok := p.replies.openInbox().add(msg)
	p.replies.reportPending()
	if p.replies.inbox.hasDue() {
		p.writer.Signal()
	}
	return ok
}

// writerIsIdle reports whether there is nothing to write or to submit now, but may be later.
func (p *pipe) writerIsIdle() bool {
	done := p.state == pipeEnded && p.replies.ring.empty()
	return !done && !p.replies.ready() && len(p.toSubmit) == 0
}

// collect waits for work for the writer, and returns complete slots in order and requests to submit. It reuses both
// slices, and takes back the slots of the previous call. hasMore is false after the last reply.
func (p *pipe) collect(slots []*slot, requests []*request) (_ []*slot, _ []*request, hasMore bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies.recycle(slots)
	p.replies.setWriting(false)
	if len(slots) > 0 {
		p.reader.Signal()
	}
	p.resume()
	for !p.abandoned() && p.writerIsIdle() {
		p.writer.Wait()
	}
	if p.abandoned() {
		return nil, nil, false
	}
	slots = p.replies.appendReady(slots[:0])
	p.replies.setWriting(len(slots) > 0)
	p.resume()
	requests = append(requests[:0], p.toSubmit...)
	clear(p.toSubmit)
	p.toSubmit = p.toSubmit[:0]
	return slots, requests, len(slots)+len(requests) > 0
}

// standIn submits requests instead of the writer while a write blocks. After stallTime it wakes the reader, which may be
// waiting for space that only the client can free.
func (p *pipe) standIn(blocked func() bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.output = max(p.output, outputBlocked)
	p.reader.Signal()
	ended := false
	stall := time.AfterFunc(p.stallTime, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if !ended {
			p.output = outputStalled
			p.resume()
			p.reader.Broadcast()
		}
	})
	defer stall.Stop()
	for blocked() && !p.abandoned() {
		if len(p.toSubmit) == 0 {
			p.writer.Wait()
			continue
		}
		requests := p.toSubmit
		p.toSubmit = nil
		p.mu.Unlock()
		p.submit(requests)
		p.mu.Lock()
	}
	ended = true
	p.output = outputFlows
}

// endStandIn makes the stand-in notice that the write no longer blocks.
func (p *pipe) endStandIn() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writer.Broadcast()
}

// hasIncompleteReplies reports whether any command still waits for a response of the cluster.
func (p *pipe) hasIncompleteReplies() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.replies.incompleteCount > 0
}

// hasOutstandingReplies reports whether any command has a reply that the writer has not taken yet.
func (p *pipe) hasOutstandingReplies() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.replies.ring.empty()
}
