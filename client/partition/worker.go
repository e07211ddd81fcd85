package partition

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// ErrNameTaken means that a running worker of the set has the same name.
var ErrNameTaken = errors.New("another worker with this name is running")

// ErrParked means that no worker opens a partition, because two have died while they loaded it. "flotilla partitions move"
// lets a worker try again. So does the start of a new worker, after a pause that doubles each time.
var ErrParked = errors.New("the partition is parked, because workers have died while they loaded it")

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
type Worker[S any] struct{ core *core }

// Join adds a worker to a set, and creates the set if necessary. It returns when the worker is in the table. Its
// partitions arrive afterwards; see Worker.Ready. ctx limits only the joining. Call Leave before you close the client.
//
// The worker calls open for each partition that it gets, in a goroutine of its own. open loads the state that Worker.Do
// passes on, may start work with Partition.Go, and returns. It sees all fenced writes of earlier holders, and should return
// soon after Partition.Context has ended.
//
// If open fails or panics, the worker logs that, and tries again after a pause that grows to 5 s. After three errors or
// after Options.OpenTimeout, the partition moves to another worker if one may do better.
//
// If a dead worker with the same name still has its lease, Join waits for its TTL. If that worker is alive, Join fails
// with ErrNameTaken after twice the TTL. Wrong options give client.ErrInvalid.
//
// A worker that cannot renew its lease loses all partitions. It joins again by itself when it reaches the cluster.
func Join[S any](ctx context.Context, c *client.Client, options Options, open func(*Partition) (S, error)) (*Worker[S], error) {
	if open == nil {
		return nil, fmt.Errorf("join set %q: %w: the function open is nil", options.Set, client.ErrInvalid)
	}
	core, err := start(ctx, c, options.withDefaults(), func(p *Partition) (any, error) { return open(p) })
	if err != nil {
		return nil, fmt.Errorf("join set %q: %w", options.Set, err)
	}
	return &Worker[S]{core}, nil
}

// PartitionOf returns the number of a key's partition.
func (w *Worker[S]) PartitionOf(key string) int { return partitionOf(key, w.core.options.Partitions) }

// Do calls f with the partition of a key and its state, and returns f's error. Calls run concurrently, even for the same
// key, so the state needs its own lock. The partition is held when f begins, and an orderly hand-over waits for f.
//
// Do waits while the partition is being opened or handed over. If the worker does not own the key, the error is a
// *NotOwnerError. Return it from a gRPC handler that has had no effect yet, and Directory.Dial repeats the call. If the
// partition cannot be opened, the error wraps that of the function open, or matches ErrParked.
//
// f may call Do for the same partition. Give that call the identical ctx, which must not be context.Background or TODO. In the
// first half TTL of a hand-over, such a call runs at once, although Partition.Context has ended. With another context it
// delays the hand-over for that time, and then fails. Unrelated calls that share one context look the same as nested ones.
func (w *Worker[S]) Do(ctx context.Context, key string, f func(p *Partition, state S) error) error {
	return w.DoPartition(ctx, w.PartitionOf(key), f)
}

// DoPartition is like Do, for a partition's number. If the set has no such partition, the error matches client.ErrInvalid.
func (w *Worker[S]) DoPartition(ctx context.Context, partition int, f func(p *Partition, state S) error) error {
	if f == nil {
		return fmt.Errorf("%w: the function is nil", client.ErrInvalid)
	}
	if err := checkID(partition, w.core.options.Partitions); err != nil {
		return err
	}
	p, state, err := w.core.enter(ctx, partition)
	if err != nil {
		return err
	}
	defer p.work.callDone(ctx)
	// The assertion fails only for a nil interface, which is then the right value.
	typedState, _ := state.(S)
	err = f(p, typedState)
	if _, ok := errors.AsType[*NotOwnerError](err); ok {
		// This refusal is that of a nested call. f may have had an effect, so callers must not repeat it.
		return errors.New(err.Error())
	}
	return err
}

