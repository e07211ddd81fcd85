package resp

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Names tells which keys of the cluster change, for client-side caching and keyspace notifications.
type Names interface {
	// FollowNames calls tell with each change, until ctx ends or it fails. It begins with NamesResumed for each shard.
	FollowNames(ctx context.Context, tell func(Change)) error
}

// Change is something that has happened in a shard.
type Change struct {
	Kind     ChangeKind
	Shard    int
	Database int
	Key      string
}

// ChangeKind says what has happened.
type ChangeKind uint8

// The kinds of changes. Only the first three have a key.
const (
	KeyWritten ChangeKind = iota
	KeyDeleted
	KeyExpired
	KeysCleared      // many keys may be gone
	NamesInterrupted // changes may be late or missing from now on
	NamesResumed     // all later changes are told
)

const (
	feedBeginMax = time.Second           // for which a client waits until all shards are followed
	feedKept     = time.Minute           // after the last client has gone, because others may come
	feedPause    = time.Second           // after a failure, or until the cluster has the feature level
	forgetAfter  = 10 * time.Millisecond // so that clients hear once of what happens in many shards
)

// feed follows the names of changed keys while clients of this node want to know them. Others pay nothing.
type feed struct {
	names    Names
	cluster  *cluster
	trackers *trackers
	notifier *notifier
	logger   *slog.Logger
	running  sync.WaitGroup

	mu     sync.Mutex // guards the fields below
	users  int
	stop   context.CancelFunc // nil if the feed does not run
	begun  chan struct{}      // closed when all shards are followed
	idle   *time.Timer        // stops the feed
	closed bool
}

// available reports whether the cluster tells of changes.
func (f *feed) available() bool { return f.names != nil && f.cluster.level() >= protocol.Level3 }

// join counts a user until leave is called.
func (f *feed) join() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users++
	if f.stop != nil || f.closed || f.names == nil {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	begun := make(chan struct{})
	f.stop, f.begun = stop, begun
	f.running.Go(func() { f.run(ctx, sync.OnceFunc(func() { close(begun) })) })
}

// wait waits until later changes are told, but not long if a group is down. The caller must be a user.
func (f *feed) wait(gone <-chan struct{}) {
	if !f.available() {
		return
	}
	f.mu.Lock()
	begun := f.begun
	f.mu.Unlock()
	select {
	case <-begun:
	case <-gone:
	case <-time.After(feedBeginMax):
	}
}

func (f *feed) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users--
	switch {
	case f.users > 0 || f.closed:
	case f.idle == nil:
		f.idle = time.AfterFunc(feedKept, f.stopIfIdle)
	default:
		f.idle.Reset(feedKept)
	}
}

func (f *feed) stopIfIdle() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.users == 0 && f.stop != nil {
		f.stop()
		f.stop = nil
	}
}

// close stops the feed for good. It must have no users.
func (f *feed) close() {
	f.mu.Lock()
	f.closed = true
	if f.idle != nil {
		f.idle.Stop()
	}
	f.mu.Unlock()
	f.stopIfIdle()
	f.running.Wait()
}

func (f *feed) run(ctx context.Context, begun func()) {
	defer f.trackers.forgetIfDue()
	for {
		if f.available() {
			err := f.follow(ctx, begun)
			if ctx.Err() != nil {
				return
			}
			f.logger.Warn("resp: cannot follow the changes of keys, trying again", "error", err)
			f.trackers.forgetSoon(false)
		}
		if tick.Sleep(ctx, feedPause) != nil {
			return
		}
	}
}

func (f *feed) follow(ctx context.Context, begun func()) error {
	followed := make(map[int]struct{})
	return f.names.FollowNames(ctx, func(c Change) {
		if c.Kind <= KeyExpired {
			f.trackers.changed(c.Database, c.Key)
			f.notifier.changed(&c)
			return
		}
		f.trackers.forgetSoon(c.Kind == KeysCleared)
		if _, before := followed[c.Shard]; before || c.Kind != NamesResumed {
			return
		}
		if followed[c.Shard] = struct{}{}; len(followed) == f.cluster.shards() {
			f.trackers.forgetIfDue() // now, so that those who wait do not hear of it
			begun()
		}
	})
}
