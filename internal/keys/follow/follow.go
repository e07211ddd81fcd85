// Package follow keeps a watch of changed keys open for a part of a node.
//
// Three parts need to hear of changes, and each has a [Follower] for as few keys as it can: clients that block need
// one key, the etcd port needs the keys of virtual etcds, and caching clients need all. A watch of all keys brings a
// node every write of the cluster, so the others do not share it.
package follow

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Options of a Follower.
type Options struct {
	// Watch tells of changes until ctx ends or it fails. It calls begun when all later changes will be told.
	Watch func(ctx context.Context, begun func()) error
	// Failed is called when Watch has returned although it is needed. Changes are missed until it has begun again.
	Failed func(error)
	// Pause is the time between a failure and the next watch.
	Pause time.Duration
	// Linger is how long the watch stays open after the last user has left, because others may come.
	Linger time.Duration
}

// Follower runs a watch while it has users. Without users it costs nothing.
type Follower struct {
	options Options
	ctx     context.Context
	running *sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	users  int
	stop   context.CancelFunc // nil if no watch runs
	begun  chan struct{}
	linger *time.Timer // runs while the watch has no user
}

// New returns a Follower whose goroutine belongs to running, and ends with ctx. After that nobody may join.
func New(ctx context.Context, running *sync.WaitGroup, o Options) *Follower {
	return &Follower{options: o, ctx: ctx, running: running}
}

// Join counts a user until Leave is called. It does not block.
func (f *Follower) Join() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users++
	f.stopLingering()
	if f.stop != nil {
		return
	}
	ctx, stop := context.WithCancel(f.ctx)
	begun := make(chan struct{})
	f.stop, f.begun = stop, begun
	f.running.Go(func() { f.run(ctx, sync.OnceFunc(func() { close(begun) })) })
}

// Begun returns a channel that is closed when the watch has begun for the first time. The caller must be a user.
func (f *Follower) Begun() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.begun
}

// Leave undoes Join. It does not block.
func (f *Follower) Leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.users--; f.users > 0 || f.ctx.Err() != nil {
		return
	}
	var linger *time.Timer
	linger = time.AfterFunc(f.options.Linger, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.linger == linger { // otherwise a user has come meanwhile
			f.stop()
			f.stop, f.linger = nil, nil
		}
	})
	f.linger = linger
}

func (f *Follower) stopLingering() {
	if f.linger != nil {
		f.linger.Stop()
		f.linger = nil
	}
}

func (f *Follower) run(ctx context.Context, begun func()) {
	for ctx.Err() == nil {
		if err := f.options.Watch(ctx, begun); ctx.Err() == nil {
			f.options.Failed(err)
			_ = tick.Sleep(ctx, f.options.Pause)
		}
	}
	if f.ctx.Err() != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.stopLingering()
	}
}

// Watcher is the part of a client's watcher that Each needs.
type Watcher[Event any] interface {
	Next(context.Context) (Event, error)
	Close() error
}

// Each tells of a watcher's events until ctx ends or it fails. Then it closes the watcher.
func Each[Event any](ctx context.Context, w Watcher[Event], tell func(Event)) error {
	defer w.Close()
	for {
		e, err := w.Next(ctx)
		if err != nil {
			return err
		}
		tell(e)
	}
}
