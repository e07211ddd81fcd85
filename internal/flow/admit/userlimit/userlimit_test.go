package userlimit

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func limiterWith(limits Limits) *Limiter {
	l := New()
	l.SetUsers(map[string]Limits{"batch": limits, "web": {}})
	return l
}

// connection is a seat that records its dismissal.
type connection struct {
	*Seat
	isDismissed atomic.Bool
}

func connect(l *Limiter, user string) *connection {
	c := new(connection)
	c.Seat = l.Join(user, nil, func(error) { c.isDismissed.Store(true) })
	return c
}

func (c *connection) take(commands int) error {
	if c.TryTake(commands) {
		return nil
	}
	return c.Wait(context.Background(), Request{Commands: commands, Patience: WaitMax})
}

func TestConnectionsShareTheRateEvenly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l, end := limiterWith(Limits{Rate: 1000}), time.Now().Add(10*time.Second)
		// The connections differ in the size of their requests, and in how many they send at once.
		kinds := []struct{ commands, callers int }{{1, 1}, {1, 50}, {20, 1}, {200, 1}}
		counts := make([]atomic.Int64, len(kinds))
		var callers sync.WaitGroup
		for i, kind := range kinds {
			c := connect(l, "batch")
			for range kind.callers {
				callers.Go(func() {
					for time.Now().Before(end) {
						if err := c.take(kind.commands); err != nil {
							t.Error(err)
						}
						counts[i].Add(int64(kind.commands))
					}
				})
			}
		}
		callers.Wait()
		total := int64(0)
		for i := range counts {
			total += counts[i].Load()
			if n := counts[i].Load(); n < 2000 || n > 3200 {
				t.Errorf("the connection %+v ran %d commands; want about a quarter of 10,000", kinds[i], n)
			}
		}
		if total < 10_000 || total > 10_600 {
			t.Errorf("%d commands ran in 10 s at a rate of 1,000", total)
		}
	})
}

func TestWaitsAreBoundedAndKeepTheirOrder(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Rate: 10})
		c, began := connect(l, "batch"), time.Now()
		results := make(chan int, 100)
		for i := range cap(results) {
			c.Enqueue(Request{Commands: 1, Patience: WaitMax}, func(err error) {
				if err != nil {
					i = -1
				}
				results <- i
			})
		}
		var ran []int
		for range cap(results) {
			if i := <-results; i >= 0 {
				ran = append(ran, i)
			}
		}
		if took := time.Since(began); took != WaitMax || !slices.IsSorted(ran) || len(ran) < 21 || len(ran) > 22 {
			t.Errorf("after %v, the requests %v have run; want the first 21 or 22 after %v", took, ran, WaitMax)
		}
		if u := l.Usage()["batch"]; u.RefusedCommands != int64(100-len(ran)) || u.Waited == 0 {
			t.Errorf("the usage is %+v after %d refusals", u, 100-len(ran))
		}
	})
}

func TestALargeRequestRunsAndLeavesADebt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Rate: 100})
		small, large := connect(l, "batch"), connect(l, "batch")
		for range 100 {
			small.Enqueue(Request{Commands: 1, Patience: WaitMax}, func(error) {})
		}
		if err := large.take(500); err != nil {
			t.Fatalf("a request of five times the rate: %v", err)
		}
		if err := large.take(1); err == nil || !strings.Contains(err.Error(), `"batch"`) {
			t.Errorf("during the debt: %v; want a refusal that names the user", err)
		}
		time.Sleep(3 * time.Second)
		if !large.TryTake(1) {
			t.Error("the debt is not paid after five seconds")
		}
	})
}

func TestANewRateAppliesToWaitingRequests(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Rate: 1})
		c, began := connect(l, "batch"), time.Now()
		c.TryTake(1000)
		time.AfterFunc(time.Second, func() { l.SetUsers(map[string]Limits{"batch": {}}) })
		if err := c.take(1); err != nil || time.Since(began) != time.Second {
			t.Errorf("%v after %v; want success when the limit is lifted", err, time.Since(began))
		}
	})
}

func TestLaterStepsPassButAreBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Rate: 100})
		l.SetNodes(3)
		c := connect(l, "batch")
		c.TryTake(25)
		passed, chargedSum := 0, 0
		for ; passed < 1000; passed++ {
			charged, ok := c.TryTakeForLaterStep(4)
			if !ok {
				break
			}
			chargedSum += charged
		}
		if passed != 300 || chargedSum != 75 {
			t.Errorf("%d steps have passed at once, and were charged %d; want the rate of three nodes, and 75", passed, chargedSum)
		}
		began := time.Now()
		if err := c.take(25); err != nil || time.Since(began).Round(10*time.Millisecond) != time.Second {
			t.Errorf("%v after %v; want the steps to leave a debt of one second", err, time.Since(began))
		}
	})
}

// The queue is far longer than WaitMax, because new connections arrive faster than the rate.
func TestNewConnectionsStarveNobody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l, end := limiterWith(Limits{Rate: 5}), time.Now().Add(time.Minute)
		var callers sync.WaitGroup
		for range 25 {
			callers.Go(func() {
				for time.Now().Before(end) {
					connect(l, "batch").Wait(t.Context(), Request{Commands: 1})
				}
			})
		}
		for _, patience := range []time.Duration{0, WaitMax} {
			callers.Go(func() {
				c, turns := connect(l, "batch"), 0
				ctx, cancel := context.WithDeadline(t.Context(), end)
				defer cancel()
				for ctx.Err() == nil {
					if c.Wait(ctx, Request{Commands: 1, Patience: patience}) == nil {
						turns++
					}
				}
				if turns < 9 || turns > 13 {
					t.Errorf("a connection with the patience %v has had %d turns; want a 27th of 300", patience, turns)
				}
			})
		}
		callers.Wait()
	})
}

func TestCleanUpsThatCannotWaitStayWithinTheRate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l, end := limiterWith(Limits{Rate: 10}), time.Now().Add(100*time.Second)
		var cleanUps, others atomic.Int64
		var callers sync.WaitGroup
		for count, request := range map[*atomic.Int64]Request{&cleanUps: {Commands: 1, Patience: time.Millisecond, IsCleanUp: true}, &others: {Commands: 1}} {
			callers.Go(func() {
				for c := connect(l, "batch"); time.Now().Before(end); {
					if c.Wait(t.Context(), request) == nil {
						count.Add(1)
					}
				}
			})
		}
		callers.Wait()
		if c, o := cleanUps.Load(), others.Load(); c < 500 || o < 200 || c+o > 1010 {
			t.Errorf("%d clean-ups and %d other commands have run in 100 s at a rate of 10", c, o)
		}
	})
}

func TestWaitingRequestsTakeLittleMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const nodeBytes = 512 << 20
		gate := admit.New(admit.Options{Budget: admit.Budget{Bytes: nodeBytes}})
		defer gate.Close()
		seat := limiterWith(Limits{Rate: 1}).Join("batch", gate.Connect(admit.GRPC, "", func() {}), func(error) {})
		seat.TryTake(1)
		var refused atomic.Int64
		for range 100 {
			seat.Enqueue(Request{Commands: 1, Bytes: 1 << 20}, func(error) { refused.Add(1) })
		}
		if waiting := 100 - refused.Load(); waiting == 0 || waiting<<20 > nodeBytes/32 {
			t.Errorf("%d MiB wait; want up to a 32nd of the node's memory", waiting)
		}
		if seat.Leave(); refused.Load() != 100 {
			t.Errorf("%d requests have ended with the connection; want all", refused.Load())
		}
	})
}

func TestAUserWithoutLimitsTakesNoLock(t *testing.T) {
	l := limiterWith(Limits{Rate: 1})
	c := connect(l, "web")
	l.mu.Lock()
	c.user.turns.mu.Lock()
	if allocations := testing.AllocsPerRun(100, func() {
		c.Count(1)
		if c.IsLimited() || c.Claim() != nil || !c.TryTake(1) {
			t.Error("the user is limited")
		}
	}); allocations != 0 {
		t.Errorf("a command has %v allocations", allocations)
	}
}

