package partition

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/client"
)

// membership is a worker's time in its set under one lease. One goroutine calls its methods.
type membership struct {
	client    *client.Client
	options   Options
	directory *Directory
	holdings  *holdings
	lease     *client.Lock
	// leaving ends when the worker should hand over its partitions.
	leaving context.Context

	// watchedLease is that of the worker's successor in the table, or 0.
	watchedLease uint64
	stopWatch    context.CancelFunc
	watches      sync.WaitGroup
	// deaths carries the leases whose end a watch has seen.
	deaths chan uint64
	// isFailing is true if the last request to change the table has failed.
	isFailing bool
}

// run keeps the worker's partitions and the table in line with each other. It returns nil when the worker has left the
// table. Otherwise the lease or ctx has ended, or the error is permanent.
func (m *membership) run(ctx context.Context) error {
	leaseCtx, cancel := context.WithCancelCause(m.lease.Context())
	defer m.watches.Wait()
	defer cancel(errHandedOver)
	defer context.AfterFunc(ctx, func() { cancel(errHandedOver) })()
	r := report{
		self:       entry{Name: m.options.Name, Address: m.options.Address, Lease: m.lease.Token()},
		partitions: m.options.Partitions,
	}
	for failures := 0; leaseCtx.Err() == nil; {
		v := m.directory.view()
		if err := m.options.checkView(v); err != nil {
			return err
		}
		r.self.Leaving = m.leaving.Err() != nil
		if r.self.Leaving && v.table.find(r.self.Lease) < 0 {
			return nil
		}
		r.stopped = m.obey(leaseCtx, v.table, r.self.Leaving)
		ops := tableWrites(m.directory.set, v.table, v.table.step(r))
		if len(ops) == 0 {
			failures = 0
			m.awaitNews(leaseCtx, v, &r)
			continue
		}
		switch err := m.write(leaseCtx, v, ops); {
		case isPermanent(err):
			return err
		case err != nil:
			pause(leaseCtx, failures, requestPauseMax)
			failures++
		}
	}
	return context.Cause(leaseCtx)
}

// obey opens and closes partitions as the table says, and watches the right successor. It returns the partitions that
// may be handed over.
func (m *membership) obey(ctx context.Context, t table, isLeaving bool) (stopped []int) {
	kept, surplus := t.split(m.lease.Token())
	if isLeaving {
		kept, surplus = nil, slices.Concat(kept, surplus)
	}
	m.holdings.keepOnly(ctx, m.lease, kept)
	m.watch(ctx, t.successor(m.lease.Token()))
	return m.holdings.stoppedAmong(surplus)
}

// awaitNews waits until there may be something to do.
func (m *membership) awaitNews(ctx context.Context, v *view, r *report) {
	leaving := m.leaving.Done()
	if r.self.Leaving {
		leaving = nil
	}
	select {
	case <-v.changed:
	case <-m.holdings.stopped:
	case r.deadLease = <-m.deaths:
	case <-leaving:
	case <-ctx.Done():
	}
}

var errConflict = errors.New("the table has changed, or the lease has ended")

// write changes the table if it still is as in v. Unless the request fails, it then waits for a newer view.
func (m *membership) write(ctx context.Context, v *view, ops []client.Op) error {
	isUnchanged := client.VersionIs(m.directory.set.headKey(), v.version)
	result, err := m.client.Txn().If(isUnchanged, m.lease.Held()).Then(ops...).Commit(ctx)
	if err != nil && ctx.Err() == nil && !m.isFailing {
		m.options.Logger.Warn("cannot change the set's table, so no partition can move", "error", err)
	}
	m.isFailing = err != nil
	if err != nil {
		return err
	}
	select {
	case <-v.changed:
	case <-ctx.Done():
	}
	if !result.Succeeded {
		return errConflict
	}
	return nil
}

// watch makes sure that the lease of the given worker is watched, and no other.
func (m *membership) watch(ctx context.Context, successor entry) {
	if successor.Lease == m.watchedLease {
		return
	}
	if m.watchedLease != 0 {
		m.stopWatch()
	}
	m.watchedLease = successor.Lease
	if successor.Lease == 0 {
		return
	}
	ctx, m.stopWatch = context.WithCancel(ctx)
	m.watches.Go(func() {
		if m.awaitDeath(ctx, successor.Name) {
			select {
			case m.deaths <- successor.Lease:
			case <-ctx.Done():
			}
		}
	})
}

// awaitDeath returns true when nobody holds the lease with a worker's name, and false when ctx ends. It goes on if the
// name passes to a restarted worker, because that one takes over the entry.
func (m *membership) awaitDeath(ctx context.Context, name string) bool {
	for failures := 0; ; failures++ {
		for holder, err := range m.client.WatchHolder(ctx, m.directory.set.leaseName(name)) {
			if err == nil && holder.Token == 0 {
				return true
			}
		}
		if !pause(ctx, failures, requestPauseMax) {
			return false
		}
	}
}
