package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// Partition is a worker's hold on one partition, from its opening until Context ends. If the worker opens the partition
// again, it gets a new Partition with a higher token. All methods are safe for concurrent use.
//
// Like a client.Lock, it cannot stop a former holder that was paused after it had checked Context. Only a check at the
// receiver protects a write: use Commit or Held for keys of the cluster, and Token for anything else.
type Partition struct {
	client *client.Client
	set    store.Set
	id     int
	lease  *client.Lock
	token  uint64
	// ctx is cancelled when the hold ends, with a cause that matches client.ErrNotHeld.
	ctx context.Context
	end context.CancelCauseFunc
	// work counts the function open, the calls of Worker.Do, the goroutines of Go, and the functions of OnClose.
	work workCount
	// isLoaded is true if open has succeeded. isSpoiled is true if the state in memory may be wrong. hasHooks is true if
	// OnClose was ever called.
	isLoaded, isSpoiled, hasHooks atomic.Bool

	// mu guards hooks.
	mu sync.Mutex
	// hooks has the functions of OnClose that have not been started.
	hooks []func(context.Context) error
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
func (p *Partition) Prefix() string { return p.set.DataPrefix(p.id) }

// Token returns the fencing token. It is greater than that of every earlier holder of this partition, and never 0. Use it
// like client.Lock.Token. The tokens of different partitions are unrelated.
func (p *Partition) Token() uint64 { return p.token }

// Held returns a condition for client.Txn.If and client.Tx.Require. It is true until the partition is claimed again,
// which happens before its next holder opens it. So it stays true for the last writes of an orderly hand-over, after
// Context has ended. If it is false, call Reopen.
func (p *Partition) Held() client.Compare {
	return client.VersionIs(p.set.FenceKey(p.id), p.token).Fence()
}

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

// isTakenAway reports whether a hand-over or the end of the lease has ended the hold.
func (p *Partition) isTakenAway() bool {
	err := p.Err()
	return err != nil && err != errReopened && err != errFenced
}

func (p *Partition) checkLease() {
	if err := p.lease.Err(); err != nil {
		p.end(err)
	}
}

// Commit runs operations on any keys as one transaction, if Held is true. Otherwise it writes nothing, and the error
// matches client.ErrNotHeld. If an operation fails, the error is a *client.OpError; see client.Txn.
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
// in memory may differ from what is stored. The functions of OnClose then do not run.
func (p *Partition) Reopen() {
	p.isSpoiled.Store(true)
	p.end(errReopened)
}

// Go runs f in a new goroutine, which should return soon after Context has ended. An orderly hand-over waits for it for up
// to the TTL. Call Go from the function open, from Worker.Do, or from another such f.
//
// Do not save the state in f, because calls of Worker.Do may still change it after Context has ended. Use OnClose.
func (p *Partition) Go(f func()) {
	if f == nil {
		return
	}
	p.work.add()
	go func() {
		defer p.work.done()
		f()
	}()
}

// OnClose registers a function that saves the state in an orderly hand-over. Call it from the function open.
//
// f runs when Context has ended, and all calls of Worker.Do and goroutines of Go have returned. Held is still true, so f can
// write with Commit and the context that it gets. If it fails or panics, it is called again, so it must be idempotent. Several
// functions run one after another, the last first.
//
// The partition moves when they have succeeded, and at the latest a TTL after Context has ended. If they have not, the worker
// logs an error, counts it in Stats.Unsaved, and Drain and Leave fail. They do not run after Reopen, after the loss of the
// lease, or in a crash. State that must survive those has to be written before its call is answered.
func (p *Partition) OnClose(f func(context.Context) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f != nil {
		p.hooks = append(p.hooks, f)
		p.hasHooks.Store(true)
	}
}

// popHook removes the last function of OnClose and returns it, or nil.
func (p *Partition) popHook() (f func(context.Context) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.hooks) - 1; last >= 0 {
		f, p.hooks = p.hooks[last], p.hooks[:last]
	}
	return f
}

// claim writes the partition's fence, and sets the token.
//
// A former owner may be paused anywhere in this function. If its lease was valid after it had read the fence, no later
// owner had written the fence before that read. If one has since, the condition of the write fails.
func (p *Partition) claim(worker string) error {
	key := p.set.FenceKey(p.id)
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
