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

// report is the Report of testdata/load.
type report struct {
	Ops, Failed, Unknown int
	Error, Verdict, Key  string
	Longest              map[string]time.Duration
}

// loadProgram builds testdata/load with the client of a release.
func loadProgram(t testing.TB, r releases.Release) string {
	t.Helper()
	return r.Program(t, filepath.Join(releases.Root(t), "tests/upgrade/testdata/load"), "internal/ops/history", "internal/base/tick")
}

// startLoad starts a load program, and returns when its clients work.
func (c *mixedCluster) startLoad(program string) *processes.Process {
	c.t.Helper()
	load := processes.Launch(c.t, program, filepath.Base(program), "-servers", strings.Join(c.Servers(), ","), "-timeout", wait.Deadline.String())
	load.WaitLine("ready", wait.Deadline)
	return load
}

// judgeLoad ends a load program. It requires that nothing failed, and that the history is linearizable.
func (c *mixedCluster) judgeLoad(load *processes.Process) {
	c.t.Helper()
	load.WaitLine("enough calls", wait.Deadline)
	load.Terminate(2 * wait.Deadline) // it checks two histories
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

// redisLoad has a client at each node's Redis port that increments counters. It pauses while its node
// restarts, because such clients have to connect to another node.
type redisLoad struct {
	doors   []*redisDoor
	running sync.WaitGroup
	stop    context.CancelFunc
}

type redisDoor struct {
	client  *redis.Client
	sent    atomic.Int64
	using   sync.Mutex // held during a command, and while the node restarts
	acked   int64
	errs    []error
	longest time.Duration
}

func (c *mixedCluster) startRedisLoad() *redisLoad {
	ctx, stop := context.WithCancel(c.t.Context())
	l := &redisLoad{stop: stop}
	for i, n := range c.Nodes {
		d := &redisDoor{client: c.Redis(i)}
		l.doors = append(l.doors, d)
		l.running.Go(func() {
			for tick := time.NewTicker(10 * time.Millisecond); ctx.Err() == nil; <-tick.C {
				d.incr("redis-" + n.Name)
			}
		})
	}
	return l
}

func (d *redisDoor) incr(key string) {
	d.using.Lock()
	defer d.using.Unlock()
	d.sent.Add(1)
	began := time.Now()
	n, err := d.client.Incr(context.Background(), key).Result()
	d.longest = max(d.longest, time.Since(began))
	if err == nil && n != d.acked+1 {
		err = fmt.Errorf("INCR %s answered %d after %d", key, n, d.acked)
	}
	if err != nil {
		d.errs = append(d.errs, fmt.Errorf("%s: %w", began.Format("15:04:05.000"), err))
	}
	d.acked = n
}

// judge stops the load and requires that nothing failed.
func (l *redisLoad) judge(t testing.TB) {
	t.Helper()
	wait.For(t, "100 increments of each Redis client", func() bool {
		return !slices.ContainsFunc(l.doors, func(d *redisDoor) bool { return d.sent.Load() < 100 })
	})
	l.stop()
	l.running.Wait()
	for i, d := range l.doors {
		if len(d.errs) > 0 {
			t.Errorf("Redis client of n%d: %d commands failed, the first: %v", i+1, len(d.errs), d.errs[0])
		}
		t.Logf("Redis client of n%d: %d increments; longest wait %v", i+1, d.acked, d.longest.Round(time.Millisecond))
	}
}

// moves has shards move between groups all the time.
type moves struct {
	running sync.WaitGroup
	stop    context.CancelFunc
}

func (c *mixedCluster) startMoves(shards int, groups []uint64) *moves {
	ctx, stop := context.WithCancel(c.t.Context())
	m := &moves{stop: stop}
	var servers []flotillav1.ClusterClient
	for _, addr := range c.Servers() {
		servers = append(servers, flotillav1.NewClusterClient(c.ConnAs(addr, nil)))
	}
	m.running.Go(func() {
		for tick := time.NewTicker(200 * time.Millisecond); ctx.Err() == nil; <-tick.C {
			order := &flotillav1.MoveShardRequest{Shard: uint64(rand.IntN(shards)), ToGroup: groups[rand.IntN(len(groups))]}
			call, cancel := context.WithTimeout(ctx, 2*time.Second)
			// Some are refused, because the shard moves already or a node is down. Others follow.
			_, _ = servers[rand.IntN(len(servers))].MoveShard(call, order)
			cancel()
		}
	})
	return m
}

// end stops ordering moves, and requires that all that were ordered have ended well.
func (m *moves) end(c *mixedCluster) {
	c.t.Helper()
	wait.For(c.t, "five moves", func() bool { return len(c.moves()) >= 5 })
	m.stop()
	m.running.Wait()
	c.Settle()
	all := c.moves()
	for _, move := range all {
		if move.Ended == "" { // its order was under way
			move = c.WaitMove(move.Id)
		}
		if !move.Verified {
			c.t.Errorf("move %d has ended as %s", move.Id, move.Phase)
		}
	}
	c.t.Logf("%d moves", len(all))
}

// moves returns the moves that the first node lists.
func (c *mixedCluster) moves() (all []*flotillav1.Move) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		list, err := c.Operator(0).ListMoves(c.t.Context(), new(flotillav1.ListMovesRequest))
		all = list.GetMoves()
		return err
	})
	return all
}
