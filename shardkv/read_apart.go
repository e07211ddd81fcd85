package shardkv

import (
	"context"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
)

// A read that takes long or lacks memory leaves the readers of the server, so that other reads need not wait for it.
// It gets a goroutine, waits there for memory and then for a processor, and runs on a view of its own.

// apart is the state of a read that may leave the readers.
type apart struct {
	// long is true if the read needs a processor. It may then read any number of pages.
	long bool
	// claim is the memory for the next run of the program, or nil.
	claim *admit.Claim
	// patience is how long the caller waits from the arrival of the read, and grace how much longer for a program.
	patience, grace time.Duration
	// goroutines is the number of goroutines that work on the read. One may start the next before it ends.
	goroutines atomic.Int32
}

// needs are the bytes that a read has lacked for its answer and for its program.
type needs struct{ reply, program int }

// answerSlow takes the reads that may take long out of a batch, and answers them apart.
func answerSlow(batch []*read) (others []*read) {
	if !slices.ContainsFunc(batch, (*read).isSlow) {
		return batch
	}
	for _, r := range batch {
		if r.isSlow() {
			r.answerApart(needs{})
		} else {
			others = append(others, r)
		}
	}
	return others
}

func (r *read) isSlow() bool {
	return (r.apart.long || r.program != nil && r.program.Slow) && !r.group.server.options.Manual
}

// shortScanKeys is the limit up to which a scan of one shard costs no more than a frame.
const shortScanKeys = 64

// isLongScan reports whether a read may look at many shards or keys. The scan of a named lock is urgent, and mostly short.
func (r *read) isLongScan() bool {
	for i := range r.request.Ops {
		if o := &r.request.Ops[i]; o.HasSpan() && (o.Span.Limit == 0 || o.Span.Limit > shortScanKeys) {
			return !r.places.Filters()
		}
	}
	return r.further != nil
}

// answerApart hands the read to a new goroutine. The caller must not use it any more.
func (r *read) answerApart(n needs) {
	c := r.call
	if p := r.program; p != nil {
		p.Answer = nil // It may be large.
		r.apart.long = r.apart.long || p.Lengthy
	}
	if n.reply > 0 {
		c.releaseMessage() // Nobody may hold a promise while waiting for another one.
	}
	if !r.group.server.runners.run(func() {
		r.countGoroutine(1)
		defer r.countGoroutine(-1)
		if err := r.runApart(n); err != nil {
			c.answer(c.server.notAdmitted(err))
		}
	}) {
		c.answer(stopping())
	}
}

func (r *read) countGoroutine(n int32) {
	r.apart.goroutines.Add(n)
	r.call.from.addWaiting(int(n))
}

// runApart waits for what the read needs, and runs it.
func (r *read) runApart(n needs) error {
	if n == (needs{}) && !r.apart.long {
		answerFromView([]*read{r})
		return nil
	}
	c, s := r.call, r.group.server
	owner := s.options.Gate.ByTag(c.owner)
	if owner.Gone() {
		return errCallerGone
	}
	// The wait ends before the wheel ends the call, so that the answer names the reason.
	ctx, cancel := context.WithDeadline(s.ctx, c.since.Add(r.apart.patience+r.apart.grace-2*wheelTick))
	defer cancel()
	if n.reply > 0 {
		promise, err := admitrpc.Take(admit.WithOwner(ctx, owner), n.reply*admit.ReplyCopies)
		if err != nil {
			return err
		}
		defer promise.End()
		r.room.promised = n.reply + n.reply/4 // The value may have grown.
	}
	claim := &admit.Claim{Gate: s.options.Gate}
	defer claim.Release()
	if err := claim.Wait(ctx, c.owner, n.program); err != nil {
		return err
	}
	r.apart.claim = claim
	if owner == nil && r.isLongScan() {
		owner = s.options.Gate.Anonymous()
	}
	if r.apart.long {
		end, err := takeTurn(ctx, owner)
		if err != nil {
			return err
		}
		defer end()
	}
	answerFromView([]*read{r})
	return nil
}

// patienceLeft returns how much longer than its timeout a read may go on, because it had to wait.
func (r *read) patienceLeft() time.Duration {
	if r == nil || r.apart.goroutines.Load() == 0 {
		return 0
	}
	return r.apart.patience - time.Since(r.call.since)
}

// turnMax is how long some work keeps its processor. After that it runs beside the others, so that a few endless
// scripts cannot hold up all long reads.
const turnMax = 250 * time.Millisecond

// takeTurn is admit.Owner.Turn with the limit turnMax.
func takeTurn(ctx context.Context, owner *admit.Owner) (end func(), err error) {
	endTurn, err := owner.Turn(ctx)
	if err != nil || owner == nil {
		return endTurn, err
	}
	// Go runs a goroutine that another has just woken ahead of those that the network has woken. So turns that follow
	// each other could keep small requests from running.
	runtime.Gosched()
	limit := time.AfterFunc(turnMax, endTurn)
	return func() {
		limit.Stop()
		endTurn()
	}, nil
}
