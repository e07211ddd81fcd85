// Load is the load of the tests of upgrades. It uses the Go client of the build that it is compiled
// with, so it may use only what every release has.
//
// Its clients read, write, increment, delete and compare-and-swap keys, some of them very often,
// until standard input ends. Then it checks that the history is linearizable, which includes that
// each write counted once, and writes a report to standard output.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/history"
)

// Report is what the test reads.
type Report struct {
	Ops     int
	Failed  int           // requests that failed
	Unknown int           // requests with an unknown outcome
	Error   string        // the last error
	Verdict string        // of the history
	Key     string        // for which no order explains the answers
	Late    time.Duration // the longest time for which a goroutine of this process did not run
	Sync    time.Duration // the longest sync of a small file
	Waits   []Wait        // the longest, the longest first
}

// Wait is one call.
type Wait struct {
	Began time.Time
	Took  time.Duration
	What  string
	Late  time.Duration // how late this process and its disk were meanwhile: noise of the machine
}

func main() {
	servers := flag.String("servers", "", "gRPC addresses")
	clients := flag.Int("clients", 16, "concurrent callers")
	pause := flag.Duration("pause", 20*time.Millisecond, "of a caller between two calls")
	flag.Parse()
	if err := run(strings.Split(*servers, ","), *clients, *pause); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(servers []string, clients int, pause time.Duration) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	watch := &watch{}
	go watch.run(ctx)
	go watch.sync(ctx)
	var recording sync.WaitGroup
	histories := make([]*history.History, 2)
	for i, keys := range []int{4, 400} { // hot keys, and others
		c, err := client.New(client.Options{Servers: servers})
		if err != nil {
			return err
		}
		defer c.Close()
		if _, err := c.WaitMap(ctx); err != nil {
			return err
		}
		plan := history.Plan{
			Clients: clients / 2, Keys: keys, Duration: 24 * time.Hour, OpTimeout: 20 * time.Second, Pause: pause,
			Prefix: fmt.Sprintf("load-%d-%d-", os.Getpid(), keys), Reads: []client.ReadOption{client.Follower()}, Seed: uint64(i),
		}
		recording.Go(func() { histories[i] = history.Record(ctx, timed{c, watch}, plan) })
	}
	fmt.Println("ready")
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	stop()
	recording.Wait()
	return json.NewEncoder(os.Stdout).Encode(report(histories, watch))
}

func report(histories []*history.History, w *watch) Report {
	r := Report{Verdict: string(history.Linearizable), Waits: w.longest(), Late: w.late, Sync: w.synced}
	for _, h := range histories {
		r.Ops += len(h.Ops)
		r.Failed += h.Failed
		r.Unknown += h.Unknown()
		if h.Error != nil {
			r.Error = h.Error.Error()
		}
		if found := history.Check(h, time.Minute); found.Verdict != history.Linearizable {
			r.Verdict, r.Key = string(found.Verdict), found.Key
		}
	}
	return r
}

// watch collects how long calls took.
type watch struct {
	mu    sync.Mutex // guards the fields below
	waits []Wait
	late  time.Duration
	lates []lateness

	synced time.Duration
}

type lateness struct {
	at time.Time
	by time.Duration
}

const (
	remarkable = 30 * time.Millisecond // shorter waits are not kept
	waitsMax   = 100                   // in the report
	nap        = 2 * time.Millisecond
	syncEvery  = 50 * time.Millisecond
	syncUsual  = 10 * time.Millisecond // slower ones are noise of the disk
)

// run measures how late the machine lets this process run.
func (w *watch) run(ctx context.Context) {
	for ctx.Err() == nil {
		began := time.Now()
		time.Sleep(nap)
		if by := time.Since(began) - nap; by > nap {
			w.mu.Lock()
			w.late = max(w.late, by)
			w.lates = append(w.lates, lateness{began, by})
			w.mu.Unlock()
		}
	}
}

// sync measures how long the disk takes for a small write. Every write of a client waits for several.
func (w *watch) sync(ctx context.Context) {
	file, err := os.CreateTemp("", "sync-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return
	}
	defer file.Close()
	os.Remove(file.Name()) // it lives until it is closed
	for ctx.Err() == nil {
		began := time.Now()
		if _, err := file.WriteAt([]byte{1}, 0); err != nil || file.Sync() != nil {
			return // the disk's trouble shows elsewhere
		}
		took := time.Since(began)
		w.mu.Lock()
		w.synced = max(w.synced, took)
		if took > syncUsual {
			w.lates = append(w.lates, lateness{began, took - syncUsual})
		}
		w.mu.Unlock()
		time.Sleep(syncEvery)
	}
}

// done notes a call that has ended.
func (w *watch) done(began time.Time, what, key string) {
	took := time.Since(began)
	if took < remarkable {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waits = append(w.waits, Wait{Began: began, Took: took, What: what + " " + key})
}

func (w *watch) longest() []Wait {
	w.mu.Lock()
	defer w.mu.Unlock()
	slices.SortFunc(w.waits, func(a, b Wait) int { return cmp.Compare(b.Took, a.Took) })
	longest := w.waits[:min(len(w.waits), waitsMax)]
	for i, wait := range longest {
		for _, late := range w.lates {
			if late.at.Before(wait.Began.Add(wait.Took)) && late.at.Add(late.by).After(wait.Began) {
				longest[i].Late += late.by
			}
		}
	}
	return longest
}

// timed is a client whose calls are timed.
type timed struct {
	*client.Client
	watch *watch
}

func (c timed) Get(ctx context.Context, key string, options ...client.ReadOption) (client.Item, error) {
	what := "get"
	if len(options) > 0 {
		what = "follower get"
	}
	defer c.watch.done(time.Now(), what, key)
	return c.Client.Get(ctx, key, options...)
}

func (c timed) Put(ctx context.Context, key string, value []byte, options ...client.PutOption) (client.PutResult, error) {
	defer c.watch.done(time.Now(), "put", key)
	return c.Client.Put(ctx, key, value, options...)
}

func (c timed) Delete(ctx context.Context, key string, options ...client.DeleteOption) (client.DeleteResult, error) {
	defer c.watch.done(time.Now(), "delete", key)
	return c.Client.Delete(ctx, key, options...)
}

func (c timed) Incr(ctx context.Context, key string, by int64) (int64, error) {
	defer c.watch.done(time.Now(), "incr", key)
	return c.Client.Incr(ctx, key, by)
}

func (c timed) CompareAndSwap(ctx context.Context, key string, old, value []byte, options ...client.PutOption) (client.PutResult, error) {
	defer c.watch.done(time.Now(), "cas", key)
	return c.Client.CompareAndSwap(ctx, key, old, value, options...)
}