func TestConnectionsBeyondTheLimitAreDismissed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Connections: 2})
		first, second, third, fourth := connect(l, "batch"), connect(l, "batch"), connect(l, "batch"), connect(l, "batch")
		if first.Claim() != nil || second.Claim() != nil || third.Claim() == nil || third.take(1) == nil || connect(l, "web").Claim() != nil {
			t.Fatal("want exactly the third connection of the user to be refused")
		}
		first.Leave()
		first.Leave()
		if third.Claim() != nil || fourth.Claim() == nil {
			t.Fatal("want a closed connection to make room for one other")
		}
		time.Sleep(LobbyTime)
		synctest.Wait()
		if second.isDismissed.Load() || third.isDismissed.Load() || !fourth.isDismissed.Load() {
			t.Error("want exactly the connection in the lobby to be dismissed")
		}
		if second.Leave(); fourth.Claim() == nil {
			t.Error("a dismissed connection counts again")
		}
		if u := l.Usage()["batch"]; u.Connections != 1 || u.RefusedConnections != 2 {
			t.Errorf("the usage is %+v; want 1 connection and 2 refused ones", u)
		}
	})
}

func TestALowerLimitFreesTheSlotsAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{})
		l.SetSlots(100)
		var all []*connection
		for range 100 {
			all = append(all, connect(l, "batch"))
		}
		l.SetUsers(map[string]Limits{"batch": {Connections: 10}})
		for i, c := range all {
			if counts, isOpen := c.Claim() == nil, !c.isDismissed.Load(); counts != (i < 10) || isOpen != (i < 10 || i >= 75) {
				t.Errorf("connection %d counts: %v, is open: %v; want 10 to count, and the newest 25 in the lobby", i, counts, isOpen)
			}
		}
	})
}

func TestAConnectionOutlivesItsUser(t *testing.T) {
	l := limiterWith(Limits{})
	c := connect(l, "batch")
	l.SetUsers(nil)
	l.SetUsers(map[string]Limits{"batch": {Rate: 1}})
	if !c.IsLimited() {
		t.Error("the connection escapes the limits of the new user with its name")
	}
	l.SetUsers(nil)
	if c.Leave(); len(l.users) != 0 {
		t.Errorf("the limiter still has %d users", len(l.users))
	}
}

func TestUsageNamesFewUsers(t *testing.T) {
	l := New()
	for generation := range 3 {
		users := map[string]Limits{"batch": {Rate: 5}}
		for i := range 1000 {
			users[fmt.Sprint("app", generation, "-", i)] = Limits{}
		}
		l.SetUsers(users)
		for name := range users {
			if name != "batch" {
				c := connect(l, name)
				c.Count(1)
				c.Leave()
			}
		}
		connect(l, "batch").Count(7)
		usage, sum := l.Usage(), int64(0)
		for name, u := range usage {
			if _, exists := users[name]; !exists && name != "" {
				t.Errorf("the deleted user %q is still named", name)
			}
			sum += u.Commands
		}
		if len(usage) < NamedUsersMax/2 || len(usage) > NamedUsersMax+1 || usage["batch"].Commands != int64(7*(generation+1)) {
			t.Errorf("%d users are named, and the one with limits has %+v", len(usage), usage["batch"])
		}
		if generation == 0 && sum != 1007 {
			t.Errorf("the usages add up to %d commands; want 1007", sum)
		}
	}
}

func TestAnIdleConnectionStaysIfThereIsRoomByThen(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiterWith(Limits{Connections: 1})
		old, idle := connect(l, "batch"), connect(l, "batch")
		old.Leave()
		time.Sleep(LobbyTime)
		synctest.Wait()
		if idle.isDismissed.Load() || connect(l, "batch").Claim() == nil {
			t.Error("want the idle connection to take the free place")
		}
	})
}

func TestASweepIsFreeOnlyOnceForEachShard(t *testing.T) {
	c := connect(limiterWith(Limits{Rate: 1}), "batch")
	for i, want := range []bool{false, true, true, false, true} {
		if got := c.ContinuesSweep(7, 3 /* requestsMax */); got != want {
			t.Errorf("request %d continues the sweep: %v", i, got)
		}
	}
	if c.ContinuesSweep(8, 3 /* requestsMax */) {
		t.Error("another command continues the sweep")
	}
}
