package partition

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// holdings opens and closes the partitions of a worker. It outlasts the worker's leases, so that the work on a partition
// has always ended before the same worker opens it again.
type holdings struct {
	client  *client.Client
	options Options
	open    func(*Partition) (any, error)
	// stopped gets a value when the work on a partition has ended, or is overdue.
	stopped chan struct{}

	// mu guards the fields below, and those of each holding.
	mu   sync.Mutex
	byID map[int]*holding
	// changed is closed and replaced when a partition was opened, or could not be.
	changed chan struct{}
}

// holding is a partition that the worker keeps open, or on which work is still running.
type holding struct {
	cancel context.CancelCauseFunc
	// partition and state are from the latest attempt to open the partition. partition is nil before the first has ended.
	partition *Partition
	state     any
	// err is why the latest attempt has failed.
	err error
	// deadline is set when the holding is given up. It sets isOverdue after a TTL.
	deadline  *time.Timer
	isOverdue bool
}

// keepOnly opens the given partitions under a lease, and ends the contexts of all others. ctx must end with the lease.
func (hs *holdings) keepOnly(ctx context.Context, lease *client.Lock, ids []int) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	isKept := make(map[int]bool, len(ids))
	for _, id := range ids {
		isKept[id] = true
		if hs.byID[id] == nil {
			holdCtx, cancel := context.WithCancelCause(ctx)
			hs.byID[id] = &holding{cancel: cancel}
			go hs.hold(holdCtx, lease, id, hs.byID[id])
		}
	}
	for id, h := range hs.byID {
		if !isKept[id] && h.deadline == nil {
			h.cancel(errHandedOver)
			h.deadline = time.AfterFunc(hs.options.TTL, func() { hs.markOverdue(id, h) })
		}
	}
}

// giveUpAll ends the contexts of all partitions.
func (hs *holdings) giveUpAll() { hs.keepOnly(context.Background(), nil, nil) }

// hold keeps a partition open until ctx ends.
func (hs *holdings) hold(ctx context.Context, lease *client.Lock, id int, h *holding) {
	defer hs.remove(id, h)
	for failures := 0; ; failures++ {
		p := &Partition{client: hs.client, set: setName(hs.options.Set), id: id, lease: lease}
		p.ctx, p.end = context.WithCancelCause(ctx)
		hs.openOnce(p, h)
		openedAt := time.Now()
		<-p.ctx.Done()
		// The method enter checks the context and adds its work under this lock. So none is added after this point.
		hs.mu.Lock()
		h.state = nil
		hs.mu.Unlock()
		hs.awaitWork(ctx, p)
		if time.Since(openedAt) > openPauseMax {
			failures = 0
		}
		if !pause(ctx, failures, openPauseMax) {
			return
		}
	}
}

// awaitWork waits until the work on a partition has ended. If the worker keeps the partition, nobody serves it meanwhile, so
// awaitWork warns after a TTL. The method markOverdue does that for a partition that is given up.
func (hs *holdings) awaitWork(ctx context.Context, p *Partition) {
	warning := time.AfterFunc(hs.options.TTL, func() {
		if ctx.Err() == nil {
			hs.options.Logger.Warn("cannot open a partition again, because the work on it has not ended within the TTL", "partition", p.id)
		}
	})
	defer warning.Stop()
	p.work.wait()
}

// openOnce claims and opens a partition. If that fails, it ends the partition's context.
func (hs *holdings) openOnce(p *Partition, h *holding) {
	var state any
	err := p.claim(hs.options.Name)
	if err == nil && p.Err() == nil {
		state, err = hs.open(p)
	}
	if p.Err() != nil {
		return
	}
	if err != nil {
		hs.options.Logger.Warn("cannot open a partition; trying again", "partition", p.id, "error", err)
		p.Reopen()
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h.partition, h.state, h.err = p, state, err
	close(hs.changed)
	hs.changed = make(chan struct{})
}

func (hs *holdings) remove(id int, h *holding) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if h.deadline != nil {
		h.deadline.Stop()
	}
	delete(hs.byID, id)
	wakeup.Send(hs.stopped)
}

func (hs *holdings) markOverdue(id int, h *holding) {
	hs.options.Logger.Warn("the work on a partition has not ended within the TTL; handing it over anyway", "partition", id)
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h.isOverdue = true
	wakeup.Send(hs.stopped)
}

// stoppedAmong returns those of the given partitions that may be handed over.
func (hs *holdings) stoppedAmong(ids []int) (stopped []int) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, id := range ids {
		if h := hs.byID[id]; h == nil || h.isOverdue {
			stopped = append(stopped, id)
		}
	}
	return stopped
}

// closeAll gives up all partitions, and waits until the work on each has ended or is overdue.
func (hs *holdings) closeAll() error {
	hs.giveUpAll()
	for {
		switch running, overdue := hs.count(); {
		case running == 0:
			return nil
		case running == overdue:
			return fmt.Errorf("the work on %d partitions has not ended within the TTL", overdue)
		}
		<-hs.stopped
	}
}

func (hs *holdings) count() (running, overdue int) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		if h.isOverdue {
			overdue++
		}
	}
	return len(hs.byID), overdue
}

// enter returns a partition and its state if it is open. The caller must then call p.work.done. Otherwise it returns
// why the partition could not be opened, or else a channel that is closed when it may be open.
func (hs *holdings) enter(id int) (p *Partition, state any, changed <-chan struct{}, err error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h := hs.byID[id]
	switch {
	case h == nil || h.partition == nil || h.deadline != nil:
	case h.err != nil:
		return nil, nil, nil, fmt.Errorf("open partition %d: %w", id, h.err)
	case h.partition.Err() == nil:
		h.partition.work.add()
		return h.partition, h.state, nil, nil
	}
	return nil, nil, hs.changed, nil
}
