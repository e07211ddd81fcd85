package resp

import (
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// outbox holds the messages that a connection has published, until all earlier commands on keys have ended. Subscribers
// may read the results of those commands. The pipe's lock guards the fields.
type outbox struct {
	// queue is bounded like all commands in progress; see pipe.isFull.
	queue []outgoing
	// isSending is true while sendDueMessages runs.
	isSending bool
}

// outgoing is the message of a PUBLISH or SPUBLISH.
type outgoing struct {
	hub              *pubsub.Hub
	space            pubsub.Space
	channel, payload []byte
	slot             *slot
	// dst points to the reply in slot, or to an element of EXEC's reply.
	dst *reply.Reply
	// uncountedBytes is the memory of the message that slot.weight does not include yet.
	uncountedBytes int
	position       pipeline.Message
}

// publish sends a message, or puts it into the outbox. The command's slot (its pending reply) stays incomplete until the
// hub, which routes messages to the subscribers of all nodes, has delivered it.
func (p *pipe) publish(m outgoing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.enqueue(m.slot)
	m.slot.missingOps++
	m.slot.pending = true
	if p.order.Ops() == 0 && !p.order.FollowsFailedWrite(p.arrival) {
		p.send(&m)
		return
	}
	m.slot.weight += m.uncountedBytes
	p.replies.hold(m.uncountedBytes)
	m.position = p.order.AddMessage(p.arrival)
	p.outbox.queue = append(p.outbox.queue, m)
	p.startDueMessages()
}

// send passes a message to the hub. p.mu must be held, and is released meanwhile.
func (p *pipe) send(m *outgoing) {
	s, dst := m.slot, m.dst
	p.mu.Unlock()
	defer p.mu.Lock()
	m.hub.Publish(m.space, m.channel, m.payload, func(receivers int) {
		p.mu.Lock()
		defer p.mu.Unlock()
		*dst = reply.Int(int64(receivers))
		p.endPublish(s)
	})
}

func (p *pipe) endPublish(s *slot) {
	p.replies.partDone(s)
	if p.replies.ring.complete() {
		p.writer.Signal()
	}
	p.reader.Signal()
}

func (p *pipe) hasDueMessage() bool {
	return len(p.outbox.queue) > 0 && p.order.IsDue(p.outbox.queue[0].position) && !p.abandoned()
}

// startDueMessages sends the messages that need not wait any longer. That takes a goroutine, because the hub may block.
func (p *pipe) startDueMessages() {
	if !p.outbox.isSending && p.hasDueMessage() {
		p.outbox.isSending = true
		p.background.Go(p.sendDueMessages)
	}
}

func (p *pipe) sendDueMessages() {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := &p.outbox
	for p.hasDueMessage() {
		m := o.queue[0]
		if m.position.IsSkipped() {
			m.slot.fault = errEarlierFailed
			p.endPublish(m.slot)
		} else {
			p.send(&m)
		}
		o.queue[0] = outgoing{}
		o.queue = o.queue[1:]
		out := p.replies.pool.newOutput()
		p.order.EndMessage(m.position, out)
		p.takeOutput(out)
		p.resume()
		if len(p.toSubmit) > 0 {
			p.writer.Signal()
		}
	}
	if len(o.queue) == 0 {
		o.queue = nil
	}
	o.isSending = false
	p.reader.Signal()
}

// waitForMessages waits until the outbox is empty. It returns false if the pipe was abandoned before that.
func (p *pipe) waitForMessages() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.outbox.queue) == 0 {
		return true
	}
	p.submitDue()
	return p.waitWhile(func() bool { return len(p.outbox.queue) > 0 })
}
