package shardkv

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// A read that takes long or lacks memory is detached from the server's reader goroutines,
// so that it does not delay other reads. It gets its own goroutine, waits there for memory
// and then for a processor, and runs on its own view.

// detachedState is the state that a read needs if it is detached.
type detachedState struct {
	// patience is how long the caller is willing to wait, counted from the read's arrival. grace is how much longer it
	// waits for a program that has begun.
	patience, grace time.Duration
	// goroutines is the number of goroutines that work on the read. It can exceed 1, because
	// a goroutine may start its successor before it ends.
	goroutines atomic.Int32
}

// detachIfSlow detaches a read that needs a goroutine of its own, and reports whether it has.
func (r *read) detachIfSlow() bool {
	isSlow := r.attempt.IsLong || r.attempt.NeedsGoroutine
	if isSlow {
		r.detach(reads.Needs{})
	}
	return isSlow
}

// detach hands the read to a new goroutine. The caller must not use it any more.
func (r *read) detach(needs reads.Needs) {
	c := r.call
	if needs.ReplyBytes > 0 {
		c.releaseMessage() // A call must not hold one reservation while it waits for another.
	}
	run := func() {
		r.countGoroutine(1)
		defer r.countGoroutine(-1)
		if err := r.runDetached(needs); err != nil {
			r.claim.Release()
			c.answer(c.server.notAdmitted(err))
		}
	}
	switch hooks := r.hooks(); {
	case hooks != nil:
		r.countGoroutine(1) // The delay stands for a goroutine's wait for a processor.
		hooks.Detach(c.id, r.group.id, c.Shard, func() {
			defer r.countGoroutine(-1)
			run()
		})
	case c.server.options.Manual:
		run()
	case !c.server.runners.run(run):
		c.answer(stopping())
	}
}

// hooks returns the hooks of a simulation, or nil.
func (r *read) hooks() *ReadHooks {
	if r.call.origin == nil {
		return nil
	}
	return r.call.server.options.ReadHooks
}

func (r *read) countGoroutine(delta int32) {
	r.detached.goroutines.Add(delta)
	r.call.origin.addWaiting(int(delta))
}

// runDetached waits for memory and a processor, and then runs the read.
func (r *read) runDetached(needs reads.Needs) error {
	if needs == (reads.Needs{}) && !r.attempt.IsLong {
		answerFromView([]*read{r})
		return nil
	}
	c, s := r.call, r.group.server
	owner := s.options.Gate.ByTag(c.owner)
	if owner.Gone() {
		return errCallerGone
	}
	// Stop waiting before the wheel times out the call, so that the response can give the
	// reason.
	ctx, cancel := context.WithDeadline(s.ctx, c.arrivedAt.Add(r.detached.patience+r.detached.grace-2*wheelTick))
	defer cancel()
	if needs.ReplyBytes > 0 {
		reservation, err := admitrpc.Take(admit.WithOwner(ctx, owner), needs.ReplyBytes*admit.ReplyCopies)
		if err != nil {
			return err
		}
		defer reservation.End()
		r.memory.reservedBytes = needs.ReplyBytes + needs.ReplyBytes/4 // The value may have grown.
	}
	r.claim = admit.Claim{Gate: s.options.Gate}
	if err := r.claim.Wait(ctx, c.owner, needs.ProgramBytes); err != nil {
		return err
	}
	if owner == nil && r.attempt.IsWideScan {
		owner = s.options.Gate.Anonymous()
	}
	if r.attempt.IsLong {
		endTurn, err := takeTurn(ctx, owner)
		if err != nil {
			return err
		}
		defer endTurn()
	}
	answerFromView([]*read{r})
	return nil
}

// patienceLeft returns how much longer, from now, the caller of a detached read is willing to wait. Such a read may
// outlast its timeout, because it waits for memory or a processor. For any other read, and for nil, it returns 0.
func (r *read) patienceLeft() time.Duration {
	if r == nil || r.detached.goroutines.Load() == 0 {
		return 0
	}
	return r.detached.patience - r.call.server.now().Sub(r.call.arrivedAt)
}

// turnMax limits how long a task holds its processor slot. After that it keeps running
// without a slot, so that a few endless scripts cannot block all long reads.
const turnMax = 250 * time.Millisecond

// takeTurn waits for a processor slot. The slot is released by the returned function, or after turnMax.
func takeTurn(ctx context.Context, owner *admit.Owner) (end func(), err error) {
	endTurn, err := owner.Turn(ctx)
	if err != nil || owner == nil {
		return endTurn, err
	}
	// The Go scheduler prefers a goroutine that another has just woken to those that the
	// network has woken. Without this yield, consecutive turns could starve small requests.
	runtime.Gosched()
	timer := time.AfterFunc(turnMax, endTurn)
	return func() {
		timer.Stop()
		endTurn()
	}, nil
}
