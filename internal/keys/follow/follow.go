// Package follow keeps a watch on keys open for as long as a component of a node needs it.
//
// Three components need to learn of changes, and each has its own [Follower] for as few keys as possible. The component
// for blocked Redis clients watches one key. The etcd port watches the keys in which it stores its data. Client-side
// caching watches all keys. They do not share one watch of all keys, because such a watch sends every write in the
// cluster to the node.
package follow

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Options configures a Follower.
type Options struct {
	// Watch reports changes until ctx is done or the watch fails. It calls onEstablished once the watch is established,
	// so that no later change can be missed.
	Watch func(ctx context.Context, onEstablished func()) error
	// OnFailure is called if Watch returns while it is still needed. Changes are missed until the next watch is
	// established.
	OnFailure func(error)
	// RetryDelay is the time between a failure and the next watch.
	RetryDelay time.Duration
	// Linger is how long the watch stays open after the last user has left, in case another one joins.
	Linger time.Duration
}

// Follower runs a watch while it has users. A user is a caller of Join that has not called Leave yet. Without users a
// Follower costs nothing.
type Follower struct {
	options    Options
	ctx        context.Context
	goroutines *sync.WaitGroup

	// mu guards the fields below.
	mu    sync.Mutex
	users int
	// stop cancels the running watch. It is nil if there is none.
	stop context.CancelFunc
	// established is closed when the running watch is first established.
	established chan struct{}
	// lingerTimer stops the watch after Options.Linger. It is set only while the watch has no users.
	lingerTimer *time.Timer
}

// New returns a Follower. Its goroutine is added to the given WaitGroup, and exits when ctx is done. Join must not be
// called after that.
func New(ctx context.Context, goroutines *sync.WaitGroup, o Options) *Follower {
	return &Follower{options: o, ctx: ctx, goroutines: goroutines}
}

// Join registers a user of the watch, and starts the watch if necessary. It does not block.
func (f *Follower) Join() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users++
	f.stopLingering()
	if f.stop != nil {
		return
	}
	ctx, stop := context.WithCancel(f.ctx)
	established := make(chan struct{})
	f.stop = stop
	f.established = established
	f.goroutines.Go(func() { f.run(ctx, sync.OnceFunc(func() { close(established) })) })
}

// Established returns a channel that is closed when the watch is first established. The caller must have called Join.
func (f *Follower) Established() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.established
}

// Leave undoes Join. It does not block.
func (f *Follower) Leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users--
	if f.users > 0 || f.ctx.Err() != nil {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(f.options.Linger, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		// If a user has joined in the meantime, this timer is stale.
		if f.lingerTimer == timer {
			f.stop()
			f.stop = nil
			f.lingerTimer = nil
		}
	})
	f.lingerTimer = timer
}

func (f *Follower) stopLingering() {
	if f.lingerTimer != nil {
		f.lingerTimer.Stop()
		f.lingerTimer = nil
	}
}

func (f *Follower) run(ctx context.Context, onEstablished func()) {
	for ctx.Err() == nil {
		if err := f.options.Watch(ctx, onEstablished); ctx.Err() == nil {
			f.options.OnFailure(err)
			_ = tick.Sleep(ctx, f.options.RetryDelay)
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

// Each calls handle for every event until ctx is done or the watcher fails. Then it closes the watcher.
func Each[Event any](ctx context.Context, w Watcher[Event], handle func(Event)) error {
	defer w.Close()
	for {
		e, err := w.Next(ctx)
		if err != nil {
			return err
		}
		handle(e)
	}
}
