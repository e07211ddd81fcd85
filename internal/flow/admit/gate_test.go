package admit

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

const mib = 1 << 20

// testNode is a gate with 1,000 MiB and a heap that the test sets. So its ceiling is 600 MiB.
type testNode struct {
	*Gate
	t *testing.T
	// live and garbage are the two parts of the heap, in MiB.
	live, garbage atomic.Int64
}

func (n *testNode) Bytes() int { return int(n.live.Load()+n.garbage.Load()) * mib }

func (n *testNode) Collect() { n.garbage.Store(0) }

func withNode(t *testing.T, f func(*testing.T, *testNode)) {
	bubble.Test(t, func(t *testing.T) {
		n := &testNode{t: t}
		n.Gate = New(Options{Budget: Budget{Bytes: 1000 * mib}, Heap: n, Cores: 1})
		defer n.Close()
		f(t, n)
	})
}

func (n *testNode) connect(user string) (o *Owner) {
	o = n.Connect(Redis, "host:1", func() { o.Close() })
	o.SetUser(user)
	return o
}

// pendingTake is a call of Take that runs in the background.
type pendingTake struct {
	done        atomic.Bool
	reservation *Reservation
	err         error
}

func (n *testNode) startTake(o *Owner, bytes int) *pendingTake {
	take := new(pendingTake)
	go func() {
		take.reservation, take.err = o.Take(n.t.Context(), bytes)
		take.done.Store(true)
	}()
	synctest.Wait()
	return take
}

func (take *pendingTake) granted() bool {
	synctest.Wait()
	return take.done.Load() && take.err == nil
}

func TestWorkWaitsForReservationsAndTheHeap(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(100)
		n.garbage.Store(450)
		first, second := n.startTake(n.connect(""), 300*mib), n.startTake(n.connect(""), 300*mib)
		time.Sleep(time.Minute)
		if !first.granted() || second.granted() {
			t.Fatalf("granted: %v and %v, want only the first", first.granted(), second.granted())
		}
		if o := n.connect(""); o.Fits(mib) || !o.Fits(AllowanceMax) {
			t.Error("while others wait, a small reply must fit, and a large one must not")
		}
		if !first.reservation.Grow(200*mib) || first.reservation.Grow(mib) {
			t.Error("a reservation must grow exactly to the ceiling")
		}
		first.reservation.End()
		first.reservation.End()
		if !second.granted() || n.Stats().Promised != 300*mib {
			t.Errorf("after the first reservation has ended: got %+v, want the second one granted", n.Stats())
		}
	})
}

func TestAWaitEndsWithItsDeadlineOrConnection(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.startTake(n.connect(""), 600*mib)
		o := n.connect("")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := o.Take(ctx, mib); !errors.Is(err, ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Take at its deadline: got %v, want ErrBusy and DeadlineExceeded", err)
		}
		take := n.startTake(o, mib)
		o.Close()
		if take.granted() || !errors.Is(take.err, ErrBusy) || !n.ByTag(o.Tag()).Gone() {
			t.Errorf("after the connection has closed: Take returned %v, want ErrBusy and a closed owner", take.err)
		}
		if s := n.Stats(); s.MemoryWaiters != 0 || s.Promised != 600*mib || s.Refusals != 2 {
			t.Errorf("got %+v, want no waiters, 600 MiB reserved and 2 refusals", s)
		}
	})
}

func TestAHugeRequestRunsAloneOrIsRefused(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(100)
		o := n.connect("")
		if _, err := o.Take(t.Context(), 900*mib); !errors.Is(err, ErrTooLarge) {
			t.Errorf("taking more than the node has: got %v, want ErrTooLarge", err)
		}
		other, huge := n.startTake(n.connect(""), 10*mib), n.startTake(o, 700*mib)
		time.Sleep(time.Minute)
		if huge.granted() {
			t.Fatal("the huge request runs beside other large work")
		}
		other.reservation.End()
		time.Sleep(time.Second)
		if !huge.granted() {
			t.Fatal("the huge request was not granted after the other work ended")
		}
		huge.reservation.End()
		n.live.Store(500)
		if _, err := o.Take(t.Context(), 700*mib); !errors.Is(err, ErrBusy) {
			t.Errorf("with a heap that does not shrink: got %v, want ErrBusy", err)
		}
	})
}

func TestTheSmallestNodeLimitsRequests(t *testing.T) {
	g := New(Options{Budget: Budget{Bytes: 1000 * mib}, SmallestPeer: func() Peer { return Peer{Name: "n2", Peak: 200 * mib} }})
	o := g.Connect(GRPC, "host:1", nil)
	if smallErr, largeErr := o.CheckRequest(10*mib), o.CheckRequest(60*mib); smallErr != nil || !errors.Is(largeErr, ErrTooLarge) {
		t.Errorf("a request of 10 MiB: got %v, want nil; of 60 MiB: got %v, want ErrTooLarge", smallErr, largeErr)
	}
}

// A client whose map is out of date can send its request to the smallest node itself.
func TestARefusalNamesTheSmallestNode(t *testing.T) {
	for peerPeak, want := range map[int]string{100 * mib: "node n2 with 100", 1000 * mib: "node n1 with"} {
		g := New(Options{Node: "n1", Budget: Budget{Bytes: 200 * mib}, SmallestPeer: func() Peer { return Peer{Name: "n2", Peak: peerPeak} }})
		if err := g.Connect(GRPC, "host:1", nil).CheckRequest(60 * mib); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("beside a node with %d bytes: got %v, want an error with %q", peerPeak, err, want)
		}
	}
}

