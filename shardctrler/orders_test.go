package shardctrler

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// runAtLeader runs a test in virtual time with the only node of a cluster.
func runAtLeader(t *testing.T, test func(*testing.T, *Controller)) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z1")
		mustInit(t, a, initRequest(4 /* shards */, 1 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 1 /* nodes */, 2 /* groups */, 4 /* shards */, 1 /* voters */)
		test(t, a.controller())
	})
}

// An earlier attempt of an order takes effect while the leader checks a later attempt, so the later one is refused. The
// sender must get the outcome of the earlier attempt.
func TestARefusedAttemptFindsTheReceiptOfAnEarlierOne(t *testing.T) {
	runAtLeader(t, func(t *testing.T, c *Controller) {
		first := plainOrder(subjectUsers, topology.PutUser{Name: "app"})
		first.note = func() []byte { return []byte("first") }
		refusals := 0
		outcome, err := sendOrder(t.Context(), func(ctx context.Context) (topology.Outcome, error) {
			refuse := func(*topology.State) (topology.Command, error) {
				refusals++
				if refusals == 1 {
					if _, _, err := c.decideOrder(ctx, first); err != nil {
						t.Error(err)
					}
				}
				return nil, topology.Stalef("the user exists")
			}
			outcome, _, err := c.decideOrder(ctx, order{subject: first.subject, command: refuse})
			return outcome, err
		})
		if err != nil || string(outcome.Note) != "first" || refusals != 1 {
			t.Errorf("the order was decided %d times, and got %+v, %v", refusals, outcome, err)
		}
	})
}

// The stamp names a receipt that the config group does not have, so the leader cannot tell whether the order has
// already taken effect. The order must fail at once.
func TestAForgottenOrderIsNotTriedAgain(t *testing.T) {
	runAtLeader(t, func(t *testing.T, c *Controller) {
		began, stamp := time.Now(), &orders.Stamp{ID: 1, IsNumbered: true, After: 1 << 40}
		_, err := orders.Send(t.Context(), stamp, func(ctx context.Context) (any, error) {
			return c.MoveShard(ctx, new(flotillav1.MoveShardRequest))
		})
		if status.Code(err) != codes.DataLoss || time.Since(began) > 0 {
			t.Errorf("the forgotten order returned after %v with %v, want DataLoss at once", time.Since(began), err)
		}
	})
}

// A stream of orders on single users does not starve an order on all users, even if its sender is further from the
// leader.
func TestNarrowOrdersDoNotStarveAWideOne(t *testing.T) {
	const roundTrip = 50 * time.Millisecond
	runAtLeader(t, func(t *testing.T, c *Controller) {
		sendDelayed := func(subject string, delay time.Duration) (attempts int, err error) {
			_, err = sendOrder(t.Context(), func(ctx context.Context) (any, error) {
				attempts++
				time.Sleep(delay)
				_, _, err := c.decideOrder(ctx, plainOrder(subject, nil))
				return nil, err
			})
			return attempts, err
		}
		streamCtx, stop := context.WithCancel(t.Context())
		var senders sync.WaitGroup
		for i := range 3 {
			senders.Go(func() {
				for streamCtx.Err() == nil {
					began := time.Now()
					_, err := sendDelayed(subjectOf(subjectUsers, "user", i), roundTrip/10)
					if err != nil || time.Since(began) > 2*roundTrip {
						t.Errorf("an order on one user took %v and returned %v, want success within two round trips", time.Since(began), err)
					}
				}
			})
		}
		if attempts, err := sendDelayed(subjectUsers, roundTrip); err != nil || attempts > 3 {
			t.Errorf("the order on all users took %d attempts and returned %v, want success within 3 attempts", attempts, err)
		}
		stop()
		senders.Wait()
	})
}

func TestAnAbandonedQueueSlotBrieflyDelaysOnlyItsSubject(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var q orderQueue
		q.leave(q.join(1, subjectUsers), true /* overtaken */)
		began := time.Now()
		canceledCtx, cancel := context.WithCancel(t.Context())
		cancel()
		for i, test := range []struct {
			ctx     context.Context
			subject string
			// want is the time since the start, followed by the error of await.
			want string
		}{
			{t.Context(), subjectLayout, "0s <nil>"},
			{canceledCtx, subjectUsers, fmt.Sprint("0s ", context.Canceled)},
			{t.Context(), subjectOf(subjectUsers, "user", "a"), "1s <nil>"},
		} {
			slot := q.join(uint64(2+i), test.subject)
			err := q.await(test.ctx, slot)
			q.leave(slot, false /* overtaken */)
			if got := fmt.Sprint(time.Since(began), err); got != test.want {
				t.Errorf("%s: %s, want %s", test.subject, got, test.want)
			}
		}
		if len(q.slots) > 0 {
			t.Errorf("%d slots are left in the queue", len(q.slots))
		}
	})
}

func TestTheLeadersMapHasAnOrderWhenItResponds(t *testing.T) {
	runAtLeader(t, func(t *testing.T, c *Controller) {
		for i := range 20 {
			name := fmt.Sprint("app", i)
			state, err := sendOrder(t.Context(), func(ctx context.Context) (*topology.State, error) {
				_, state, err := c.decideOrder(ctx, plainOrder(subjectUsers, topology.PutUser{Name: name}))
				return state, err
			})
			if err != nil {
				t.Fatal(err)
			}
			if got := c.maps.Current().Access.Users; len(got) != len(state.Map().Access.Users) {
				t.Fatalf("after the order for %s, the map has the users %v", name, got)
			}
		}
	})
}
