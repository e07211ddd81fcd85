package orders

import (
	"context"
	"math/rand/v2"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// header is the gRPC metadata key of a stamp. Its values are the decimal Stamp.ID and, if the stamp is numbered,
// Stamp.After.
const header = "flotilla-order"

// Stamp is what all attempts of one order carry. An order is an administrative command to the config group. The ID makes it
// take effect at most once, and the number After keeps a delayed attempt from undoing a later order on the same subject.
type Stamp struct {
	// ID identifies the order. It is never 0.
	ID         uint64
	IsNumbered bool
	// After is the number of the latest order known to the sender. It is valid only if IsNumbered is true.
	After uint64
}

// New returns the stamp of a new order.
func New() *Stamp { return &Stamp{ID: rand.Uint64() | 1} }

type stampKey struct{}

// Send calls the function attempt until the result is anything but an OvertakenError. That error carries the number of the
// config group's latest order, which the next attempt sends as After. After a failure, Send may be called again with the
// same stamp, also with another node as the receiver.
func Send[A any](ctx context.Context, s *Stamp, attempt func(context.Context) (A, error)) (A, error) {
	for {
		answer, err := attempt(ForwardStamp(context.WithValue(ctx, stampKey{}, *s)))
		latest, overtaken := latestNumberIn(err)
		if !overtaken {
			return answer, err
		}
		if ctx.Err() != nil {
			return answer, status.FromContextError(ctx.Err()).Err()
		}
		s.IsNumbered = true
		s.After = latest
	}
}

// StampOf returns the stamp of an attempt or of an incoming call, if it has one.
func StampOf(ctx context.Context) (s Stamp, stamped bool) {
	s, stamped = ctx.Value(stampKey{}).(Stamp)
	if stamped {
		return s, true
	}
	values := metadata.ValueFromIncomingContext(ctx, header)
	if len(values) == 0 {
		return s, false
	}
	id, err := strconv.ParseUint(values[0], 10, 64)
	s.ID = id
	s.IsNumbered = len(values) > 1
	if s.IsNumbered && err == nil {
		s.After, err = strconv.ParseUint(values[1], 10, 64)
	}
	return s, err == nil && id != 0
}

// ForwardStamp returns a context whose outgoing calls carry the stamp of ctx, if there is one.
func ForwardStamp(ctx context.Context) context.Context {
	s, stamped := StampOf(ctx)
	if !stamped {
		return ctx
	}
	pairs := []string{header, strconv.FormatUint(s.ID, 10)}
	if s.IsNumbered {
		pairs = append(pairs, header, strconv.FormatUint(s.After, 10))
	}
	return metadata.AppendToOutgoingContext(ctx, pairs...)
}

// OvertakenError returns the error that makes the sender try again with the number of the latest order.
func OvertakenError(latest uint64) error {
	s, err := status.New(codes.Aborted, "the order must be sent again with a newer number").
		WithDetails(wrapperspb.UInt64(latest))
	if err != nil {
		return err
	}
	return s.Err()
}

func latestNumberIn(err error) (latest uint64, overtaken bool) {
	if s := status.Convert(err); s.Code() == codes.Aborted {
		for _, detail := range s.Details() {
			if number, ok := detail.(*wrapperspb.UInt64Value); ok {
				return number.Value, true
			}
		}
	}
	return 0, false
}
