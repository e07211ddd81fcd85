//go:build process

package upgrade

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// report is the Report of testdata/load.
type report struct {
	Ops, Failed, Unknown int
	Error, Verdict, Key  string
	Late, Sync           time.Duration
	Waits                []wait
}

type wait struct {
	Began      time.Time
	Took, Late time.Duration
	What       string
}

func (w wait) String() string {
	return fmt.Sprintf("%s %v %s (the machine was late by %v)", w.Began.Format("15:04:05.000"), w.Took.Round(time.Millisecond), w.What, w.Late.Round(time.Millisecond))
}

// loadProgram builds testdata/load with the client of a release.
func loadProgram(t testing.TB, r releases.Release) string {
	t.Helper()
	return r.Program(t, filepath.Join(releases.Root(t), "tests/upgrade/testdata/load"), "internal/ops/history", "internal/base/tick")
}

// presentLoadProgram builds testdata/load with the present client.
func presentLoadProgram(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "load-present")
	if out, err := exec.Command("go", "build", "-o", path, "./testdata/load").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// load is a running load program.
type load struct {
	t     testing.TB
	name  string
	cmd   *exec.Cmd
	stdin io.Closer
	out   *bytes.Buffer
	errs  bytes.Buffer
	done  chan struct{} // closed when its output has ended
}

// startLoad starts a load program, and returns when its clients work.
func startLoad(t testing.TB, program, servers string, args ...string) *load {
	t.Helper()
	l := &load{t: t, name: filepath.Base(program), cmd: exec.Command(program, append([]string{"-servers", servers}, args...)...), out: new(bytes.Buffer), done: make(chan struct{})}
	l.cmd.Stderr = &l.errs
	stdin, err := l.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	l.stdin = stdin
	stdout, err := l.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := l.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.cmd.Process.Kill() }) // it may have ended
	ready := make([]byte, len("ready\n"))
	if _, err := io.ReadFull(stdout, ready); err != nil {
		l.cmd.Wait()
		t.Fatalf("%s: %v: %s", l.name, err, &l.errs)
	}
	go func() {
		defer close(l.done)
		io.Copy(l.out, stdout) // a broken report is found when it is read
	}()
	return l
}

// stop ends the load and returns its report.
func (l *load) stop() (r report) {
	l.t.Helper()
	l.stdin.Close()
	select {
	case <-l.done:
	case <-time.After(2 * time.Minute):
		l.t.Fatalf("%s still runs", l.name)
	}
	if err := l.cmd.Wait(); err != nil {
		l.t.Fatalf("%s: %v: %s", l.name, err, &l.errs)
	}
	if err := json.Unmarshal(l.out.Bytes(), &r); err != nil {
		l.t.Fatalf("%s: %v: %s", l.name, err, l.out)
	}
	return r
}

// own is the part of a wait that the cluster caused, not a machine that let processes wait.
func (w wait) own() time.Duration { return max(w.Took-w.Late, 0) }

// excused reports whether a wait was that of a follower read while a node started. A node of 0.1.0
// accepts connections before it serves, and the clients of 0.1.0 wait for it.
func (c *cluster) excused(w wait) bool {
	return strings.HasPrefix(w.What, "follower") && slices.ContainsFunc(c.starts, func(s span) bool {
		return w.Began.Before(s.to) && w.Began.Add(w.Took).After(s.from)
	})
}

// longest returns the longest wait that counts, and the longest one that is excused.
func (c *cluster) longest(r report) (longest, excused wait) {
	for _, w := range r.Waits {
		of := &longest
		if c.excused(w) {
			of = &excused
		}
		if w.own() > of.own() {
			*of = w
		}
	}
	return longest, excused
}

// timeline shows the longest waits between what happened to the nodes meanwhile.
func (c *cluster) timeline(waits []wait) string {
	events := slices.Clone(c.events)
	for _, w := range waits {
		events = append(events, event{w.Began, fmt.Sprintf("    %v %s (the machine was late by %v)",
			w.Took.Round(time.Millisecond), w.What, w.Late.Round(time.Millisecond))})
	}
	slices.SortFunc(events, func(a, b event) int { return a.at.Compare(b.at) })
	var text strings.Builder
	for _, e := range events {
		fmt.Fprintf(&text, "\n%s %s", e.at.Format("15:04:05.000"), e.what)
	}
	return text.String()
}

