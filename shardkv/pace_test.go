package shardkv

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestAMoveConvergesAtAnyRate writes faster than the target can copy. The writers must be
// slowed down, none refused, and the shard handed off.
func TestAMoveConvergesAtAnyRate(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		key := keyIn(0)
		a.want(a.do(ask(wirePut(key, "v"))), flotillav1.Code_OK)
		var pages atomic.Int64
		w.spoils(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			pages.Add(1)
			time.Sleep(5 * time.Millisecond) // like a slow disk at the target
			return false
		})
		value := strings.Repeat("x", 2<<10)
		stop := make(chan struct{})
		var writers sync.WaitGroup
		var moved, slowest atomic.Int64
		for i := range 40 {
			writers.Go(func() {
				at := rigGroup
				for n := i; ; n += 40 {
					select {
					case <-stop:
						return
					default:
					}
					began := time.Now()
					q := ask(wirePut(fmt.Sprintf("{%s}%d", key, n%2_000), value))
					q.Group, q.TimeoutMs = uint64(at), 5_000
					r, err := w.byID[at].server.Do(context.Background(), q)
					slowest.Store(max(slowest.Load(), int64(time.Since(began))))
					time.Sleep(time.Duration(rand.IntN(2000)) * time.Microsecond)
					switch {
					case err == nil && r.GetCode() == flotillav1.Code_MOVED:
						at = rigGroup + otherGroup - at
						moved.Add(1)
					case err != nil || r.GetCode() != flotillav1.Code_OK && r.GetCode() != flotillav1.Code_BUSY:
						t.Errorf("a write was answered %v: %v", r, err)
						return
					}
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		w.begin(b, rigGroup, 0, 1, 1)
		began := time.Now()
		w.until("it is served at the target", func() bool { return b.shard(0).State == machine.ShardOwned })
		t.Logf("served after %v and %d pages; the slowest write took %v", time.Since(began), pages.Load(), time.Duration(slowest.Load()))
		close(stop)
		writers.Wait()
		if slowest := time.Duration(slowest.Load()); slowest > 2*time.Second {
			t.Errorf("a write took %v", slowest)
		}
	})
}

func TestPace(t *testing.T) {
	x := &transactions{Table: locks.NewTable()}
	now := time.Unix(1_000, 0)
	page := func(all bool) {
		now = now.Add(20 * time.Millisecond)
		x.measurePace(now, 3, 7, 100, all)
	}
	for range 10 {
		page(false)
	}
	if x.slows.Load() {
		t.Error("slowed at once")
	}
	for range 40 {
		page(false)
	}
	p := x.paceOf(3)
	if p.interval < 700*time.Microsecond || p.interval > 900*time.Microsecond { // 5,000 touches a second
		t.Errorf("the target takes in 5,000 touches a second, requests go on each %v", p.interval)
	}
	if refused := p.nextStart(now); p.nextStart(now) != refused {
		t.Error("a request that is refused makes others wait longer")
	}
	var until []time.Time
	var waiting []*locks.Waiter
	for i := range 3 {
		if !p.slows(now) {
			t.Fatalf("request %d does not wait", i)
		}
		p.last = p.nextStart(now)
		until = append(until, p.last)
		x.Hold(&p.Holder)
		w := &locks.Waiter{Until: &p.Holder}
		x.Enter(w, true)
		waiting = append(waiting, w)
		page(true)
	}
	if until[1].Before(until[0]) || until[2].Before(until[1]) || until[2].Sub(now) > 3*paceMax {
		t.Errorf("they wait until %v, %v, %v", until[0], until[1], until[2])
	}
	if x.paceOf(4) != nil {
		t.Error("another shard's requests wait")
	}
	x.forgetPaces(now.Add(paceForgets + time.Millisecond))
	if x.paceOf(3) == nil {
		t.Error("it is forgotten while requests wait")
	}
	for _, w := range waiting {
		if going := x.Pass(w); len(going) != 1 {
			t.Error("a request does not go on")
		}
	}
	if p.slows(now.Add(paceForgets + time.Millisecond)) {
		t.Error("they wait for a target that asks for nothing")
	}
	x.forgetPaces(now.Add(paceForgets + time.Millisecond))
	if len(x.paces) != 0 || x.slows.Load() {
		t.Error("it is not forgotten")
	}
}

// On a slow link each page takes seconds. Requests must be slowed down all the time, or the move never ends.
func TestASlowTargetSlowsRequestsDown(t *testing.T) {
	x, now := new(transactions), time.Unix(1_000, 0)
	for range 2 * paceAtLeast {
		x.measurePace(now, 3, 7, 100, false)
		now = now.Add(5 * time.Second)
		x.forgetPaces(now)
	}
	if p := x.paceOf(3); p == nil || !p.slows(now) {
		t.Error("requests do not wait")
	}
	x.forgetPaces(now.Add(6 * time.Second))
	if x.slows.Load() {
		t.Error("they wait for a target that asks for nothing")
	}
	if x.forgetPaces(now.Add(paceKept)); len(x.paces) > 0 {
		t.Error("it is not forgotten")
	}
}