func TestOnlyAStalledClientIsDisconnected(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		stalled, slow, idle := n.connect(""), n.connect(""), n.connect("")
		stalled.AddPending(300 * mib)
		slow.AddPending(310 * mib)
		n.live.Store(610)
		time.Sleep(time.Minute)
		if stalled.Gone() {
			t.Fatal("the stalled client was disconnected although nobody waited")
		}
		take := n.startTake(n.connect(""), 10*mib)
		for range 10 {
			time.Sleep(time.Second)
			slow.CountSent(mib)
		}
		if !stalled.Gone() || slow.Gone() || idle.Gone() || take.granted() {
			t.Fatalf("gone: stalled %v, slow %v, idle %v; granted: %v; want only the stalled client gone, and nothing granted", stalled.Gone(), slow.Gone(), idle.Gone(), take.granted())
		}
		n.live.Store(310)
		time.Sleep(time.Second)
		if !take.granted() {
			t.Error("the freed memory was not granted")
		}
	})
}

func TestTheQueueIsFair(t *testing.T) {
	var q queue
	push := func(user userID, f *flow, cost int) *waiter {
		w := newWaiter(nil, cost)
		q.push(w, user, f)
		return w
	}
	// serveUntil serves the queue until w is at its head, and returns how many waiters were served before w. It calls
	// the function afterEach after serving each of them.
	serveUntil := func(w *waiter, afterEach func()) (n int) {
		for ; q.head() != w && n < 1000; n++ {
			q.serve(q.head())
			afterEach()
		}
		return n
	}
	// User 1 keeps about 100 requests of cost 100 in the queue, on one connection or on one each. Then a request with the
	// case's user and cost arrives on a new connection. At most aheadMax requests may be served before it.
	for name, c := range map[string]struct {
		oneConnection  bool
		user           userID
		cost, aheadMax int
	}{
		"another user passes many connections":  {oneConnection: false, user: 2, cost: 100, aheadMax: 1},
		"another connection passes a pipeline":  {oneConnection: true, user: 1, cost: 100, aheadMax: 2},
		"a small request passes large ones":     {oneConnection: false, user: 1, cost: 10, aheadMax: 0},
		"a large request is not passed forever": {oneConnection: false, user: 1, cost: 300, aheadMax: 400},
	} {
		q = queue{}
		f := new(flow)
		addCompetitor := func() {
			if !c.oneConnection {
				f = new(flow)
			}
			push(1, f, 100)
		}
		for range 100 {
			addCompetitor()
		}
		q.serve(q.head())
		if n := serveUntil(push(c.user, new(flow), c.cost), addCompetitor); n > c.aheadMax {
			t.Errorf("%s: %d went first, want at most %d", name, n, c.aheadMax)
		}
	}
}

func TestProcessorsGoToTheClientsWithTheLeastUsage(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		order := make(chan string, 8)
		read := func(name string, o *Owner, duration time.Duration) {
			go func() {
				end, err := o.Turn(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				order <- name
				time.Sleep(duration)
				end()
			}()
			synctest.Wait()
		}
		batch, web := n.connect("batch"), n.connect("web")
		for range 2 {
			read("batch", batch, time.Second)
		}
		for range 3 {
			read("web", web, time.Millisecond)
		}
		time.Sleep(time.Minute)
		if got := []string{<-order, <-order, <-order, <-order, <-order}; !slices.Equal(got, []string{"batch", "web", "web", "web", "batch"}) {
			t.Errorf("the reads ran in the order %v, want those of web before the second one of batch", got)
		}
	})
}

func TestWatchesLeaveRoomForOthers(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		var crowd []*Owner
		for i := range 20 {
			o, reservedMiB := n.connect("greedy"), 0
			for reservedMiB < 1000 && o.Reserve(mib) == nil {
				reservedMiB++
			}
			if i == 0 && reservedMiB != 125 {
				t.Errorf("one connection got %d MiB, want half of 250", reservedMiB)
			}
			crowd = append(crowd, o)
		}
		if err := errors.Join(n.connect("other").Reserve(5*mib), n.connect("greedy").ReserveConnection(5*mib)); err != nil {
			t.Error(err)
		}
		for _, o := range crowd {
			o.Close()
			o.Release(mib)
		}
		if s := n.Stats(); s.Standing != 10*mib {
			t.Errorf("after the greedy connections have closed: got %+v, want 10 MiB of standing memory", s)
		}
	})
}

func TestRedisConnectionsLeaveRoomForOperators(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		for range 300 {
			n.connect("").ReserveConnection(mib)
		}
		if err := n.Connect(GRPC, "host:1", nil).ReserveConnection(mib); err != nil {
			t.Error(err)
		}
	})
}

func TestAPeakOfTheHeapRefusesNoWatcher(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.live.Store(900)
		o := n.connect("")
		if tinyErr, largeErr := o.Reserve(500), o.Reserve(AllowanceMax); tinyErr != nil || !errors.Is(largeErr, ErrBusy) {
			t.Errorf("a tiny reservation: got %v, want nil; a large one: got %v, want ErrBusy", tinyErr, largeErr)
		}
	})
}

func TestOneRequestAtATimeMayExceedItsShare(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		first, second := n.connect(""), n.connect("")
		if err := errors.Join(first.ReserveForRequest(100*mib), first.ReserveForRequest(150*mib)); err != nil {
			t.Fatal(err)
		}
		if first.ReserveForRequest(50*mib) == nil || second.ReserveForRequest(100*mib) == nil || second.Reserve(mib) != nil {
			t.Error("the excess must be limited, belong to one connection, and leave room for watches")
		}
		first.Close()
		if err := second.ReserveForRequest(250 * mib); err != nil {
			t.Errorf("after the first has closed: %v", err)
		}
		second.Release(251 * mib)
		if s := n.standing; s.total+s.excess != 0 {
			t.Errorf("after everything was released: got %+v, want no reservations", s)
		}
	})
}
