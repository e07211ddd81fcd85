package resp

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// The size of a reply is not known before the read has run. If there is no memory for the response, the leader or this
// node drops it, and the read is retried once the admission gate has promised the memory. The read keeps its position
// in the order, so no later write overtakes it. Writes are handled in the same way, except that only the leader can
// drop the response, before the write takes effect.
//
// The per-connection memory limit never delays the client's next reply, so a client that keeps reading gets all its
// values. If it stops reading, the dropped reads fail, so that the rest of its pipeline can run.

// rereads are the dropped reads of a connection. The pipe's lock guards them.
type rereads struct {
	// dropped lists the reads that wait only for memory, in command order.
	dropped []*request
	// asking is true while a read that was taken from dropped waits at the gate.
	asking bool
	// running is the expected size of the responses to the retries in flight.
	running int
}

func (q *rereads) waits() bool { return q.asking || len(q.dropped) > 0 }

func (q *rereads) add(r *request) {
	i, _ := slices.BinarySearchFunc(q.dropped, r, func(a, b *request) int {
		return int(int32(a.first().number - b.first().number))
	})
	q.dropped = slices.Insert(q.dropped, i, r)
}

func (q *rereads) pop() *request {
	r := q.dropped[0]
	q.dropped[0] = nil
	q.dropped = q.dropped[1:]
	return r
}

// roomFor returns the size limit for retrying a response of need bytes. It allows for some growth.
func roomFor(need int) int { return need + need/8 + 1<<10 }

// room returns the size up to which a response is kept without consulting the gate. The admission of a command covers a
// short reply.
func (r *request) room() int { return roomFor(r.need) + len(r.items)<<10 + r.ops<<7 }

// offerRoom sets the response size limit of a request before it is submitted. Frames have their own limit.
func (p *pipe) offerRoom(r *request) {
	if r.framed {
		return
	}
	if r.need == 0 {
		r.offer = p.replies.pool.offer(r.write)
	}
	r.req.ReplyBytes = uint64(max(r.offer, r.room(), p.replies.owner.Allowance()))
	if r.write && r.need == 0 {
		r.req.ReplyBytes = min(r.req.ReplyBytes, writeOfferMax)
	}
}

// missingRoom returns the size of a response if it was or must be dropped, and otherwise zero.
func (p *pipe) missingRoom(r *request, resp *flotillav1.Response) int {
	if need := resp.GetNeedBytes(); need > 0 || r.write {
		return int(need)
	}
	size := len(resp.GetFrame())
	for _, result := range resp.GetResults() {
		size += len(result.GetValue())
	}
	if size <= r.room() || p.replies.isSmall(size) {
		return 0
	}
	isNext := r.single() && r.first() == p.replies.ring.first()
	if (isNext || size <= r.guessed() || p.hasShareFor(size)) && p.replies.owner.Fits(size) {
		return 0
	}
	return size
}

func (p *pipe) hasShareFor(size int) bool {
	return p.replies.held+p.rereads.running+size <= p.replies.pool.share
}

// drop queues a request to be retried when there is memory for a response of the given size.
func (p *pipe) drop(r *request, size int) {
	r.unframe()
	p.replies.estimate(size / r.ops)
	share := p.replies.pool.share
	if r.single() || r.sealed || size <= share/16 || size <= share/2 && p.hasShareFor(size) {
		r.need = size
		p.rereads.add(r)
		return
	}
	// Retry the commands separately, so that fetching the next reply does not also fetch many others.
	each := r.split(p.cluster.shards())
	for _, one := range each {
		one.need = size/len(each) + 1
	}
	r.state = requestAnswered
	p.order.replaceBy(r, each)
	p.remove(r)
}

// remove takes a completed request out of the order. Its successors are submitted, unless they must wait for memory.
func (p *pipe) remove(r *request) {
	before := len(p.next)
	p.next = p.order.remove(r, p.next)
	ready := slices.DeleteFunc(p.next[before:], func(r *request) bool {
		if r.need > 0 {
			p.rereads.add(r)
		}
		return r.need > 0
	})
	p.next = p.next[:before+len(ready)]
}

// resume passes dropped reads to the writer for as long as memory is available.
func (p *pipe) resume() {
	q := &p.rereads
	for len(q.dropped) > 0 && !q.asking && !p.abandoned() {
		r := q.dropped[0]
		allowed := p.hasShareFor(r.need) || p.blocksNextReply(r) || r.write && p.output == outputStalled
		if allowed {
			if promise, ok := p.replies.owner.TryTake(r.need * admit.ReplyCopies); ok {
				p.reread(q.pop(), promise)
				continue
			}
		}
		if p.output == outputStalled && !r.write {
			// Only reads fail here. A write must not, because later writes may depend on it.
			p.failRead(q.pop(), errUnread)
			continue
		}
		// Release the grants, because their commands may be queued behind this read.
		p.replies.grants.endAll()
		if allowed && q.running == 0 {
			p.askForRoom(q.pop())
		}
		return
	}
}

// blocksNextReply reports whether the client's next reply depends on r, the earliest dropped read. It assumes so if
// nothing else is in flight, because a cross-shard request may be queued behind a later command.
func (p *pipe) blocksNextReply(r *request) bool {
	next := p.replies.ring.first()
	return next == r.first() || next.missing > 0 && !next.pending && p.order.started == len(p.rereads.dropped)
}

// askForRoom makes a read wait at the gate. If the node stays busy, the other dropped reads fail with it, because each
// of them would wait as long again.
func (p *pipe) askForRoom(r *request) {
	q := &p.rereads
	q.asking = true
	take := p.replies.owner.Take
	if r.write {
		take = p.replies.owner.TakeEvenIfGone
	}
	p.ask(take, r.need*admit.ReplyCopies, func(promise *admit.Promise, err error) {
		q.asking = false
		if err == nil {
			p.reread(r, promise)
		} else {
			p.failRead(r, refusalText(err))
		}
		for errors.Is(err, admit.ErrBusy) && len(q.dropped) > 0 && !q.dropped[0].write {
			p.failRead(q.pop(), refusalText(err))
		}
		p.resume()
	})
}

func (p *pipe) reread(r *request, promise *admit.Promise) {
	r.promise = promise
	p.rereads.running += r.need
	p.next = append(p.next, r)
	p.writer.Broadcast()
}

// releaseRoom ends the offer or the promise of a request.
func (p *pipe) releaseRoom(r *request) {
	p.replies.pool.withdraw(r.offer)
	r.offer = 0
	if r.promise != nil {
		r.promise.End()
		r.promise = nil
		p.rereads.running -= r.need
	}
}

func (p *pipe) failRead(r *request, fault string) {
	r.fail(&p.replies, fault)
	p.remove(r)
	p.reader.Signal()
	p.writer.Broadcast()
}