// judgeAnswers requires that nothing failed, and that the history is linearizable.
func (c *cluster) judgeAnswers(name string, r report) {
	c.t.Helper()
	if r.Failed > 0 || r.Unknown > 0 || r.Verdict != "linearizable" {
		c.t.Errorf("%s: of %d requests %d failed, %d have an unknown outcome (last error: %s); history of %q: %s",
			name, r.Ops+r.Failed, r.Failed, r.Unknown, r.Error, r.Key, r.Verdict)
	}
	if r.Ops < 500 {
		c.t.Errorf("%s made only %d requests: the test tests nothing", name, r.Ops)
	}
}

// calmMax is how long a process or a disk may be kept waiting on a calm machine.
const calmMax = 50 * time.Millisecond

// judgeWaits requires that no call waited for longer than waitMax. On a busy machine that says little
// about the cluster, so a single run only reports it, and so do Redis clients.
func (c *cluster) judgeWaits(name string, r report, ofRedis time.Duration) {
	c.t.Helper()
	longest, _ := c.longest(r)
	calm := max(r.Late, r.Sync) <= calmMax
	switch {
	case longest.own() <= waitMax && (ofRedis <= waitMax || !calm):
	case *rolls == 1 && !calm:
		c.t.Logf("SKIPPED the limit of %v for waits: this machine is busy, it kept a process waiting for %v and a write to the disk for %v",
			waitMax, r.Late.Round(time.Millisecond), r.Sync.Round(time.Millisecond))
	default:
		c.t.Errorf("%s: a client waited too long, want at most %v: %v; a Redis client %v%s", name, waitMax, longest, ofRedis, c.timeline(r.Waits))
	}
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
	using   sync.Mutex // held during a command, and while the node restarts
	acked   int64
	errs    []error
	longest time.Duration
}

func startRedisLoad(c *cluster) *redisLoad {
	ctx, stop := context.WithCancel(context.Background())
	l := &redisLoad{stop: stop}
	for _, m := range c.nodes {
		d := &redisDoor{client: redis.NewClient(&redis.Options{Addr: m.resp(), MaxRetries: -1, ReadTimeout: 15 * time.Second})}
		c.t.Cleanup(func() { d.client.Close() })
		l.doors = append(l.doors, d)
		l.running.Go(func() {
			for tick := time.NewTicker(10 * time.Millisecond); ctx.Err() == nil; <-tick.C {
				d.incr("redis-" + m.name)
			}
		})
	}
	c.t.Cleanup(stop)
	return l
}

func (d *redisDoor) incr(key string) {
	d.using.Lock()
	defer d.using.Unlock()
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
func (l *redisLoad) judge(t testing.TB) (longest time.Duration) {
	t.Helper()
	l.stop()
	l.running.Wait()
	for _, d := range l.doors {
		if len(d.errs) > 0 {
			t.Errorf("Redis client of %s: %d commands failed, the first: %v", d.client.Options().Addr, len(d.errs), d.errs[0])
		}
		if d.acked < 100 {
			t.Errorf("Redis client of %s made only %d increments: the test tests nothing", d.client.Options().Addr, d.acked)
		}
		longest = max(longest, d.longest)
	}
	return longest
}

// moves has shards move between groups all the time.
type moves struct {
	running sync.WaitGroup
	stop    context.CancelFunc
}

func startMoves(c *cluster, shards int, groups []uint64) *moves {
	ctx, stop := context.WithCancel(context.Background())
	m := &moves{stop: stop}
	var servers []flotillav1.ClusterClient
	for _, node := range c.nodes {
		servers = append(servers, flotillav1.NewClusterClient(connect(c.t, node.grpc())))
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
	c.t.Cleanup(stop)
	return m
}

// end stops ordering moves, and requires that all that were ordered have ended well.
func (m *moves) end(c *cluster, b build) (verified int) {
	c.t.Helper()
	m.stop()
	m.running.Wait()
	b.must(c.t, "move", "wait", "--timeout", "60s", "--server", c.servers())
	for _, move := range c.moves(b) {
		if move.Verified {
			verified++
		} else {
			c.t.Errorf("move %d has ended as %s", move.ID, move.Phase)
		}
	}
	if verified < 5 {
		c.t.Errorf("only %d shards have moved: the test tests little", verified)
	}
	return verified
}
