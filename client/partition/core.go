package partition

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// deniedTTLsMax is for how many TTLs a running worker waits for a right that it has lost.
const deniedTTLsMax = 30

// core runs a Worker from Join to its end, and does not depend on the type of its state. The workers of a set share a table
// in the cluster, which says who owns each partition. A worker proves that it is alive with a lease, a client.Lock with its
// name. A membership is its main loop under one lease. If it loses the lease, core drops all partitions, gets a new one and
// rejoins.
type core struct {
	client    *client.Client
	options   Options
	process   plan.ProcessID
	directory *Directory
	holdings  *holdings
	standing  standing
	// lease is the latest lease, which may have ended.
	lease atomic.Pointer[client.Lock]
	// hasJoined is true once the table has had the worker.
	hasJoined atomic.Bool
	// deniedSince is when the present series of client.ErrDenied began, or zero. Only the worker's goroutine uses it.
	deniedSince time.Time

	departure
	// done is closed when the worker has ended, after err was set.
	done chan struct{}
	err  error
}

func start(ctx context.Context, c *client.Client, options Options, open func(*Partition) (any, error)) (*core, error) {
	if err := options.check(); err != nil {
		return nil, err
	}
	directory, err := follow(ctx, c, store.Set(options.Set))
	if err != nil {
		return nil, err
	}
	w := &core{
		client: c, options: options, process: plan.ProcessID(1 + rand.Uint32N(math.MaxUint32)), directory: directory,
		holdings: newHoldings(c, options, directory, open), standing: standing{name: options.Name, logger: options.Logger},
		done: make(chan struct{}),
	}
	v := w.repairedView(ctx)
	if err = errors.Join(options.checkPartitions(v), v.err); err == nil {
		err = w.takeName(ctx)
	}
	if err != nil {
		directory.Close()
		return nil, err
	}
	go w.run(w.departure.begin(ctx))
	if err := w.awaitEntry(ctx); err != nil {
		w.abort()
		<-w.done
		return nil, err
	}
	return w, nil
}

// takeName gets the first lease. It fails with ErrNameTaken if one holder keeps the name for two TTLs, and so is alive.
func (w *core) takeName(ctx context.Context) error {
	for previous := uint64(0); ; {
		holder, err := w.client.Holder(ctx, w.directory.set.LeaseName(w.options.Name))
		switch {
		case err == nil && holder.Token == previous:
			return fmt.Errorf("%w: %q", ErrNameTaken, w.options.Name)
		case err != nil && !errors.Is(err, client.ErrNotFound):
			return err
		}
		previous = holder.Token
		// The TTL is 0 if there is no holder.
		holderTTL, _ := time.ParseDuration(string(holder.Value))
		waitCtx, cancel := context.WithTimeout(ctx, 2*max(holderTTL, w.options.TTL))
		err = w.takeLease(waitCtx)
		hasTimedOut := waitCtx.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil || !hasTimedOut {
			return err
		}
	}
}

func (w *core) takeLease(ctx context.Context) error {
	ttl := w.options.TTL
	lease, err := w.client.Lock(ctx, w.directory.set.LeaseName(w.options.Name), client.LockTTL(ttl), client.LockValue([]byte(ttl.String())))
	if err == nil {
		w.lease.Store(lease)
	}
	return err
}

// awaitEntry waits until the table has the worker.
func (w *core) awaitEntry(ctx context.Context) error {
	for {
		v := w.directory.view()
		changed := v.changed
		if isFinal(v.err) {
			changed = nil
		}
		if _, isListed := v.Table.Find(w.lease.Load().Token()); isListed {
			w.hasJoined.Store(true)
			return nil
		}
		select {
		case <-changed:
		case <-w.done:
			return w.err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// run is the worker's goroutine.
func (w *core) run(ctx context.Context) {
	defer close(w.done)
	defer w.directory.Close()
	defer w.abort()
	err := w.serve(ctx)
	if err != nil && w.leaving.Err() == nil {
		w.options.Logger.Error("the worker has ended", "error", err)
	}
	w.err = errors.Join(err, w.holdings.closeAll(), w.unsavedError())
	// If this fails, the lease expires.
	w.lease.Load().Unlock(w.leaving)
}

// serve runs one membership after another, until the worker has left or must end.
func (w *core) serve(ctx context.Context) error {
	for isFirst := true; ; isFirst = false {
		m := w.newMembership()
		if !isFirst {
			m.successor.noteLostContact()
		}
		err := m.run(ctx)
		w.holdings.giveUpAll()
		switch {
		case err == nil || w.endsWorker(err):
			return err
		case w.leaving.Err() != nil:
			return fmt.Errorf("the cluster has not confirmed the hand-over, so others may wait for the TTL: %w", client.ErrUnavailable)
		}
		w.standing.noteLostLease()
		w.options.Logger.Warn("the worker has lost its lease and its partitions; joining again", "reason", err)
		// If this fails, the lease expires.
		m.lease.Unlock(w.leaving)
		for failures := 0; err != nil; failures++ {
			if !pause(w.leaving, failures, requestPauseMax) {
				return nil
			}
			if err = w.takeLease(w.leaving); err != nil && w.endsWorker(err) {
				return err
			}
			if err != nil && failures == 0 && w.leaving.Err() == nil {
				w.options.Logger.Warn("cannot get a new lease; trying again", "error", err)
			}
		}
	}
}

func (w *core) newMembership() *membership {
	lease := w.lease.Load()
	stats, _, _ := w.holdings.snapshot()
	w.unsavedBeforeLease.Store(stats.Unsaved)
	return &membership{
		core: w, lease: lease,
		writer:    &writer{client: w.client, options: w.options, lease: lease, decoder: store.Decoder{Set: w.directory.set}},
		successor: &successorWatch{client: w.client, directory: w.directory, ttl: w.options.TTL, news: make(chan struct{}, 1)},
	}
}

// endsWorker notes the outcome of an attempt, and reports whether the worker should give up. A missing right fails Join at
// once, but a running worker waits for deniedTTLsMax TTLs, so that an operator can correct the mistake.
func (w *core) endsWorker(err error) bool {
	switch {
	case err == nil:
		w.deniedSince = time.Time{}
		return false
	case isFinal(err) || errors.Is(err, errOtherCount):
		return true
	case !errors.Is(err, client.ErrDenied):
		return errors.Is(err, client.ErrInvalid) && !w.hasJoined.Load()
	case w.deniedSince.IsZero():
		w.deniedSince = time.Now()
	}
	return !w.hasJoined.Load() || time.Since(w.deniedSince) >= deniedTTLsMax*w.options.TTL
}
