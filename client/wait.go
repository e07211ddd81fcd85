package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// A blocking command, such as BLPOP, first runs like any other. If its reply is null, the client runs it again whenever
// one of its keys changes, until the command's timeout.

const (
	// answerGrace is how long to wait for a blocking command's response after its context has ended. The command may
	// just have removed an element, which would be lost without the response.
	answerGrace = 2 * time.Second
	// waitKeysMax limits the keys for which one command waits, because each needs a watch.
	waitKeysMax = 256
)

// runOrWait runs a command until its reply is not null, or until the timeout has passed. keyPositions says which of its
// arguments are the keys to wait for. A timeout of 0 means no limit.
func (c *Client) runOrWait(ctx context.Context, op Op, keyPositions []int, timeout time.Duration) (Reply, error) {
	if len(keyPositions) > waitKeysMax {
		return Reply{}, fmt.Errorf("%w: a command can wait for %d keys, not for %d", ErrInvalid, waitKeysMax, len(keyPositions))
	}
	// Without a timeout the channel stays nil, and never fires.
	var timedOut <-chan time.Time
	if timeout > 0 {
		timedOut = time.After(timeout)
	}
	began := time.Now()
	// run outlasts an outage, as the wait does. A client that has never reached its cluster may have wrong options.
	run := func(op Op) (Reply, error) {
		for {
			r, err := c.runWithGrace(ctx, op)
			isOutage := errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrUnknownOutcome) && c.Map() != nil
			if !isOutage || ctx.Err() != nil || (timeout > 0 && time.Since(began) >= timeout) {
				return r, err
			}
		}
	}
	op, err := fixLastIDs(op, run)
	if err != nil {
		return Reply{}, err
	}
	if r, err := run(op); err != nil || !r.IsNull() {
		return r, err
	}
	places, leave := c.waitPlaces.join(c.database, op.wire.GetRun())
	defer leave()
	select {
	case places <- struct{}{}:
		defer func() { <-places }()
	case <-timedOut:
		return Reply{reply.Null()}, nil
	case <-ctx.Done():
		return Reply{}, waitInterrupted(ctx)
	}
	waitCtx, stop := context.WithCancel(ctx)
	var watches sync.WaitGroup
	defer watches.Wait()
	defer stop()
	var isPolling atomic.Bool
	changed := make(chan error, 1)
	for _, position := range keyPositions {
		watches.Go(func() { c.followKey(waitCtx, string(op.wire.GetRun().Args[position]), changed, &isPolling) })
	}
	for {
		select {
		case err := <-changed:
			if err != nil {
				return Reply{}, err
			}
			if r, err := run(op); err != nil || !r.IsNull() {
				return r, err
			}
		case <-timedOut:
			if isPolling.Load() { // An element may have come since the last poll.
				return c.runWithGrace(ctx, op)
			}
			return Reply{reply.Null()}, nil
		case <-ctx.Done():
			return Reply{}, waitInterrupted(ctx)
		}
	}
}

func waitInterrupted(ctx context.Context) error { return interruptedError(ctx.Err(), errNull.Error()) }

// followKey sends nil on the channel changed whenever the key may have changed. When the watch ends, it sends the
// error. It sets isPolling if it falls back to polling.
func (c *Client) followKey(ctx context.Context, key string, changed chan<- error, isPolling *atomic.Bool) {
	signal := func() {
		select {
		case changed <- nil:
		default:
			// A signal is already pending.
		}
	}
	watch := func() error { return c.watchChanges(ctx, key, signal) }
	err := c.watchOrPoll(ctx, watch, func() (done bool, err error) {
		// The watch may have failed because of an outage. Running the command would then fail too, and end the wait.
		// So first check with a read that the cluster answers.
		if _, err := c.Get(ctx, key); ctx.Err() == nil && !errors.Is(err, ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded) {
			isPolling.Store(true)
			signal()
		}
		return false, nil
	})
	select {
	case changed <- err:
	case <-ctx.Done():
	}
}

// watchChanges calls the function signal when it has begun to watch a key, and after each change. It returns why the
// watch has ended.
func (c *Client) watchChanges(ctx context.Context, key string, signal func()) error {
	w, err := c.Watch(ctx, key, endIfBusy)
	if err != nil {
		return err
	}
	defer w.Close()
	for err == nil {
		signal()
		_, err = w.Next(ctx)
	}
	return err
}

// runWithGrace runs a command, and waits for the response until answerGrace after ctx has ended.
func (c *Client) runWithGrace(ctx context.Context, op Op) (Reply, error) {
	if ctx.Err() != nil {
		return Reply{}, waitInterrupted(ctx)
	}
	graceCtx, cancel := withGrace(ctx, answerGrace)
	defer cancel()
	return c.run(graceCtx, op, nil)
}

// withGrace returns a context that outlives ctx by the given grace period. If ctx has already ended, the grace period
// starts now.
func withGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	release := func() {}
	if deadline, ok := ctx.Deadline(); ok {
		graceCtx, release = context.WithTimeout(graceCtx, max(time.Until(deadline), 0)+grace)
	}
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	return graceCtx, func() {
		stop()
		release()
		cancel()
	}
}

// fixLastIDs replaces "$" in an XREAD by the last ID that the stream has now. Otherwise each new run of the command
// would skip the entries that were added since the previous run.
func fixLastIDs(op Op, send func(Op) (Reply, error)) (Op, error) {
	var runErr error
	args, errorReply := catalog.FixLastIDs(op.wire.GetRun().Args, func(args [][]byte) reply.Reply {
		r, err := send(commandOp(args))
		if err != nil {
			runErr = err
			return reply.Error(err.Error())
		}
		return r.value
	})
	if errorReply != nil {
		return op, runErr
	}
	run := op.wire.GetRun()
	op.wire = &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: args, Keys: run.Keys, Reads: run.Reads}}}
	return op, nil
}
