package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/flotilla-kv/flotilla/client"
)

// Partition is a worker's hold on one partition, from its opening until Context ends. If the worker opens the partition
// again, it gets a new Partition with a higher token. All methods are safe for concurrent use.
//
// Like a client.Lock, it cannot stop a former holder that was paused after it had checked Context. Only a check at the
// receiver protects a write: use Commit or Held for keys of the cluster, and Token for anything else.
type Partition struct {
	client *client.Client
	set    setName
	id     int
	lease  *client.Lock
	token  uint64
	// ctx is cancelled when the hold ends, with a cause that matches client.ErrNotHeld.
	ctx context.Context
	end context.CancelCauseFunc
	// work counts the function open, the calls of Worker.Do, and the goroutines of Go.
	work workCount
}

var (
	errHandedOver = fmt.Errorf("%w: the partition is handed over", client.ErrNotHeld)
	errReopened   = fmt.Errorf("%w: the partition is opened again", client.ErrNotHeld)
	errFenced     = fmt.Errorf("%w: the partition was claimed again, or its fence was deleted", client.ErrNotHeld)
)

// ID returns the number of the partition, from 0 to Options.Partitions - 1.
func (p *Partition) ID() int { return p.id }

// Prefix returns a prefix for the application's keys of this partition. They are in the same shard as the key that Held
// compares. So a fenced write of such keys costs one log entry, as a Put does, and a Scan of the prefix reads one shard.
func (p *Partition) Prefix() string { return p.set.dataPrefix(p.id) }

// Token returns the fencing token. It is greater than that of every earlier holder of this partition, and never 0. Use it
// like client.Lock.Token. The tokens of different partitions are unrelated.
func (p *Partition) Token() uint64 { return p.token }

// Held returns a condition for client.Txn.If and client.Tx.Require. It is true until the partition is claimed again,
// which happens before its next holder opens it. So it stays true for the last writes of an orderly hand-over, after
// Context has ended. If it is false, call Reopen.
func (p *Partition) Held() client.Compare { return client.VersionIs(p.set.fenceKey(p.id), p.token) }

// Context returns a context for the work on the partition. It ends when the partition is handed over or reopened, or a
// fifth of the TTL before the worker's lease can expire. context.Cause then returns the same error as Err. As with
// client.Lock.Context, its methods Err and Done check the clock.
func (p *Partition) Context() context.Context { return partitionContext{p.ctx, p} }

type partitionContext struct {
	context.Context
	partition *Partition
}

// Done implements context.Context.
func (c partitionContext) Done() <-chan struct{} {
	c.partition.checkLease()
	return c.Context.Done()
}

// Err implements context.Context.
func (c partitionContext) Err() error {
	c.partition.checkLease()
	return c.Context.Err()
}

// Err returns nil while the partition is held. Afterwards the error matches client.ErrNotHeld, and gives the reason.
func (p *Partition) Err() error {
	p.checkLease()
	return context.Cause(p.ctx)
}

func (p *Partition) checkLease() {
	if err := p.lease.Err(); err != nil {
		p.end(err)
	}
}

// Commit runs operations on any keys as one transaction, if Held is true. Otherwise it writes nothing, and the error
// matches client.ErrNotHeld. If an operation fails, the others still take effect, and the error is a *client.OpError.
//
// After client.ErrNotHeld or client.ErrUnknownOutcome, the state in memory may be outdated, so Commit calls Reopen. To
// make that rare, it does not give up when ctx ends during the request. The client's Options.Timeout applies instead.
func (p *Partition) Commit(ctx context.Context, ops ...client.Op) ([]client.OpResult, error) {
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("partition %d: %w", p.id, err)
	}
	result, err := p.client.Txn().If(p.Held()).Then(ops...).Commit(context.WithoutCancel(ctx))
	switch {
	case errors.Is(err, client.ErrUnknownOutcome):
		p.Reopen()
	case err == nil && !result.Succeeded:
		err = errFenced
		p.end(errFenced)
	case err == nil:
		err = result.Err()
	}
	if err != nil {
		err = fmt.Errorf("partition %d: %w", p.id, err)
	}
	return result.Results, err
}

// Reopen ends Context, and does not wait. If the worker still owns the partition when the work on it has ended, it opens
// it again. Each fenced write of this Partition has then either taken effect, or never will. Call Reopen if the state
// in memory may differ from what is stored.
func (p *Partition) Reopen() { p.end(errReopened) }

// Go runs f in a new goroutine, which should return soon after Context has ended. An orderly hand-over waits for it for up
// to the TTL, so f may save the state first. Call Go from the function open, from Worker.Do, or from another such f.
func (p *Partition) Go(f func()) {
	p.work.add()
	go func() {
		defer p.work.done()
		f()
	}()
}

// claim writes the partition's fence, and sets the token.
//
// A former owner may be paused anywhere in this function. If its lease was valid after it had read the fence, no later
// owner had written the fence before that read. If one has since, the condition of the write fails.
func (p *Partition) claim(worker string) error {
	key := p.set.fenceKey(p.id)
	for conflicts := 0; ; conflicts++ {
		fence, err := p.client.Get(p.ctx, key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		if err := p.client.Update(p.ctx, p.requireLease); err != nil {
			return err
		}
		result, err := p.client.Put(p.ctx, key, []byte(worker), client.IfVersion(fence.Version))
		p.token = result.Version
		if !errors.Is(err, client.ErrConditionFailed) || !pause(p.ctx, conflicts, requestPauseMax) {
			return err
		}
	}
}

func (p *Partition) requireLease(tx *client.Tx) error {
	tx.Require(p.lease.Held())
	return nil
}

// workCount is like sync.WaitGroup, but add may be called at any time.
type workCount struct {
	// mu guards the fields below.
	mu    sync.Mutex
	count int
	// idle is closed when count falls to 0. It is nil unless somebody waits.
	idle chan struct{}
}

func (w *workCount) add() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count++
}

func (w *workCount) done() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count--
	if w.count == 0 && w.idle != nil {
		close(w.idle)
		w.idle = nil
	}
}

// wait returns when the count is 0. Only one goroutine may call it.
func (w *workCount) wait() {
	idle := make(chan struct{})
	w.mu.Lock()
	w.count++
	w.idle = idle
	w.mu.Unlock()
	w.done()
	<-idle
}
