package partition

import (
	"context"
	"errors"
	"io"
	"testing"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestAResultThatRacesWithTheLossOfALeaseStands loses the lease when gRPC has a result, but has not returned it yet.
func TestAResultThatRacesWithTheLossOfALeaseStands(t *testing.T) {
	lease := new(workerLease)
	lease.ctx, lease.lose = context.WithCancel(t.Context())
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
