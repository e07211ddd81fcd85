package rsm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Watch calls the given function with a view, as [Group.Read] does. It calls it at once, and again after the state has
// changed. One call may cover many commands, and a call may find nothing new. A slow function does not delay the group.
//
// Watch waits through elections and restores. It ends if the function returns an error, if ctx ends, or if the node
// has no replica. A node that is cut off from its group gets no calls.
func (g *Group) Watch(ctx context.Context, read func(*View) error) error {
	if read == nil {
		return errors.New("rsm: Watch needs a function")
	}
	for {
		entriesApplied := g.applied.next()
		state := g.local.Load()
		wasCalled := false
		err := g.Read(ctx, func(v *View) error {
			wasCalled = true
			return read(v)
		})
		if err != nil && (wasCalled || !errors.Is(err, ErrRestoring)) {
			return err
		}
		select {
		case <-entriesApplied:
		case <-state.changed:
		case <-ctx.Done():
		case <-g.host.Done():
		}
	}
}

// WhileLeader calls the given job each time this node becomes the leader of the group, and cancels the job's
// context when the node is no longer the leader. It runs one job at a time. It returns when ctx ends, the host is
// closed or the group is deleted. It also returns if a job fails before its context is canceled.
//
// A leader that is cut off or paused learns late of its successor, so jobs on two nodes can overlap.
// Whatever must happen only once has to be decided by a command.
func (g *Group) WhileLeader(ctx context.Context, job func(context.Context) error) error {
	if job == nil {
		return errors.New("rsm: WhileLeader needs a function")
	}
	for retry := g.retries(ctx); ; {
		state := g.local.Load()
		if err := retry.checkEnded(nil); err != nil {
			return fmt.Errorf("rsm: group %d: %w", g.id, err)
		}
		switch {
		case g.fate().isDeleted:
			return fmt.Errorf("group %d: %w", g.id, ErrDeleted)
		case state.leader != g.host.options.Self:
			g.awaitChange(ctx, state)
		case g.checkMayServe(state) != nil:
			retry.pause(state.changed)
		default:
			if err := g.runJob(ctx, state, job); err != nil {
				return err
			}
		}
	}
}

// runJob runs the job of one leadership. Unless the job fails, it returns when that leadership has ended.
func (g *Group) runJob(ctx context.Context, state *localState, job func(context.Context) error) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchers.Go(func() {
		g.awaitChange(ctx, state)
		cancel()
	})
	watchers.Go(func() { g.wakeIfCutOff(ctx, state) })
	if err := job(ctx); err != nil && ctx.Err() == nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// cutOffEvery is how often a leader with a job checks that it reaches a majority.
const cutOffEvery = 500 * time.Millisecond

// wakeIfCutOff wakes an idle leader that has lost contact with its majority, so that it steps down. Otherwise it would
// stay the leader, and its job would never be canceled.
func (g *Group) wakeIfCutOff(ctx context.Context, state *localState) {
	for tick.Sleep(ctx, cutOffEvery) == nil {
		if s, exists := g.host.raft.Status(g.id); exists && !s.HasQuorum {
			// The read is only a way to wake the replica.
			_, _ = g.readIndex(ctx, state)
		}
	}
}

// awaitChange waits until the local replica or its leader differs from the given state, or until ctx or the host has
// ended.
func (g *Group) awaitChange(ctx context.Context, state *localState) {
	select {
	case <-state.changed:
	case <-ctx.Done():
	case <-g.host.Done():
	}
}

// event wakes any number of goroutines. It allocates nothing while none waits.
type event struct {
	// mu guards waiting.
	mu      sync.Mutex
	waiting chan struct{}
}

// next returns a channel that the next call of the method fire closes.
func (e *event) next() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.waiting == nil {
		e.waiting = make(chan struct{})
	}
	return e.waiting
}

func (e *event) fire() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.waiting != nil {
		close(e.waiting)
		e.waiting = nil
	}
}
