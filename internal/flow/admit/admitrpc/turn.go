package admitrpc

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// Turn says how a gRPC call waits when it exceeds a rate limit. The zero value waits until shortly before the call's
// deadline, so that the client learns that the call has had no effect.
type Turn struct {
	// Patience and IsCleanUp are passed on in the userlimit.Request.
	Patience  time.Duration
	IsCleanUp bool
	// IsRead lets the call wait until its deadline.
	IsRead bool
	// HidesTimeout is true if the client may have a timeout that it does not send; see userlimit.PauseAfter.
	HidesTimeout bool
	// Stopping ends the wait if it is done. It may be nil.
	Stopping context.Context
}

// BeginCharge counts a call as one command of the user of LogIn. It returns false if it has done so before, because a
// call that takes several steps is charged once.
func BeginCharge(ctx context.Context) bool {
	c := callOf(ctx)
	if c == nil || c.isCharged.Swap(true) {
		return false
	}
	c.seat.Load().Count(1)
	return true
}

// Take charges a call to the rate limit of a seat (a connection acting as one user), and waits if needed. Meanwhile the call
// gives up the memory reserved for its request. The error is a Refusal.
func (t Turn) Take(ctx context.Context, seat *userlimit.Seat) error {
	c := callOf(ctx)
	if c == nil || seat.TryTake(1) {
		return nil
	}
	if t.IsCleanUp && t.HidesTimeout && seat.TryTakeAhead(1) {
		// The client might leave at any moment of a wait.
		return nil
	}
	began := time.Now()
	defer func() { c.limitedNs.Add(int64(time.Since(began))) }()
	c.mu.Lock()
	reservedBytes := admit.BytesOf(c.requestGrant.reservation)
	c.mu.Unlock()
	if reservedBytes > 0 {
		c.Release()
	}
	if err := t.wait(ctx, seat, reservedBytes/admit.RequestCopies); err != nil {
		return Refusal(err)
	}
	if t.HidesTimeout {
		if err := tick.Sleep(ctx, userlimit.PauseAfter(TimeLimited(ctx)+time.Since(began))); err != nil {
			seat.GiveBack(1)
			return Refusal(err)
		}
	}
	if reservedBytes == 0 {
		return nil
	}
	reservation, err := take(ctx, c.conn.owner, reservedBytes, 0 /* bufferedBytes */)
	c.hold(grant{reservation: reservation})
	return err
}

func (t Turn) wait(ctx context.Context, seat *userlimit.Seat, requestBytes int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if t.Stopping != nil {
		defer context.AfterFunc(t.Stopping, cancel)()
	}
	if !t.IsRead {
		var stop context.CancelFunc
		ctx, stop = admit.BeforeDeadline(ctx, requestBytes)
		defer stop()
	}
	return seat.Wait(ctx, userlimit.Request{Commands: 1, Bytes: callBytes + requestBytes, Patience: t.Patience, IsCleanUp: t.IsCleanUp})
}

// TimeLimited returns how long Turn.Take has made a call wait.
func TimeLimited(ctx context.Context) time.Duration {
	if c := callOf(ctx); c != nil {
		return time.Duration(c.limitedNs.Load())
	}
	return 0
}
