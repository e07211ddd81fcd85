//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// cutter dials connections that it closes after a random time, even if requests or responses are in flight.
type cutter struct{ cuts atomic.Int64 }

func (c *cutter) dialer() *client.GRPCDialer {
	return &client.GRPCDialer{Options: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		time.AfterFunc(300*time.Millisecond+rand.N(2*time.Second), func() {
			c.cuts.Add(1)
			conn.Close()
		})
		return conn, nil
	})}}
}

// TestIncrementsThroughEverything has 64 callers increment 16 counters, a million times in total under make run NAME=load.
// Meanwhile their connections are repeatedly cut with responses in flight, the node that leads the most groups is
// killed with -9 and restarted, and the counters' shards move between groups. No increment may fail, and each must
// count exactly once.
func TestIncrementsThroughEverything(t *testing.T) {
	const shards, clients, callers, counters = 16, 8, 64, 16
	const cutsMin, movesMin = 10, 3
	total := soakOrShort[int64](1_000_000, 40_000)
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: shards})
	var connCutter cutter
	var stores []*client.Client
	for i := range clients {
		store, err := client.New(client.Options{Servers: []string{c.GRPC(i % 3), c.GRPC((i + 1) % 3)}, Dialer: connCutter.dialer()})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		stores = append(stores, store)
	}
	counterKey := func(i int) string { return fmt.Sprint("counter-", i%counters) }
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var disturbing sync.WaitGroup
	defer disturbing.Wait()
	disturbing.Go(func() { moveRandomly(ctx, c, 100*time.Millisecond, shards, counterKey) })
	kills := 0
	var hasEnoughFaults atomic.Bool // true once there were enough faults for the callers to stop
	disturbing.Go(func() {
		defer hasEnoughFaults.Store(true)
		for began := time.Now(); pause(ctx, 3*time.Second); {
			killAndRestart(ctx, c)
			kills++
			hasReachedMinimums := connCutter.cuts.Load() >= cutsMin && verifiedMoves(c) >= movesMin
			if hasReachedMinimums || time.Since(began) > wait.Deadline {
				hasEnoughFaults.Store(true)
			}
		}
	})

	var begunCount, ackedCount, failedCount atomic.Int64
	var counting sync.WaitGroup
	began := time.Now()
	for i := range callers {
		counting.Go(func() {
			for begunCount.Add(1) <= total || !hasEnoughFaults.Load() {
				callCtx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
				_, err := stores[i%clients].Incr(callCtx, counterKey(rand.IntN(counters)), 1)
				cancel()
				if err == nil {
					ackedCount.Add(1)
				} else if failedCount.Add(1) <= 5 {
					t.Errorf("an increment failed: %v", err)
				}
			}
		})
	}
	counting.Wait()
	took := time.Since(began)
	stop()
	disturbing.Wait()

	sum := int64(0)
	for i := range counters {
		item, err := stores[0].Get(t.Context(), counterKey(i))
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.ParseInt(string(item.Value), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		sum += n
	}
	if sum != ackedCount.Load() || sum < total {
		t.Errorf("%d increments were made, the counters hold %d", ackedCount.Load(), sum)
	}
	moves := finishMoves(t, c)
	t.Logf("%d increments in %v: %d connections cut, %d kills, %d moves", sum, took.Round(time.Second), connCutter.cuts.Load(), kills, moves)
	if moves < movesMin || kills == 0 || connCutter.cuts.Load() < cutsMin {
		t.Error("too few moves, kills or cut connections for a meaningful test")
	}
}
