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

func storeLargeShard(t *testing.T, c *processes.Cluster, mebibytes int) largeShard {
	s := make(largeShard, mebibytes<<20/movedValueBytes)
	replicaContent{count: len(s), key: movedKey, value: func(i int) string { return string(s.value(i)) }}.load(t, c)
	return s
}

// checkAll checks the keys that have been overwritten, and one in stride of the others.
func (s largeShard) checkAll(t *testing.T, kv *client.Client, stride int) {
	for i, writes := range s {
		if writes == 0 && i%stride != 0 {
			continue
		}
		if err := s.check(t.Context(), kv, i); err != nil {
			t.Fatal(err)
		}
	}
}

// load lets each client read and overwrite a random key per interval, until stop is called. stop returns the sorted latencies.
func (s largeShard) load(t *testing.T, kv *client.Client, interval time.Duration) (stop func() []time.Duration) {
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
			for ticks := time.Tick(interval); loadCtx.Err() == nil; <-ticks {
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
// pause is short. All requests go to the moving shard, whose values do not compress. Both groups change their leader
// during the copy.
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
	began := time.Now()
	s := storeLargeShard(t, c, *moveMiB)
	t.Logf("%d keys written in %v", len(s), time.Since(began).Round(time.Second))
	// Restart the nodes, so that memory left over from loading cannot hide growth during the move.
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.Settle()
	}

	kv := c.Client()
	stop := s.load(t, kv, moveClientInterval)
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
	s.checkAll(t, kv, 100 /* stride */)
}

// followLargeMove moves the large shard. It gives the target another leader after an eighth of the copy, and the source after
// a quarter. It returns the finished move, and samples of the highest resident memory of any node.
func followLargeMove(t *testing.T, c *processes.Cluster) (move *flotillav1.Move, memorySamples []int64) {
	if len(c.Nodes) > 1 {
		// A group keeps its leader for half a minute after the restarts, so the copy must take longer than that. It skips
		// what the clients have overwritten, which in a small shard more than halves its time.
		c.SetSetting("copy-rate", fmt.Sprint(max(*moveMiB<<10/128, 64), "KiB"))
	}
	m := processes.StartMove(c, movedKey(0))
	// groupsToChange lists the groups that have yet to change their leader.
	var groupsToChange []uint64
	if len(c.Nodes) > 1 {
		groupsToChange = []uint64{m.Target, m.Source}
	}
	changeAtBytes := int64(*moveMiB) << 20 / 8
	for began := time.Now(); move.GetEnded() == ""; pause(t.Context(), 250*time.Millisecond) {
		previous := move
		if move = m.Progress(); move.Phase != previous.GetPhase() {
			t.Logf("after %v: %s", time.Since(began).Round(time.Second), move.Phase)
		}
		if len(groupsToChange) > 0 && move.Phase == "importing" && move.BytesDone >= changeAtBytes {
			group := groupsToChange[0]
			processes.TransferLeader(c, group, (c.Leader(group)+1)%len(c.Nodes))
			t.Logf("after %v and %d MiB: group %d has another leader", time.Since(began).Round(time.Second), move.BytesDone>>20, group)
			groupsToChange, changeAtBytes = groupsToChange[1:], 2*changeAtBytes
			if len(groupsToChange) == 0 {
				c.SetSetting("copy-rate", "default")
			}
		}
		largest := int64(0)
		for _, p := range processesOf(c) {
			largest = max(largest, rssOf(t, p))
		}
		memorySamples = append(memorySamples, largest)
	}
	if len(groupsToChange) > 0 {
		t.Errorf("the copy has ended before the groups %v got other leaders", groupsToChange)
	}
	if strings.Contains(c.MustRun("events"), "move-stalled") {
		t.Error("the cluster reported the move as stalled")
	}
	return move, memorySamples
}
