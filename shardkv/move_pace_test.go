package shardkv

import (
	"context"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestOnlyTheFirstCopyOfAMoveIsPaced(t *testing.T) {
	const follower = 2
	for name, test := range map[string]struct {
		q        *flotillav1.PullRequest
		isFrozen bool
		isPaced  bool
	}{
		"the first copy":           {q: &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_SCAN}, isPaced: true},
		"the catch-up":             {q: &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_TOUCHED}},
		"the hand-off":             {q: &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_HAND_OFF}},
		"a second attempt":         {q: &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_SCAN, Round: 1}},
		"a shard that none serves": {q: &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_SCAN}, isFrozen: true},
	} {
		for side, step := range map[string]func(movePace, context.Context, *flotillav1.PullRequest, *flotillav1.PullResponse){
			"source": movePace.beforeSending, "follower of the target": movePace.afterReceiving,
		} {
			bubble.Test(t, func(t *testing.T) {
				m := movePace{
					pacer:     pace.New(),
					followers: func(raft.GroupID) []raft.NodeID { return []raft.NodeID{follower} },
					group:     func(raft.GroupID) *group { return nil },
				}
				if side == "source" {
					m.pacer.NoteRequest()
				} else {
					m.pacer.Hear(follower, pace.Signal{Limit: pace.Floor})
				}
				began := time.Now()
				for range 3 {
					step(m, t.Context(), test.q, &flotillav1.PullResponse{Frozen: test.isFrozen})
				}
				if took := time.Since(began); (took > 0) != test.isPaced {
					t.Errorf("%s has paused for %v for the clients of the %s", name, took, side)
				}
			})
		}
	}
}