// enter waits until a partition is open, belongs to another worker, or cannot be opened.
func (w *core) enter(ctx context.Context, id int) (*Partition, any, error) {
	for {
		a := w.holdings.enter(ctx, id)
		if a.partition != nil {
			return a.partition, a.state, nil
		}
		v, lease := w.directory.view(), w.lease.Load()
		owner, _ := v.owner(id)
		isDue := a.err != nil && !time.Now().Before(a.errAt)
		switch {
		case owner.Name != w.options.Name:
			return nil, nil, &NotOwnerError{Partition: id, Owner: memberOf(owner)}
		case owner.Lease != lease.Token() || lease.Err() != nil:
			return nil, nil, &NotOwnerError{Partition: id}
		case w.holdings.isSaving(ctx, id):
			return nil, nil, fmt.Errorf("%w: a function of OnClose cannot call Do for its own partition", client.ErrInvalid)
		case v.Table.IsPlanned && slices.Contains(owner.Parked, id):
			return nil, nil, fmt.Errorf("partition %d: %w", id, ErrParked)
		case a.err == errStillClosing && isDue:
			return nil, nil, &NotOwnerError{Partition: id}
		case a.err != nil && a.err != errStillClosing && (isDue || len(v.Table.Workers) == 1):
			return nil, nil, a.err
		}
		select {
		case <-a.changed:
		case <-at(a.errAt):
		case <-v.changed:
		case <-lease.Context().Done():
		case <-ctx.Done():
			return nil, nil, errors.Join(fmt.Errorf("partition %d is not open yet: %w", id, ctx.Err()), a.err)
		}
	}
}

// Ready returns nil once the worker has opened its share, and otherwise says what is missing. Use it for a readiness probe,
// so that a deployment stops at a release that cannot serve. It sends no request.
//
// Ready fails again if the worker has failures and nothing open, and after Leave or the worker's end. It does not fail
// because the cluster is out of reach, or during Drain. A worker without a share is ready, although it has opened nothing.
//
// The worker gets calls before it is ready, so its address must not depend on its readiness.
func (w *Worker[S]) Ready() error {
	health, _ := w.core.standing.snapshot()
	stats, loadErr, _ := w.core.holdings.snapshot()
	switch {
	case w.core.leaving.Err() != nil:
		return errors.Join(w.named(errors.New("it has left the set, or is leaving")), w.Err())
	case health == plan.Ready:
		return nil
	case loadErr != nil:
		return w.named(fmt.Errorf("it has not opened its share (%d partitions are open); the last error was for %w", stats.Open, loadErr))
	}
	return w.named(fmt.Errorf("it has not opened its share yet (%d partitions are open)", stats.Open))
}

// Stats returns the worker's counters.
func (w *Worker[S]) Stats() Stats {
	_, table := w.core.standing.snapshot()
	stats, _, _ := w.core.holdings.snapshot()
	stats.Owned, stats.MovesIn, stats.MovesOut, stats.LeasesLost = table.Owned, table.MovesIn, table.MovesOut, table.LeasesLost
	return stats
}

// Drain hands over all partitions at the pace at which the other workers can load them. The worker serves each partition
// until its turn comes. Drain returns when the worker has none left; call Leave then.
//
// It fails with ErrNoRoom if no other worker can take more, and waits while those that could are failing. It also fails if a
// function of Partition.OnClose has not succeeded. The drain cannot be undone, and goes on after an error or the end of
// ctx. The worker gets a partition again only if no other can serve it.
func (w *Worker[S]) Drain(ctx context.Context) error { return w.named(w.core.drain(ctx)) }

// Leave hands over all partitions at once, and ends the worker. It ends their contexts, and passes each one on as soon as
// the work on it has ended and its state is saved, or after the TTL. It may be called more than once. If work on a
// partition calls it, it waits for the TTL and fails.
//
// Leave takes milliseconds plus the time of that work, and at most about twice the TTL. It fails if some work is still
// running, if a function of Partition.OnClose has not succeeded, if the cluster was out of reach, or if the worker had
// already ended with an error.
func (w *Worker[S]) Leave() error {
	w.core.leave()
	return w.Err()
}

// Done returns a channel that is closed when the worker has ended. That happens after Leave, when its client is closed or
// meets another cluster, when the set has another number of partitions, and after client.ErrDenied for 30 TTLs. A program
// should exit then.
func (w *Worker[S]) Done() <-chan struct{} { return w.core.done }

// Err returns the error with which the worker has ended. It is nil until Done is closed, and after a successful Leave.
func (w *Worker[S]) Err() error {
	select {
	case <-w.core.done:
		return w.named(w.core.err)
	default:
		return nil
	}
}

func (w *Worker[S]) named(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("worker %q of set %q: %w", w.core.options.Name, w.core.options.Set, err)
}
