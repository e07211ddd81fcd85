//go:build judges

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
)

const (
	// requestsPerSecond is low enough that three nodes on two cores can still elect leaders and move shards.
	requestsPerSecond = 400

	// requestTimeout replaces etcd's 200 ms. On a busy machine too many writes would miss that,
	// and each write with an unknown outcome widens the search for a linearization.
	requestTimeout = time.Second

	// compactionLagMax limits how many revisions a compaction stays behind the witness, the client that watches
	// all keys. The traffic starts watches up to 100 revisions back, so some of them start at a compacted
	// revision.
	compactionLagMax = 150

	// progressInterval is the time between two progress requests of askProgress.
	progressInterval = 25 * time.Millisecond

	// settleTimeMax bounds the wait for the last write and its events. At the limit, the run fails.
	settleTimeMax = time.Minute
)

// history is everything that the clients of one run have observed.
type history struct {
	reports []report.ClientReport
	// revisions holds the events of revision 2, 3 and so on, as the witness received them.
	revisions [][]*clientv3.Event
}

// record runs traffic, watches and compactions until the channel stopTraffic is closed.
func record(log *zap.Logger, kind traffic.Traffic, endpoints []string, stopTraffic <-chan struct{}) (history, error) {
	traffic.RequestTimeout = requestTimeout
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	go func() {
		<-stopTraffic
		time.AfterFunc(settleTimeMax, func() { cancel(fmt.Errorf("clients still wait %s after the interrupt", settleTimeMax)) })
	}()

	ids, start := identity.NewIDProvider(), time.Now()
	callers, watchers := client.NewSet(ids, start), client.NewSet(ids, start)
	defer callers.Close()
	defer watchers.Close()
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, log, endpoints, callers); err != nil {
		return history{}, err
	}

	var w witness
	lastRevision := make(chan int64, 1)
	g, groupCtx := errgroup.WithContext(ctx)
	g.Go(func() error { return w.follow(groupCtx, endpoints) })
	g.Go(func() error {
		return client.CollectClusterWatchEvents(groupCtx, client.CollectClusterWatchEventsParam{
			Lg: log, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	})
	g.Go(func() error {
		defer close(lastRevision)
		if err := send(groupCtx, log, kind, endpoints, callers, &w, stopTraffic); err != nil {
			return err
		}
		revision, err := writeLast(groupCtx, endpoints, callers)
		lastRevision <- revision
		return err
	})

	// etcd's watchers do not return if their context is cancelled, so a failure must not wait for them.
	done := make(chan error, 1)
	go func() { done <- g.Wait() }()
	<-groupCtx.Done()
	if err := context.Cause(groupCtx); !errors.Is(err, context.Canceled) {
		return history{}, fmt.Errorf("at revision %d: %w", w.revision.Load(), err)
	}
	if err := <-done; err != nil {
		return history{}, err
	}
	return history{reports: slices.Concat(callers.Reports(), watchers.Reports()), revisions: w.revisions}, nil
}

// send runs etcd's traffic, together with our own clients for compactions and progress requests, until stopTraffic is
// closed.
func send(ctx context.Context, log *zap.Logger, kind traffic.Traffic, endpoints []string, set *client.ClientSet, w *witness, stopTraffic <-chan struct{}) error {
	var clients sync.WaitGroup
	profile := traffic.KeyValueMedium
	limiter := rate.NewLimiter(requestsPerSecond, requestsPerSecond/10)
	keys, objects := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	err := traffic.SimulateKeyValueTraffic(ctx, &clients, &profile, endpoints, set, kind, traffic.RunTrafficLoopParam{
		QPSLimiter:                         limiter,
		IDs:                                set.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		KeyStore:                           keys,
		Storage:                            objects,
		Finish:                             stopTraffic,
	})
	if err != nil {
		return err
	}
	err = traffic.SimulateWatchTraffic(ctx, &clients, &traffic.WatchDefault, endpoints, set, kind, traffic.RunWatchLoopParam{
		Config: traffic.WatchDefault, QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: stopTraffic, Logger: log,
	})
	if err != nil {
		return err
	}
	compactor, err := set.NewClient(endpoints)
	if err != nil {
		return err
	}
	clients.Go(func() { compact(ctx, compactor, w, stopTraffic) })
	for _, endpoint := range endpoints {
		c, err := set.NewClient([]string{endpoint})
		if err != nil {
			return err
		}
		clients.Go(func() { askProgress(ctx, c, w, stopTraffic) })
	}
	clients.Wait()
	return nil
}

// askProgress starts watches in the past and requests progress while events are flowing, as Kubernetes does for
// consistent lists. etcd's traffic requests progress only after 100 ms without events, when a notification cannot
// overtake any event.
func askProgress(ctx context.Context, c *client.RecordingClient, w *witness, stopTraffic <-chan struct{}) {
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-stopTraffic:
			return
		case <-tick.C:
		}
		watchCtx, cancel := context.WithTimeout(ctx, traffic.WatchTimeout)
		responses := c.Watch(watchCtx, "", max(2, w.revision.Load()-rand.Int64N(compactionLagMax/2)),
			true /* withPrefix */, true /* withProgressNotify */, true /* withPrevKV */)
		for open := true; open; {
			select {
			case _, open = <-responses:
			case <-tick.C:
				_ = c.RequestProgress(watchCtx) // fails only if the watch is ending anyway
			}
		}
		cancel()
	}
}

