package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/tracking"
)

// Names reports which keys of the cluster change, for client-side caching and keyspace notifications. It passes on
// only the names of the keys, not their values.
type Names interface {
	// FollowNames calls the function notify with each change, until ctx ends or the watch fails.
	// The first change of each shard is NamesResumed.
	FollowNames(ctx context.Context, notify func(Change)) error
	// StoreSetting changes a setting of the cluster. CONFIG SET uses it to enable notifications of writes.
	StoreSetting(ctx context.Context, name, value string) error
}

// Change is an event in a shard.
type Change struct {
	Kind     ChangeKind
	Shard    int
	Database int
	Key      string
	// Type is the type of a written key, as the command TYPE names it. Empty means a string.
	Type string
	// Expires is true if a written key has an expiry time.
	Expires bool
}

// ChangeKind is the type of a Change.
type ChangeKind uint8

// The kinds of changes. Only the first three have a key.
const (
	KeyWritten ChangeKind = iota
	KeyDeleted
	KeyExpired
	// KeysCleared means that many keys may have been deleted.
	KeysCleared
	// NamesInterrupted means that changes may be late or missing from now on.
	NamesInterrupted
	// NamesResumed means that all later changes will be reported.
	NamesResumed
)

const (
	// feedStartWaitMax limits how long a client waits for the feed to cover all shards.
	feedStartWaitMax = time.Second
	// feedLinger is how long the feed keeps running after its last client has left, in case others arrive.
	feedLinger = time.Minute
	// feedPause is the retry interval after a failure, or while the node has no shard map.
	feedPause = time.Second
)

// feed watches the cluster for changed keys. It runs only while clients of this node need it.
type feed struct {
	*follow.Follower
	names    Names
	cluster  *cluster
	trackers *tracking.Table
	notifier *notifier
	stop     context.CancelFunc
	running  sync.WaitGroup

	// mu guards closed. It is held while a subscriber from outside the server joins.
	mu     sync.Mutex
	closed bool
}

func newFeed(s *Server) *feed {
	ctx, stop := context.WithCancel(context.Background())
	f := &feed{names: s.options.Names, cluster: &s.cluster, trackers: s.trackers, stop: stop}
	f.notifier = &notifier{hub: s.pubsub, classes: notificationClasses{cluster: &s.cluster, hub: s.pubsub}}
	if f.names != nil {
		f.notifier.classes.store = f.names.StoreSetting
	}
	onFailure := func(err error) {
		if !errors.Is(err, errNoNames) {
			s.options.Logger.Warn("resp: cannot follow the changes of keys, trying again", "error", err)
			f.trackers.ScheduleInvalidateAll(false /* sendsNull */)
		}
	}
	f.Follower = follow.New(ctx, &f.running, follow.Options{Watch: f.watch, OnFailure: onFailure, RetryDelay: feedPause,
		Linger: feedLinger})
	return f
}

var errNoNames = errors.New("the cluster does not tell of changes")

// available reports whether the server can watch all keys.
func (f *feed) available() bool { return f.names != nil && f.cluster.backend.Map() != nil }

// wait blocks until the feed covers all shards, but at most for feedStartWaitMax, because a group may be down. The
// caller must have called Join.
func (f *feed) wait(gone <-chan struct{}) {
	if !f.available() {
		return
	}
	select {
	case <-f.Established():
	case <-gone:
	case <-time.After(feedStartWaitMax):
	}
}

// addListener joins the feed for a gRPC subscriber that wants keyspace notifications. It may be called after close,
// because the gRPC port outlives the server.
func (f *feed) addListener(names [][]byte, gone <-chan struct{}) (end func()) {
	isForNotifications := func(name []byte) bool { return wantsNotifications(pubsub.Channels, string(name)) }
	if !slices.ContainsFunc(names, isForNotifications) || !f.joinUnlessClosed() {
		return func() {}
	}
	f.notifier.subscriptions.Add(1)
	f.wait(gone)
	return func() {
		f.notifier.subscriptions.Add(-1)
		f.Leave()
	}
}

// joinUnlessClosed calls Join unless the feed is closed, and reports whether it did.
func (f *feed) joinUnlessClosed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed {
		f.Join()
	}
	return !f.closed
}

// close stops the feed permanently. The server's connections must have ended.
func (f *feed) close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.stop()
	f.running.Wait()
	f.trackers.SendScheduledInvalidation()
}

func (f *feed) watch(ctx context.Context, onStarted func()) error {
	if !f.available() {
		return errNoNames
	}
	followedShards := make(map[int]struct{})
	return f.names.FollowNames(ctx, func(c Change) {
		if c.Kind <= KeyExpired {
			f.trackers.InvalidateKey(c.Database, c.Key)
			f.notifier.publishChange(&c)
			return
		}
		f.trackers.ScheduleInvalidateAll(c.Kind == KeysCleared)
		if _, seen := followedShards[c.Shard]; seen || c.Kind != NamesResumed {
			return
		}
		followedShards[c.Shard] = struct{}{}
		if len(followedShards) == f.cluster.shards() {
			// Send the scheduled invalidation before onStarted releases the waiting clients. Otherwise it would
			// needlessly drop what they cache next.
			f.trackers.SendScheduledInvalidation()
			onStarted()
		}
	})
}
