package resp

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// The size of a reply is not known before the read has run. If there is no room for the answer, the leader or this node
// drops it, and the read runs again with a promise. It keeps its place in the order, so no later write overtakes it.
// A write takes the same way, but only the leader can drop its answer, before it has an effect.
//
// The connection's share never holds back the reply that the client gets next. So a client that reads gets all its
// values. If it stops reading, the dropped reads fail, so that the rest of its pipeline can run.

// rereads are the dropped reads of a connection. The pipe's lock guards them.
type rereads struct {
	// dropped has those that wait for memory only, in the order of their commands.
	dropped []*request
	// asking is true while one more waits at the gate.
	asking bool
	// running is the size of the answers to those that have a promise.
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

// roomFor returns the limit of an answer that had the given size before. It may have grown a little since.
func roomFor(need int) int { return need + need/8 + 1<<10 }

// room returns the size of an answer that is kept without asking. The admission of a command includes a short reply.
func (r *request) room() int { return roomFor(r.need) + len(r.items)<<10 + r.ops<<7 }

// offerRoom limits the answer to a request that is about to be submitted. A frame has a limit of its own.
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

// missingRoom returns the size of an answer if it was or must be dropped, and otherwise zero.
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

// drop makes a read wait for room for an answer of the given size.
func (p *pipe) drop(r *request, size int) {
	r.unframe()
	p.replies.estimate(size / r.ops)
	share := p.replies.pool.share
	if r.single() || r.sealed || size <= share/16 || size <= share/2 && p.hasShareFor(size) {
		r.need = size
		p.rereads.add(r)
		return
	}
	each := r.split(p.cluster.shards()) // Otherwise the next reply would bring many others with it.
	for _, one := range each {
		one.need = size/len(each) + 1
	}
	r.state = requestAnswered
	p.order.replaceBy(r, each)
	p.remove(r)
}

// remove takes an answered request out of the order. Those that have waited for it are submitted, unless they need room.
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

// resume passes dropped reads to the writer as far as there is memory.
func (p *pipe) resume() {
	q := &p.rereads
	for len(q.dropped) > 0 && !q.asking && !p.abandoned() {
		r := q.dropped[0]
		allowed := p.hasShareFor(r.need) || p.holdsUp(r) || r.write && p.output == outputStalled
		if allowed {
			if promise, ok := p.replies.owner.TryTake(r.need * admit.ReplyCopies); ok {
				p.reread(q.pop(), promise)
				continue
			}
		}
		if p.output == outputStalled && !r.write { // Later writes may depend on this one.
			p.failRead(q.pop(), errUnread)
			continue
		}
		p.replies.grants.endAll() // Their commands may be queued behind this read.
		if allowed && q.running == 0 {
			p.askForRoom(q.pop())
		}
		return
	}
}

// holdsUp reports whether the next reply waits for the earliest dropped read. If nothing else is under way, it
// does: a request with keys in several shards may be queued behind a later command.
func (p *pipe) holdsUp(r *request) bool {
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

// takeBackRoom ends the offer or the promise of a request.
func (p *pipe) takeBackRoom(r *request) {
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
