package resp

import (
	"errors"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// The size of a reply is not known before the read has run. If there is no memory for the response, the leader or this node
// drops it, and the read is retried once the gate (the node's admission control) has reserved the memory. The read keeps its
// position in the order, so no later write overtakes it. Writes are handled in the same way, except that only the leader can
// drop the response, before the write takes effect.
//
// A connection's share, the most memory that it may hold, never delays the client's next reply, so a client that keeps
// reading gets all its values. If it stops reading, the dropped reads fail, so that the rest of its pipeline can run.

// rereads are the dropped requests of a connection. The names in this file say "read", but cover dropped writes too.
// The pipe's lock guards the fields.
type rereads struct {
	// dropped lists the reads that wait only for memory, in command order.
	dropped *pipeline.DroppedQueue
	// waitsAtGate is true while a read that was taken from the list dropped waits at the gate.
	waitsAtGate bool
	// inFlightBytes is the expected size of the responses to the retries in flight.
	inFlightBytes int
}

func (q *rereads) hasWaiting() bool { return q.waitsAtGate || q.dropped.Len() > 0 }

func (q *rereads) pop() *request { return requestOf(q.dropped.Pop()) }

// replyLimitFor returns the size limit for retrying a response of neededBytes. It allows for some growth.
func replyLimitFor(neededBytes int) int { return neededBytes + neededBytes/8 + 1<<10 }

// replyLimit returns the size up to which a response is kept without consulting the gate. It allows 1 KiB for each part
// and 128 bytes for each operation, because the memory for which a command was admitted includes a short reply.
func (r *request) replyLimit() int {
	return replyLimitFor(r.DroppedBytes) + r.PartCount()<<10 + r.Ops*shortReplyBytes
}

const shortReplyBytes = 128

// setReplyLimit sets the response size limit of a request before it is submitted. Frames (batches of small encoded commands)
// have their own. A first attempt reserves no memory, and gets an offer: a limit taken from a budget that all connections
// share.
func (p *pipe) setReplyLimit(r *request) {
	if r.IsFrame() {
		return
	}
	if r.LoggedBytes > 0 {
		r.Message.ReplyBytes = uint64(r.LoggedBytes)
		return
	}
	if r.DroppedBytes == 0 {
		r.offer = p.replies.pool.offer(r.IsWrite)
	}
	r.Message.ReplyBytes = uint64(max(r.offer, r.replyLimit(), p.replies.owner.Allowance()))
	if r.IsWrite && r.DroppedBytes == 0 {
		r.Message.ReplyBytes = min(r.Message.ReplyBytes, writeOfferMax)
	}
}

// reserveLogged implements pipeline.Options.ReserveLogged. All connections together may reserve half as much as one may
// hold.
func (p *pipe) reserveLogged(bytes int) bool {
	pool := p.replies.pool
	if p.abandoned() || p.replies.recentValueBytes > pipeline.LoggedValueBytesMax || !p.hasShareFor(bytes) || !p.replies.owner.Fits(bytes) {
		return false
	}
	if pool.logged.Add(int64(bytes)) > int64(pool.share()/2) {
		pool.logged.Add(-int64(bytes))
		return false
	}
	return true
}

// droppedBytes returns the size of a response if it was or must be dropped, and otherwise zero.
func (p *pipe) droppedBytes(r *request, resp *flotillav1.Response) int {
	if neededBytes := resp.GetNeedBytes(); neededBytes > 0 || r.IsWrite {
		return int(neededBytes)
	}
	size := len(resp.GetFrame())
	for _, result := range resp.GetResults() {
		size += len(result.GetValue())
	}
	if size <= r.replyLimit() || p.replies.isSmall(size) {
		return 0
	}
	isNext := r.CommandCount() == 1 && r.firstSlot() == p.replies.ring.first()
	isAsEstimated := size <= r.ValueBytes()+r.Ops*shortReplyBytes // A frame's size includes more than its values.
	if (isNext || isAsEstimated || p.hasShareFor(size)) && p.replies.owner.Fits(size) {
		return 0
	}
	return size
}

func (p *pipe) hasShareFor(size int) bool {
	return p.replies.held+p.rereads.inFlightBytes+size <= p.replies.pool.share()
}

// pieceBytes returns how much of a dropped response of the given size may be fetched again at once.
func (p *pipe) pieceBytes(size int) int {
	share := p.replies.pool.share()
	if size <= share/2 && p.hasShareFor(size) {
		return size
	}
	return max(share/16, 1)
}

// resume retries dropped reads for as long as memory is available. The connection's writer goroutine submits them.
func (p *pipe) resume() {
	q := &p.rereads
	for q.dropped.Len() > 0 && !q.waitsAtGate && !p.abandoned() {
		r := requestOf(q.dropped.First())
		isStalledWrite := r.MayWrite() && p.output == outputStalled
		allowed := p.hasShareFor(r.DroppedBytes) || p.blocksNextReply(r) || isStalledWrite
		if allowed {
			if reservation, ok := p.replies.owner.TryTake(r.DroppedBytes * admit.ReplyCopies); ok {
				p.reread(q.pop(), reservation)
				continue
			}
		}
		if p.output == outputStalled && !r.MayWrite() {
			// Only reads fail here. A write must not, because later writes may depend on it.
			p.failRead(q.pop(), errUnread)
			continue
		}
		// Release the memory reserved for commands, because they may be queued behind this read.
		p.replies.grants.endAll()
		if allowed && q.inFlightBytes == 0 {
			p.askForReplyMemory(q.pop())
		}
		return
	}
}

// blocksNextReply reports whether the client's next reply depends on r, the earliest dropped read. It assumes so if
// nothing else is in flight, because a cross-shard request may be queued behind a later command.
func (p *pipe) blocksNextReply(r *request) bool {
	next := p.replies.ring.first()
	if next == r.firstSlot() {
		return true
	}
	return next.missingOps > 0 && !next.pending && p.order.StartedCount() == p.rereads.dropped.Len()
}

// askForReplyMemory makes a dropped request wait at the gate. If the node stays busy, the request fails. So do the
// dropped reads directly behind it, because each of them would wait as long again.
func (p *pipe) askForReplyMemory(r *request) {
	q := &p.rereads
	q.waitsAtGate = true
	take := p.replies.owner.Take
	if r.MayWrite() {
		take = p.replies.owner.TakeEvenIfGone
	}
	p.requestReservation(take, r.DroppedBytes*admit.ReplyCopies, func(reservation *admit.Reservation, err error) {
		q.waitsAtGate = false
		if err == nil {
			p.reread(r, reservation)
		} else {
			p.failRead(r, refusalText(err))
		}
		for errors.Is(err, admit.ErrBusy) && q.dropped.Len() > 0 && !q.dropped.First().MayWrite() {
			p.failRead(q.pop(), refusalText(err))
		}
		p.resume()
	})
}

func (p *pipe) reread(r *request, reservation *admit.Reservation) {
	r.reservation = reservation
	p.rereads.inFlightBytes += r.DroppedBytes
	p.toSubmit = append(p.toSubmit, r)
	p.writer.Broadcast()
}

// releaseReplyMemory ends the offer or the reservation of a request.
func (p *pipe) releaseReplyMemory(r *request) {
	p.replies.pool.withdraw(r.offer)
	r.offer = 0
	if r.LoggedBytes > 0 {
		p.replies.pool.logged.Add(-int64(r.LoggedBytes))
		r.LoggedBytes = 0
	}
	if r.reservation != nil {
		r.reservation.End()
		r.reservation = nil
		p.rereads.inFlightBytes -= r.DroppedBytes
	}
}

func (p *pipe) failRead(r *request, fault string) {
	out := p.replies.pool.newOutput()
	p.order.Fail(time.Now(), &r.Request, out)
	failReplies(&p.replies, out, fault)
	p.takeOutput(out)
	p.reader.Signal()
	p.writer.Broadcast()
}
