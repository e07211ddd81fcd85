package admitrpc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

const (
	// callBytes is the memory of a call that waits: its stream, its headers and the stack of its goroutine.
	callBytes = 12 << 10
	// marginMax is the longest time by which a wait ends before the deadline of its call.
	marginMax = 2 * time.Second
)

// Take is admit.Owner.Take for the owner of a call. The error is a Refusal. The caller must hold no promise, not even
// that of its request; see Keep.
func Take(ctx context.Context, bytes int) (*admit.Promise, error) {
	return take(ctx, admit.OwnerOf(ctx), bytes, 0)
}

// take reserves the memory that the call occupies while it waits, so that waiters cannot fill the heap. It gives up
// before the deadline, because a client that times out cannot know that its request had no effect.
func take(ctx context.Context, owner *admit.Owner, bytes, buffered int) (*admit.Promise, error) {
	if promise, granted := owner.TryTake(bytes); granted {
		return promise, nil
	}
	if err := owner.Reserve(callBytes + buffered); err != nil {
		return nil, Refusal(errTooManyWaiters)
	}
	defer owner.Release(callBytes + buffered)
	if deadline, has := ctx.Deadline(); has {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/4, marginMax)))
		defer cancel()
	}
	promise, err := owner.Take(ctx, bytes)
	return promise, Refusal(err)
}

var errTooManyWaiters = fmt.Errorf("%w: too many requests wait for memory (see flotilla top, and start --memory)", admit.ErrBusy)

// Refusal gives an error of package admit a gRPC status. It returns nil for nil.
func Refusal(err error) error {
	if err == nil {
		return nil
	}
	return refusal{err}
}

type refusal struct{ cause error }

func (r refusal) Error() string { return r.cause.Error() + "; the request had no effect" }

func (r refusal) Unwrap() error { return r.cause }

// GRPCStatus returns the status that the client gets.
func (r refusal) GRPCStatus() *status.Status {
	if errors.Is(r.cause, admit.ErrTooLarge) {
		return status.New(codes.ResourceExhausted, r.Error())
	}
	return status.New(codes.Unavailable, r.Error())
}
