package partition

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// ErrNameTaken means that a running worker of the set has the same name.
var ErrNameTaken = errors.New("another worker with this name is running")

// NotOwnerError means that Worker.Do has not called its function, because the worker does not own the key. The request
// can safely be sent to the owner.
type NotOwnerError struct {
	Partition int
	// Owner is the worker that owns the partition as far as this one knows. It is zero if that is unknown.
	Owner Member
}

// Error names the partition and its owner.
func (e *NotOwnerError) Error() string {
	if e.Owner.Name == "" {
		return fmt.Sprintf("this worker does not own partition %d", e.Partition)
	}
	return fmt.Sprintf("this worker does not own partition %d: ask %q", e.Partition, e.Owner.Name)
}

// Worker is a member of a set. S is the type of a partition's state in memory. Make it with Join. All methods are safe
// for concurrent use.
type Worker[S any] struct {
	client    *client.Client
	options   Options
	directory *Directory
	holdings  *holdings
	// lease is the latest lease, which may have ended.
	lease atomic.Pointer[client.Lock]

	// leaving is cancelled by Leave.
	leaving    context.Context
	beginLeave context.CancelFunc
	// abort ends the worker without waiting for the cluster.
	abort context.CancelFunc
	// done is closed when the worker has ended, after err was set.
	done chan struct{}
	err  error
}

// Join adds a worker to a set, and creates the set if necessary. It returns when the worker is in the table. Its
// partitions arrive afterwards. ctx limits only the joining. Call Leave before you close the client.
//
// The worker calls open for each partition that it gets, in a goroutine of its own. open loads the state that Worker.Do
// passes on, may start work with Partition.Go, and returns. It sees all fenced writes of earlier holders. If it fails,
// the worker logs the error, keeps the partition, and tries again after a pause that grows to 5 s.
//
// If a dead worker with the same name still has its lease, Join waits for its TTL. If that worker is alive, Join fails
// with ErrNameTaken after twice the TTL. Wrong options give client.ErrInvalid.
//
// A worker that cannot renew its lease loses all partitions. It joins again by itself when it reaches the cluster.
func Join[S any](ctx context.Context, c *client.Client, options Options, open func(*Partition) (S, error)) (*Worker[S], error) {
	w, err := join(ctx, c, options.withDefaults(), open)
	if err != nil {
		return nil, fmt.Errorf("join set %q: %w", options.Set, err)
	}
	return w, nil
}

func join[S any](ctx context.Context, c *client.Client, options Options, open func(*Partition) (S, error)) (*Worker[S], error) {
	if open == nil {
		return nil, fmt.Errorf("%w: the function open is nil", client.ErrInvalid)
	}
	if err := options.check(); err != nil {
		return nil, err
	}
	directory, err := follow(ctx, c, setName(options.Set))
	if err != nil {
		return nil, err
	}
	w := &Worker[S]{client: c, options: options, directory: directory, done: make(chan struct{})}
	w.holdings = &holdings{
		client: c, options: options, open: func(p *Partition) (any, error) { return open(p) },
		stopped: make(chan struct{}, 1), byID: make(map[int]*holding), changed: make(chan struct{}),
	}
	if err = options.checkView(directory.view()); err == nil {
		err = w.takeName(ctx)
	}
	if err != nil {
		directory.Close()
		return nil, err
	}
	var running context.Context
	running, w.abort = context.WithCancel(context.WithoutCancel(ctx))
	w.leaving, w.beginLeave = context.WithCancel(running)
	go w.run(running)
	if err := w.awaitEntry(ctx); err != nil {
		w.abort()
		<-w.done
		return nil, err
	}
	return w, nil
}

