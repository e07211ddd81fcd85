package shardkv

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
)

// pullOfFirstMove sends a request for shard 0 with pages of one item.
func pullOfFirstMove(w *twoGroups, source *testServer, q *flotillav1.PullRequest) *flotillav1.PullResponse {
	q.ClusterId, q.Group, q.ToGroup = "cluster", uint64(testGroup), uint64(otherGroup)
	q.Migration, q.Generation, q.BytesMax = 1, 1, 1
	r, err := source.server.Pull(w.Context(), q)
	if err != nil || r.GetCode() != flotillav1.Code_OK {
		w.Fatalf("%v: got %v, %v", q, r, err)
	}
	return r
}

func TestTheSourceAddsPagesWithinTheCredit(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, _ *testServer) {
		putKeys := func(prefix string) {
			for i := range 60 {
				a.wantCode(a.do(newRequest(wirePut(fmt.Sprintf("{%s}%s%d", keyIn(0), prefix, i), strings.Repeat("x", 1000)))), flotillav1.Code_OK)
			}
		}
		putKeys("copied")
		begun := pullOfFirstMove(w, a, new(flotillav1.PullRequest)).GetBegun()
		putKeys("touched")
		for q, want := range map[*flotillav1.PullRequest]int{
			{}:                            1,
			{CreditBytes: 2500}:           3,
			{CreditBytes: math.MaxUint32}: 48,
			{CreditBytes: 2500, Want: flotillav1.PullRequest_WANT_HAND_OFF, From: begun}: 1,
		} {
			if got := 1 + len(pullOfFirstMove(w, a, q).GetFurther()); got != want {
				t.Errorf("%v: got %d pages, want %d", q, got, want)
			}
		}
		if got, want := (moveLinks{a.server}).grantCredit(&flotillav1.PullRequest{Migration: 1, CreditBytes: math.MaxUint32}), a.server.options.Gate.Share(responsesShare); got != want {
			t.Errorf("the source grants %d bytes, want its share of the memory, %d", got, want)
		}
	})
}

// A target that fetches ahead may reach the end of the changes again and again, and yet have too many for a hand-off.
func TestATargetThatFetchesAheadIsStillBehind(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, _ *testServer) {
		begun := pullOfFirstMove(w, a, new(flotillav1.PullRequest)).GetBegun()
		for _, isAhead := range []bool{false, true} {
			for range 10 {
				pullOfFirstMove(w, a, &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_TOUCHED, From: begun, Ahead: isAhead})
				time.Sleep(100 * time.Millisecond)
			}
			a.server.group(testGroup).inspect(func(l *leader.Group) {
				if l.IsThrottling() != isAhead {
					t.Errorf("ahead: %t, but throttled: %t", isAhead, !isAhead)
				}
			})
		}
	})
}

func TestTheTouchesOfAHotKeyUseUpTheCredit(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, _ *testServer) {
		begun := pullOfFirstMove(w, a, new(flotillav1.PullRequest)).GetBegun()
		for i := range 100 {
			a.wantCode(a.do(newRequest(wirePut(fmt.Sprintf("{%s}%d", keyIn(0), i/20), "v"))), flotillav1.Code_OK)
		}
		r := pullOfFirstMove(w, a, &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_TOUCHED, From: begun, CreditBytes: 2000})
		if got := 1 + len(r.GetFurther()); got != 2 {
			t.Errorf("got %d pages, want two with 20 touches each", got)
		}
	})
}

func TestTheSourceReadsNoMoreAtOnceThanItsPaceAllows(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const bytes = 1 << 30
		m, scan := movePace{pacer: pace.New()}, new(flotillav1.PullRequest)
		if got := m.limitBurst(scan, bytes); got != bytes {
			t.Errorf("a source without clients reads only %d bytes", got)
		}
		m.pacer.NoteRequest()
		began := time.Now()
		for range 2 {
			_ = m.pacer.Spend(t.Context(), pace.NotACopy, pace.Stream(m.limitBurst(scan, bytes)))
		}
		if took := time.Since(began); took == 0 || took > time.Second/2 {
			t.Errorf("the second response has waited for %v, want up to half a second", took)
		}
		if got := m.limitBurst(&flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_TOUCHED}, bytes); got != bytes {
			t.Errorf("changes are limited to %d bytes", got)
		}
	})
}
