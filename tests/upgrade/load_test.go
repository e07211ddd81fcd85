//go:build process

package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// report mirrors the Report type of testdata/load.
type report struct {
	Ops, Failed, Unknown int
	Error, Verdict, Key  string
	Longest              map[string]time.Duration
}

// loadProgram builds testdata/load with the client of a release.
func loadProgram(t testing.TB, r releases.Release) string {
	t.Helper()
	return r.BuildProgram(t, filepath.Join(releases.Root(t), "tests/upgrade/testdata/load"), "internal/ops/history", "internal/base/tick")
}

// startLoad starts a load program, and waits until its clients are running.
func (c *mixedCluster) startLoad(program string) *processes.Process {
	c.t.Helper()
	load := processes.Launch(c.t, program, filepath.Base(program), "-servers", strings.Join(c.Servers(), ","), "-timeout", wait.Deadline.String())
	load.WaitLine("ready", wait.Deadline)
	return load
}

// checkLoad stops a load program. It checks that no request failed, and that the history is linearizable.
func (c *mixedCluster) checkLoad(load *processes.Process) {
	c.t.Helper()
	load.WaitLine("enough calls", wait.Deadline)
	load.Terminate(2 * wait.Deadline) // the program checks two histories before it exits
	var r report
	if err := json.Unmarshal([]byte(load.Tail(1)), &r); err != nil {
		c.t.Fatalf("%s: %v", load.Name, err)
	}
	if r.Failed > 0 || r.Unknown > 0 || r.Verdict != "linearizable" {
		c.t.Errorf("%s: of %d requests %d failed, %d have an unknown outcome (last error: %s); history of %q: %s",
			load.Name, r.Ops+r.Failed, r.Failed, r.Unknown, r.Error, r.Key, r.Verdict)
	}
	c.t.Logf("%s: %d requests; longest waits: %v", load.Name, r.Ops, r.Longest)
}

// redisLoad has one client at each node's Redis port, which increments a counter. A client pauses while its node
// restarts, because a real client would have to connect to another node.
type redisLoad struct {
	counters []*redisCounter
	connect  func(i int) *redis.Client
	running  sync.WaitGroup
	stop     context.CancelFunc
}

type redisCounter struct {
	client       *redis.Client
	commandsSent atomic.Int64
	// mu is held during a command, and while the node restarts.
	mu          sync.Mutex
	lastAcked   int64
	errs        []error
	longestWait time.Duration
}

func (c *mixedCluster) startRedisLoad() *redisLoad { return c.startRedisLoadWith(c.Redis) }

// startRedisLoadWith is like startRedisLoad. The function connect returns the client of a node.
func (c *mixedCluster) startRedisLoadWith(connect func(i int) *redis.Client) *redisLoad {
	ctx, stop := context.WithCancel(c.t.Context())
	l := &redisLoad{connect: connect, stop: stop}
	for i, n := range c.Nodes {
		counter := &redisCounter{client: connect(i)}
		l.counters = append(l.counters, counter)
		l.running.Go(func() {
			for tick := time.NewTicker(10 * time.Millisecond); ctx.Err() == nil; <-tick.C {
				counter.incr("redis-" + n.Name)
			}
		})
	}
	return l
}

func (d *redisCounter) incr(key string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.commandsSent.Add(1)
	began := time.Now()
	n, err := d.client.Incr(context.Background(), key).Result()
	d.longestWait = max(d.longestWait, time.Since(began))
	if err == nil && n != d.lastAcked+1 {
		err = fmt.Errorf("INCR %s answered %d after %d", key, n, d.lastAcked)
	}
	if err != nil {
		d.errs = append(d.errs, fmt.Errorf("%s: %w", began.Format("15:04:05.000"), err))
	}
	d.lastAcked = n
}

// check stops the load, and checks that no command failed.
func (l *redisLoad) check(t testing.TB) {
	t.Helper()
	wait.For(t, "100 increments of each Redis client", func() bool {
		return !slices.ContainsFunc(l.counters, func(counter *redisCounter) bool { return counter.commandsSent.Load() < 100 })
	})
	l.stop()
	l.running.Wait()
	for i, counter := range l.counters {
		if len(counter.errs) > 0 {
			t.Errorf("Redis client of n%d: %d commands failed, the first: %v", i+1, len(counter.errs), counter.errs[0])
		}
		t.Logf("Redis client of n%d: %d increments; longest wait %v", i+1, counter.lastAcked, counter.longestWait.Round(time.Millisecond))
	}
}

// shardMover continuously moves shards between groups.
type shardMover struct {
	running sync.WaitGroup
	stop    context.CancelFunc
}

// startMoves keeps moving random shards to random groups. The parameter groups lists the IDs of the data groups.
func (c *mixedCluster) startMoves(shards int, groups []uint64) *shardMover {
	ctx, stop := context.WithCancel(c.t.Context())
	m := &shardMover{stop: stop}
	var servers []flotillav1.ClusterClient
	for _, addr := range c.Servers() {
		servers = append(servers, flotillav1.NewClusterClient(c.ConnWithTLS(addr, nil)))
	}
	m.running.Go(func() {
		for tick := time.NewTicker(200 * time.Millisecond); ctx.Err() == nil; <-tick.C {
			request := &flotillav1.MoveShardRequest{Shard: uint64(rand.IntN(shards)), ToGroup: groups[rand.IntN(len(groups))]}
			callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
			// Ignore refusals, which occur if the shard is already moving or a node is down.
			_, _ = servers[rand.IntN(len(servers))].MoveShard(callCtx, request)
			cancel()
		}
	})
	return m
}

// end stops starting moves, and checks that all moves have succeeded.
func (m *shardMover) end(c *mixedCluster) {
	c.t.Helper()
	wait.For(c.t, "five moves", func() bool { return len(c.moves()) >= 5 })
	m.stop()
	m.running.Wait()
	c.Settle()
	allMoves := c.moves()
	for _, move := range allMoves {
		if move.Ended == "" { // this move was started just before the stop
			move = c.WaitMove(move.Id)
		}
		if !move.Verified {
			c.t.Errorf("move %d has ended as %s", move.Id, move.Phase)
		}
	}
	c.t.Logf("%d moves", len(allMoves))
}

// moves returns the moves that the first node lists.
func (c *mixedCluster) moves() (moves []*flotillav1.Move) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		list, err := c.ClusterClient(0).ListMoves(c.t.Context(), new(flotillav1.ListMovesRequest))
		moves = list.GetMoves()
		return err
	})
	return moves
}