// takeName gets the first lease. It fails if the same lease has the name for longer than a dead worker's could.
func (w *Worker[S]) takeName(ctx context.Context) error {
	for previous := uint64(0); ; {
		holder, err := w.client.Holder(ctx, w.directory.set.leaseName(w.options.Name))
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

func (w *Worker[S]) takeLease(ctx context.Context) error {
	ttl := w.options.TTL
	lease, err := w.client.Lock(ctx, w.directory.set.leaseName(w.options.Name), client.LockTTL(ttl), client.LockValue([]byte(ttl.String())))
	if err == nil {
		w.lease.Store(lease)
	}
	return err
}

// awaitEntry waits until the table has the worker.
func (w *Worker[S]) awaitEntry(ctx context.Context) error {
	for {
		v := w.directory.view()
		changed := v.changed
		if v.err != nil {
			changed = nil
		}
		if v.table.find(w.lease.Load().Token()) >= 0 {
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
func (w *Worker[S]) run(ctx context.Context) {
	defer close(w.done)
	defer w.directory.Close()
	defer w.abort()
	err := w.serve(ctx)
	if err != nil && w.leaving.Err() == nil {
		w.options.Logger.Error("the worker has ended", "error", err)
	}
	w.err = errors.Join(err, w.holdings.closeAll())
}

// serve runs one membership after another, until the worker has left or an error is permanent.
func (w *Worker[S]) serve(ctx context.Context) error {
	for {
		m := &membership{
			client: w.client, options: w.options, directory: w.directory, holdings: w.holdings, lease: w.lease.Load(),
			leaving: w.leaving, deaths: make(chan uint64),
		}
		err := m.run(ctx)
		w.holdings.giveUpAll()
		// If this fails, the lease expires.
		m.lease.Unlock(w.leaving)
		switch {
		case err == nil || isPermanent(err):
			return err
		case w.leaving.Err() != nil:
			return fmt.Errorf("the cluster has not confirmed the hand-over, so others may wait for the TTL: %w", client.ErrUnavailable)
		}
		w.options.Logger.Warn("the worker has lost its lease and its partitions; joining again", "reason", err)
		for failures := 0; err != nil; failures++ {
			if !pause(w.leaving, failures, requestPauseMax) {
				return nil
			}
			if err = w.takeLease(w.leaving); isPermanent(err) {
				return err
			}
			if err != nil && failures == 0 && w.leaving.Err() == nil {
				w.options.Logger.Warn("cannot get a new lease; trying again", "error", err)
			}
		}
	}
}

// Do calls f with the partition of a key and its state, and returns f's error. Calls run concurrently, even for the same
// key, so the state needs its own lock. The partition is held when f begins, and an orderly hand-over waits for f.
//
// Do waits while the partition is being opened or handed over. If the worker does not own the key, the error is a
// *NotOwnerError. Return it from a gRPC handler that has had no effect yet, and Directory.Dial repeats the call.
func (w *Worker[S]) Do(ctx context.Context, key string, f func(p *Partition, state S) error) error {
	if f == nil {
		return fmt.Errorf("%w: the function is nil", client.ErrInvalid)
	}
	p, state, err := w.enter(ctx, key)
	if err != nil {
		return err
	}
	defer p.work.done()
	// The assertion fails only for a nil interface, which is then the right value.
	typedState, _ := state.(S)
	err = f(p, typedState)
	if _, ok := errors.AsType[*NotOwnerError](err); ok {
		// This refusal is that of a nested call. f may have had an effect, so callers must not repeat it.
		return errors.New(err.Error())
	}
	return err
}

// enter waits until the partition of a key is open, or belongs to another worker.
func (w *Worker[S]) enter(ctx context.Context, key string) (*Partition, any, error) {
	id := partitionOf(key, w.options.Partitions)
	for {
		p, state, opened, err := w.holdings.enter(id)
		if p != nil || err != nil {
			return p, state, err
		}
		v, lease := w.directory.view(), w.lease.Load()
		_, owner := v.locate(key)
		if owner.Name != w.options.Name {
			return nil, nil, &NotOwnerError{Partition: id, Owner: owner.member()}
		}
		if owner.Lease != lease.Token() || lease.Err() != nil {
			return nil, nil, &NotOwnerError{Partition: id}
		}
		select {
		case <-opened:
		case <-v.changed:
		case <-lease.Context().Done():
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("partition %d is not open yet: %w", id, ctx.Err())
		}
	}
}

// Leave hands over all partitions, and ends the worker. It ends their contexts, and passes each one on as soon as the work
// on it has ended, or after the TTL. So nobody waits for a timeout. It may be called more than once, but not from work on
// a partition.
//
// Leave takes milliseconds plus the time of that work, and at most about twice the TTL. It fails if some work is still
// running, if the cluster was out of reach, or if the worker had already ended with an error.
func (w *Worker[S]) Leave() error {
	w.beginLeave()
	defer time.AfterFunc(2*w.options.TTL, w.abort).Stop()
	<-w.done
	return w.Err()
}

// Done returns a channel that is closed when the worker has ended: after Leave, or after a permanent error such as
// client.ErrClosed or client.ErrDenied.
func (w *Worker[S]) Done() <-chan struct{} { return w.done }

// Err returns the error with which the worker has ended. It is nil until Done is closed, and after a successful Leave.
func (w *Worker[S]) Err() error {
	select {
	case <-w.done:
		if w.err != nil {
			return fmt.Errorf("worker %q of set %q: %w", w.options.Name, w.options.Set, w.err)
		}
	default:
	}
	return nil
}
