package partition

import (
	"errors"
	"io"
	"slices"
	"testing"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestAResultThatRacesWithTheLossOfALeaseStands loses the lease when gRPC has a result, but has not returned it yet.
func TestAResultThatRacesWithTheLossOfALeaseStands(t *testing.T) {
	lease := new(workerLease)
	ctx, a := beginAttempt(t.Context())
	done := a.tie(lease)
	lease.lose()
	<-ctx.Done()
	done(balancer.DoneInfo{BytesSent: true})
	for _, result := range []error{nil, io.EOF, status.Error(codes.NotFound, "no such cart"), new(NotOwnerError)} {
		if got := a.explain(result); got != result {
			t.Errorf("the result %v has become %v", result, got)
		}
	}
	if err := a.explain(status.FromContextError(ctx.Err()).Err()); !errors.Is(err, ErrWorkerLost) || a.wasLostUnsent() {
		t.Errorf("got %v, want an unknown outcome and no further attempt", err)
	}
}

func TestALostLeaseCancelsTheNewestAttemptFirst(t *testing.T) {
	lease := new(workerLease)
	var cancelled []int
	tie := func(number int) func(balancer.DoneInfo) {
		a := &attempt{cancel: func() { cancelled = append(cancelled, number) }}
		return a.tie(lease)
	}
	tie(1)
	done := tie(2)
	tie(3)
	done(balancer.DoneInfo{})
	lease.lose()
	// gRPC may have picked the connection just before the loss.
	tie(4)
	if want := []int{3, 1, 4}; !slices.Equal(cancelled, want) {
		t.Errorf("the attempts %v were cancelled, want %v", cancelled, want)
	}
}
