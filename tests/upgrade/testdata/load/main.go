// Load generates the load for the upgrade tests. It is compiled with the Go client of each release, so it may use only
// the API that all releases have.
//
// Its clients read, write, increment, delete and compare-and-swap keys, some of which are hot, until it gets SIGTERM.
// It then checks that the history is linearizable, which implies that each write took effect exactly once. It prints a
// report as its last line.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// Report is the result that the test reads.
type Report struct {
	Ops    int
	Failed int
	// Unknown counts the requests with an unknown outcome.
	Unknown int
	// Error is the text of the last error.
	Error string
	// Verdict is the result of the linearizability check.
	Verdict string
	// Key is the key whose history is not linearizable, if there is one.
	Key string
	// Longest holds the longest wait for each kind of call.
	Longest map[string]time.Duration
}

func main() {
	servers := flag.String("servers", "", "gRPC addresses")
	clients := flag.Int("clients", 16, "concurrent callers")
	pause := flag.Duration("pause", 20*time.Millisecond, "the pause between two calls of a caller")
	timeout := flag.Duration("timeout", time.Minute, "the timeout of a call, and of the check of a history")
	flag.Parse()
	if err := run(strings.Split(*servers, ","), *clients, *pause, *timeout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(servers []string, clients int, pause, timeout time.Duration) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	stats := &callStats{longest: make(map[string]time.Duration)}
	var recording sync.WaitGroup
	histories := make([]*history.History, 2)
	for i, keys := range []int{4, 400} { // a few hot keys, and many cold ones
		c, err := client.New(client.Options{Servers: servers, Timeout: timeout})
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := c.WaitMap(ctx); err != nil {
			return err
		}
		plan := history.Plan{
			Clients: clients / 2, Keys: keys, Duration: 24 * time.Hour, OpTimeout: timeout, Pause: pause,
			Prefix: fmt.Sprintf("load-%d-%d-", os.Getpid(), keys), Reads: []history.Route{history.Follower}, Seed: uint64(i),
		}
		recording.Go(func() { histories[i] = history.Record(ctx, timed{c, stats}, plan) })
	}
	fmt.Println("ready")
	recording.Wait()
	return json.NewEncoder(os.Stdout).Encode(report(histories, stats, timeout))
}

func report(histories []*history.History, w *callStats, timeout time.Duration) Report {
	r := Report{Verdict: string(history.Linearizable), Longest: w.longest}
	for _, h := range histories {
		r.Ops += len(h.Ops)
		r.Failed += h.Failed
		r.Unknown += h.UnknownCount()
		if h.Error != nil {
			r.Error = h.Error.Error()
		}
		if found := history.Check(h, timeout); found.Verdict != history.Linearizable {
			r.Verdict, r.Key = string(found.Verdict), found.Key
		}
	}
	return r
}

// enoughCalls is the minimum number of calls for a meaningful run.
const enoughCalls = 500

// callStats counts calls, and records their longest durations.
type callStats struct {
	// mu guards the fields below.
	mu      sync.Mutex
	calls   int
	longest map[string]time.Duration
}

// done records a call that has ended.
func (w *callStats) done(began time.Time, what string) {
	took := time.Since(began).Round(time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.longest[what] = max(w.longest[what], took)
	w.calls++
	if w.calls == enoughCalls {
		fmt.Println("enough calls")
	}
}

// timed is a client whose calls are timed.
type timed struct {
	*client.Client
	stats *callStats
}

func (c timed) Get(ctx context.Context, key string, options ...client.ReadOption) (client.Item, error) {
	what := "get"
	if len(options) > 0 {
		what = "follower get"
	}
	defer c.stats.done(time.Now(), what)
	return c.Client.Get(ctx, key, options...)
}

func (c timed) Put(ctx context.Context, key string, value []byte, options ...client.PutOption) (client.PutResult, error) {
	defer c.stats.done(time.Now(), "put")
	return c.Client.Put(ctx, key, value, options...)
}

func (c timed) Delete(ctx context.Context, key string, options ...client.DeleteOption) (client.DeleteResult, error) {
	defer c.stats.done(time.Now(), "delete")
	return c.Client.Delete(ctx, key, options...)
}

func (c timed) Incr(ctx context.Context, key string, by int64) (int64, error) {
	defer c.stats.done(time.Now(), "incr")
	return c.Client.Incr(ctx, key, by)
}

func (c timed) CompareAndSwap(ctx context.Context, key string, old, value []byte, options ...client.PutOption) (client.PutResult, error) {
	defer c.stats.done(time.Now(), "cas")
	return c.Client.CompareAndSwap(ctx, key, old, value, options...)
}
