package admitrpc

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// callBytes is the memory of a call that waits: its stream, its headers and the stack of its goroutine.
const callBytes = 12 << 10

// Take calls admit.Owner.Take for the owner of a call. The error is a Refusal. The caller
// must hold no reservation, not even that of its request; see KeepRequestMemory.
func Take(ctx context.Context, bytes int) (*admit.Reservation, error) {
	return take(ctx, admit.OwnerOf(ctx), bytes, 0 /* bufferedBytes */)
}

// take waits for a reservation.
func take(ctx context.Context, owner *admit.Owner, bytes, bufferedBytes int) (*admit.Reservation, error) {
	reservation, granted := owner.TryTake(bytes)
	if granted {
		return reservation, nil
	}
	err := waitReserved(ctx, owner, bytes/admit.RequestCopies, bufferedBytes, func(ctx context.Context) (err error) {
		reservation, err = owner.Take(ctx, bytes)
		return err
	})
	return reservation, err
}

// waitReserved runs a wait for a request of the given length. Meanwhile it reserves the memory that the waiting call
// occupies, so that waiters cannot fill the heap. The error is a Refusal.
func waitReserved(ctx context.Context, owner *admit.Owner, length, bufferedBytes int, wait func(context.Context) error) error {
	if err := owner.Reserve(callBytes + bufferedBytes); err != nil {
		return Refusal(errTooManyWaiters)
	}
	defer owner.Release(callBytes + bufferedBytes)
	ctx, cancel := admit.BeforeDeadline(ctx, length)
	defer cancel()
	return Refusal(wait(ctx))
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

func (r refusal) Error() string { return r.cause.Error() + "; this attempt had no effect" }

func (r refusal) Unwrap() error { return r.cause }

// GRPCStatus returns the status that the client gets.
func (r refusal) GRPCStatus() *status.Status {
	if errors.Is(r.cause, admit.ErrTooLarge) {
		return status.New(codes.ResourceExhausted, r.Error())
	}
	return status.New(codes.Unavailable, r.Error())
}
