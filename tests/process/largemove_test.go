//go:build process && long

package process

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	moveMiB      = flag.Int("move-mib", 0, "run TestALargeShardMovesUnderLoad, with a shard of this size")
	moveReplicas = flag.Int("move-replicas", 3, "the replicas and nodes in TestALargeShardMovesUnderLoad")
)

const (
	movedValueBytes = 4 << 10
	moveMemoryMiB   = 512
	movePauseMax    = 50 * time.Millisecond
	// During the move, each of moveClients clients reads and overwrites one key per moveClientInterval.
	moveClients        = 8
	moveClientInterval = 32 * time.Millisecond
)

func movedKey(i int) string { return fmt.Sprintf("{large}%09d", i) }

// largeShard holds, for each key of the shard that moves, how often the key has been overwritten.
type largeShard []int

func (s largeShard) value(i int) []byte {
	value := make([]byte, movedValueBytes)
	fillRandom(value, s[i]*len(s)+i)
	return value
}

func (s largeShard) check(ctx context.Context, kv *client.Client, i int) error {
	item, err := kv.Get(ctx, movedKey(i))
	if err == nil && !bytes.Equal(item.Value, s.value(i)) {
		return fmt.Errorf("%s does not have the value of write %d", movedKey(i), s[i])
	}
	return err
}

// load reads and overwrites random keys until stop is called. stop returns the sorted latencies.
func (s largeShard) load(t *testing.T, kv *client.Client) (stop func() []time.Duration) {
	loadCtx, cancel := context.WithCancel(t.Context())
	ctx := context.WithoutCancel(loadCtx)
	var workers sync.WaitGroup
	latencies := make([][]time.Duration, moveClients)
	for m := range moveClients {
		timeRequest := func(request func() error) {
			began := time.Now()
			if err := request(); err != nil {
				t.Errorf("a request has failed: %v", err)
				cancel()
			}
			latencies[m] = append(latencies[m], time.Since(began))
		}
		workers.Go(func() {
			for ticks := time.Tick(moveClientInterval); loadCtx.Err() == nil; <-ticks {
				i := rand.IntN(len(s)/moveClients)*moveClients + m
				timeRequest(func() error { return s.check(ctx, kv, i) })
				s[i]++
				timeRequest(func() error {
					_, err := kv.Put(ctx, movedKey(i), s.value(i))
					return err
				})
			}
		})
	}
	t.Cleanup(workers.Wait)
	return func() []time.Duration {
		cancel()
		workers.Wait()
		return slices.Sorted(slices.Values(slices.Concat(latencies...)))
	}
}

// TestALargeShardMovesUnderLoad checks that no request fails during a move, that memory usage stays flat, and that the
// pause is short. All requests go to the moving shard, whose values do not compress.
func TestALargeShardMovesUnderLoad(t *testing.T) {
	if *moveMiB <= 0 {
		t.Skip("SKIPPED: make run NAME=large-move runs it")
	}
	t.Setenv("GOGC", "") // These would override --memory.
	t.Setenv("GOMEMLIMIT", "")
	c := processes.New(t, *moveReplicas)
	c.Adjust = func(_ int, line []string) []string { return append(line, "--memory", fmt.Sprint(moveMemoryMiB, "MiB")) }
	c.Bootstrap(*moveReplicas, cluster.Shape{Shards: 16, Groups: 2, Replicas: *moveReplicas})
	c.SetSetting("balancing", "off")
	s, began := make(largeShard, *moveMiB<<20/movedValueBytes), time.Now()
	replicaContent{count: len(s), key: movedKey, value: func(i int) string { return string(s.value(i)) }}.load(t, c)
	t.Logf("%d keys written in %v", len(s), time.Since(began).Round(time.Second))
	// Restart the nodes, so that memory left over from loading cannot hide growth during the move.
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.Settle()
	}

	kv := c.Client()
	stop := s.load(t, kv)
	began = time.Now()
	move, memorySamples := followLargeMove(t, c)
	moveTime, latencies := time.Since(began), stop()
	pauseTime := time.Duration(move.PauseUs) * time.Microsecond
	t.Logf("%d MiB moved in %v, with a pause of %v; %d requests: p50 %v, p99 %v, longest %v", move.BytesTotal>>20,
		moveTime.Round(time.Second), pauseTime, len(latencies), latencies[len(latencies)/2], latencies[len(latencies)*99/100], latencies[len(latencies)-1])
	if !move.Verified || move.BytesTotal < int64(*moveMiB)<<20 || pauseTime == 0 || pauseTime >= movePauseMax {
		t.Errorf("want a verified move with a pause below %v: %v", movePauseMax, move)
	}
	var peaks []int64
	for part := range slices.Chunk(memorySamples, (len(memorySamples)+9)/10) {
		peaks = append(peaks, slices.Max(part)>>20)
	}
	t.Logf("MiB of the largest node in each tenth of the move: %v", peaks)
	cachesStillFilling := *moveMiB < 4*moveMemoryMiB // A smaller move ends before the memory has levelled off.
	peak := slices.Max(peaks)
	hasGrown := !cachesStillFilling && peak > slices.Max(peaks[:2])*3/2
	if peak > moveMemoryMiB || hasGrown {
		t.Error("the memory grows during the move")
	}
	for i, writes := range s {
		if writes == 0 && i%100 != 0 {
			continue
		}
		if err := s.check(t.Context(), kv, i); err != nil {
			t.Fatal(err)
		}
	}
}

// followLargeMove moves the large shard. It returns the finished move, and samples of the highest resident memory of
// any node.
func followLargeMove(t *testing.T, c *processes.Cluster) (move *flotillav1.Move, memorySamples []int64) {
	shard, sourceGroup := c.Locate(movedKey(0))
	c.MustRun("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+3-sourceGroup)) // the other one of groups 2 and 3
	for began := time.Now(); move.GetEnded() == ""; pause(t.Context(), 250*time.Millisecond) {
		response, err := c.ClusterClient(0).ListMoves(t.Context(), new(flotillav1.ListMovesRequest))
		if err != nil || len(response.Moves) != 1 {
			t.Fatalf("the moves are %v (error %v), want exactly one", response, err)
		}
		if phase := response.Moves[0].Phase; phase != move.GetPhase() {
			t.Logf("after %v: %s", time.Since(began).Round(time.Second), phase)
		}
		move = response.Moves[0]
		largest := int64(0)
		for _, p := range processesOf(c) {
			largest = max(largest, rssOf(t, p))
		}
		memorySamples = append(memorySamples, largest)
	}
	if strings.Contains(c.MustRun("events"), "move-stalled") {
		t.Error("the cluster reported the move as stalled")
	}
	return move, memorySamples
}
