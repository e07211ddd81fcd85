package console

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// fixedCopies always gives the same response.
type fixedCopies struct {
	response *flotillav1.ListCopiesResponse
	err      error
}

func (f *fixedCopies) ListCopies(context.Context, *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error) {
	return f.response, f.err
}

func growingQueue() *flotillav1.ListCopiesResponse {
	return &flotillav1.ListCopiesResponse{Shards: &flotillav1.CopyCounts{Running: 1, Waiting: 6, Forecast: 8}, Replicas: &flotillav1.CopyCounts{Running: 2}}
}

func TestTheProgressHasTheCountsOfTheQueue(t *testing.T) {
	source := queueSource{copies: &fixedCopies{response: growingQueue()}}
	source.fetch(t.Context())
	reported := &flotillav1.CopyProgress{ShardsLeft: 13}
	s := &flotillav1.ClusterStatus{Progress: reported}
	source.alignProgress(s)
	if got, want := source.queue(s).Text, "2 replicas and 15 shards: 3 running, 6 waiting, 8 forecast"; got != want {
		t.Errorf("the queue reads %q, want %q", got, want)
	}
	if got, want := report.ProgressOf(s).Text, "copying 2 replicas and 15 shards:"; !strings.HasPrefix(got, want) {
		t.Errorf("the progress reads %q, want %q", got, want)
	}
	if reported.ShardsLeft != 13 {
		t.Error("the progress of the controller was modified")
	}
}

// TestTheMovesStandInForAnUnknownQueue covers an election.
func TestTheMovesStandInForAnUnknownQueue(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := &flotillav1.ClusterStatus{Moves: []*flotillav1.Move{{Id: 1, Begun: "2026-01-01T00:00:00Z"}, {Id: 2, Shard: 1}}}
		copies := &fixedCopies{response: growingQueue()}
		source := queueSource{copies: copies}
		check := func(err error, want string) {
			t.Helper()
			copies.err = err
			source.fetch(t.Context())
			if got := source.queue(s).Text; !strings.HasPrefix(got, want) {
				t.Errorf("after the error %v, the queue reads %q, want %q", err, got, want)
			}
		}
		const whole, ofMoves = "2 replicas and 15 shards", "2 shards: 1 running, 1 waiting"
		check(nil, whole)
		check(status.Error(codes.Unavailable, "no leader"), whole)
		time.Sleep(queueRetention)
		check(status.Error(codes.Unavailable, "no leader"), ofMoves)
		check(nil, whole)
	})
}
