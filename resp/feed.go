package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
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
	*follow.Follower
	names    Names
	cluster  *cluster
	trackers *trackers
	notifier *notifier
	stop     context.CancelFunc
	running  sync.WaitGroup

	mu     sync.Mutex // guards closed, and is held while a user from outside the server joins
	closed bool
}

func newFeed(s *Server) *feed {
	ctx, stop := context.WithCancel(context.Background())
	f := &feed{names: s.options.Names, cluster: &s.cluster, trackers: s.trackers, stop: stop}
	f.notifier = &notifier{hub: s.pubsub}
	failed := func(err error) {
		if !errors.Is(err, errNoNames) {
			s.options.Logger.Warn("resp: cannot follow the changes of keys, trying again", "error", err)
			f.trackers.forgetSoon(false)
		}
	}
	f.Follower = follow.New(ctx, &f.running, follow.Options{Watch: f.watch, Failed: failed, Pause: feedPause,
		Linger: feedKept})
	return f
}

var errNoNames = errors.New("the cluster does not tell of changes")

// available reports whether the cluster tells of changes.
func (f *feed) available() bool { return f.names != nil && f.cluster.level() >= protocol.Level3 }

// wait waits until later changes are told, but not long if a group is down. The caller must have joined.
func (f *feed) wait(gone <-chan struct{}) {
	if !f.available() {
		return
	}
	select {
	case <-f.Begun():
	case <-gone:
	case <-time.After(feedBeginMax):
	}
}

// addListener follows the changes for a subscriber at the gRPC port, if it wants notifications. That port outlasts the
// server.
func (f *feed) addListener(names [][]byte, gone <-chan struct{}) (end func()) {
	wants := func(name []byte) bool { return wantsNotifications(pubsub.Channels, string(name)) }
	if !slices.ContainsFunc(names, wants) || !f.joinUnlessClosed() {
		return func() {}
	}
	f.notifier.subscriptions.Add(1)
	f.wait(gone)
	return func() {
		f.notifier.subscriptions.Add(-1)
		f.Leave()
	}
}

// joinUnlessClosed is Join for a user that may come after close.
func (f *feed) joinUnlessClosed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed {
		f.Join()
	}
	return !f.closed
}

// close stops the feed for good. The server's connections must have ended.
func (f *feed) close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.stop()
	f.running.Wait()
	f.trackers.forgetIfDue()
}

func (f *feed) watch(ctx context.Context, begun func()) error {
	if !f.available() {
		return errNoNames
	}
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
