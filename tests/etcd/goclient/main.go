//go:build judges

// Goclient runs large workloads with etcd's Go client, and fails if anything is lost. It needs an empty etcd.
//
//	goclient leases HOST:PORT...   keeps 25,000 leases of 10 s for half a minute
//	goclient fill HOST:PORT...     makes 50,000 puts
//	goclient resume HOST:PORT...   has 200 clients watch these puts from the first one on, each for its own key
//	goclient locks HOST:PORT...    has 20 sessions compete for locks and an election for 15 s, and checks that all are free
//	goclient write HOST:PORT...    takes its endpoints from the list of members, and writes until SIGINT
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
)

const (
	callers  = 128
	leases   = 25_000
	leaseTTL = 10 // seconds
	puts     = 50_000
	watchers = 200
)

func main() {
	tasks := map[string]func(context.Context, *clientv3.Client) error{
		"leases": keepLeases, "fill": fill, "resume": resume, "locks": useLocks, "write": write,
	}
	if len(os.Args) < 3 || tasks[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: goclient leases|fill|resume|locks|write HOST:PORT...")
		os.Exit(2)
	}
	c, err := connect(os.Args[2:])
	if err == nil {
		err = tasks[os.Args[1]](context.Background(), c)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "goclient:", err)
		os.Exit(1)
	}
}

func connect(endpoints []string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

// forEach runs the function call for each number below n, with at most concurrency calls in parallel. It returns the first
// error.
func forEach(n, concurrency int, call func(i int) error) error {
	calls, groupCtx := errgroup.WithContext(context.Background())
	calls.SetLimit(concurrency)
	for i := 0; i < n && groupCtx.Err() == nil; i++ {
		calls.Go(func() error { return call(i) })
	}
	return calls.Wait()
}

func keepLeases(ctx context.Context, c *clientv3.Client) error {
	var renewals, lost atomic.Int64
	err := forEach(leases, callers, func(int) error {
		lease, err := c.Grant(ctx, leaseTTL)
		if err != nil {
			return err
		}
		responses, err := c.KeepAlive(ctx, lease.ID)
		if err != nil {
			return err
		}
		go func() {
			for range responses {
				renewals.Add(1)
			}
			lost.Add(1)
		}()
		return nil
	})
	if err != nil {
		return err
	}
	time.Sleep(3 * leaseTTL * time.Second)
	remaining, err := c.Leases(ctx)
	if err != nil {
		return err
	}
	if len(remaining.Leases) != leases || lost.Load() > 0 {
		return fmt.Errorf("%d of %d leases are left, and the client has given up %d", len(remaining.Leases), leases, lost.Load())
	}
	fmt.Printf("%d leases were kept, with %d renewals\n", leases, renewals.Load())
	return nil
}

func keyOf(i int) string { return fmt.Sprint("key", i%watchers) }

func fill(ctx context.Context, c *clientv3.Client) error {
	return forEach(puts, callers, func(i int) error {
		_, err := c.Put(ctx, keyOf(i), fmt.Sprintf("%0100d", i))
		return err
	})
}

func resume(ctx context.Context, seedClient *clientv3.Client) error {
	return forEach(watchers, watchers, func(i int) error {
		c, err := connect(seedClient.Endpoints())
		if err != nil {
			return err
		}
		defer c.Close()
		version, headerRevision := int64(0), int64(0)
		for r := range c.Watch(ctx, keyOf(i), clientv3.WithRev(2)) {
			for _, e := range r.Events {
				version++
				if e.Kv.Version != version || e.Kv.ModRevision <= headerRevision {
					return fmt.Errorf("after a header with revision %d, the watch delivered %v, want version %d", headerRevision, e.Kv, version)
				}
			}
			headerRevision = r.Header.Revision
			if r.Err() != nil || version == puts/watchers {
				return r.Err()
			}
		}
		return fmt.Errorf("the watch of %s has ended", keyOf(i))
	})
}

func write(ctx context.Context, c *clientv3.Client) error {
	interrupted, stop := signal.NotifyContext(ctx, os.Interrupt)
	defer stop()
	if err := c.Sync(ctx); err != nil {
		return err
	}
	var written atomic.Int64
	err := forEach(16, 16 /* concurrency */, func(i int) error {
		for ; interrupted.Err() == nil; written.Add(1) {
			if _, err := c.Put(ctx, keyOf(i), ""); err != nil {
				stop()
				return err
			}
		}
		return nil
	})
	fmt.Printf("%d writes at %s\n", written.Load(), c.Endpoints())
	return err
}