// compact replaces etcd's compaction traffic, which could remove revisions that the witness still needs.
func compact(ctx context.Context, c *client.RecordingClient, w *witness, stopTraffic <-chan struct{}) {
	tick := time.NewTicker(traffic.CompactionDefault.Period)
	defer tick.Stop()
	for compactedRevision := int64(1); ; {
		select {
		case <-stopTraffic:
			return
		case <-tick.C:
		}
		revision := w.revision.Load() - rand.Int64N(compactionLagMax)
		// The validators assume that a failed compaction had no effect, unless it was repeated or is among the
		// persisted requests. So retry each compaction until it gets a response.
		for ; revision > compactedRevision && ctx.Err() == nil; <-tick.C {
			if _, err := c.Compact(ctx, revision); err == nil || errors.Is(err, rpctypes.ErrCompacted) {
				compactedRevision = revision
			}
		}
	}
}

// lastKey is written once, after all traffic. Watchers stop at its event.
const lastKey = "last"

// writeLast ends the history with a successful write, as the validators require, and returns its revision.
func writeLast(ctx context.Context, endpoints []string, set *client.ClientSet) (int64, error) {
	c, err := set.NewClient(endpoints)
	if err != nil {
		return 0, err
	}
	response, err := c.Put(ctx, lastKey, "true")
	if err != nil {
		return 0, fmt.Errorf("last write: %w", err)
	}
	return response.Header.Revision, nil
}

// witness watches all keys from the first revision on.
type witness struct {
	// revision is the last revision in revisions.
	revision  atomic.Int64
	revisions [][]*clientv3.Event
}

// follow collects events until it sees lastKey. It fails if a revision is missing, repeated or split.
func (w *witness) follow(ctx context.Context, endpoints []string) error {
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer c.Close()
	w.revision.Store(1)
	// The client resumes the watch at another node if its node is killed.
	for response := range c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(2)) {
		if err := response.Err(); err != nil {
			return fmt.Errorf("the watch of all keys ended: %w", err)
		}
		for events := response.Events; len(events) > 0; {
			revision, n := events[0].Kv.ModRevision, 1
			for n < len(events) && events[n].Kv.ModRevision == revision {
				n++
			}
			if want := w.revision.Load() + 1; revision != want {
				return fmt.Errorf("the watch of all keys got revision %d, want %d", revision, want)
			}
			w.revisions = append(w.revisions, events[:n])
			w.revision.Store(revision)
			if string(events[0].Kv.Key) == lastKey {
				return nil
			}
			events = events[n:]
		}
	}
	return errors.New("the watch of all keys was closed")
}
