package etcdport

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/follow"
)

// Each virtual etcd is one key of the cluster. A node with watchers runs a single Flotilla watch on all of these keys.
// That watch only reports which etcd has changed, or in which shard it may have missed changes. The etcd's feed then
// reads the new revisions and keeps them briefly. Watchers that are further behind read the history; see history.go. So
// a slow client delays no other client and needs no buffer.

// feedRetention and feedBytesMax limit the older pieces that a feed keeps when it adds a new one. feedPause is the
// delay after a failed read.
const (
	feedRetention = 2 * time.Second
	feedBytesMax  = 4 << 20
	feedPause     = 200 * time.Millisecond
)

// feed reads the events of a virtual etcd while it has streams of watchers at this node.
type feed struct {
	etcd    virtual.Etcd
	id      uint64
	shard   int
	changed signal
	stop    context.CancelFunc
	lookups lookups

	// mu guards the fields below.
	mu           sync.Mutex
	state        feedState
	streams      map[signal]struct{}
	watcherCount int64
}

// feedState is a snapshot of a feed. Its slices are immutable.
type feedState struct {
	revision int64
	// pieces holds the latest events, without gaps, up to revision.
	pieces []piece
	// err is the error of the last read.
	err error
}

// piece holds all events of a range of revisions.
type piece struct {
	from, through int64
	events        []*mvccpb.Event
	bytes         int
	readAt        time.Time
}

// signal wakes a goroutine. Pending signals are coalesced.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) raise() {
	wakeup.Send(s)
}

// feeds are the feeds of a node.
type feeds struct {
	// keyWatch watches the keys of all virtual etcds. Each running feed holds a reference to it.
	keyWatch *follow.Follower

	// mu guards the fields below. It must be acquired before feed.mu.
	mu      sync.Mutex
	byName  map[string]*feed
	byShard map[int][]*feed
}

// join subscribes wake to the feed of a virtual etcd, and starts the feed if necessary. The caller must call leave.
func (s *Server) join(e virtual.Etcd, info *store.Info, wake signal) (*feed, error) {
	feeds := &s.feeds
	feeds.mu.Lock()
	defer feeds.mu.Unlock()
	if s.ctx.Err() != nil {
		return nil, errStopping
	}
	f := feeds.byName[e.Name]
	if f != nil && f.id != info.ID {
		// The etcd was recreated, so either the feed or info is stale.
		f.changed.raise()
		return nil, status.Error(codes.Unavailable, "the virtual etcd has just been made anew")
	}
	if f == nil {
		f = &feed{etcd: e, id: info.ID, changed: newSignal(), state: feedState{revision: info.Revision}, streams: make(map[signal]struct{})}
		f.shard = int(s.options.Client.Map().Sharding().Shard([]byte(store.Key(e.Name))))
		f.lookups.added = newSignal()
		var ctx context.Context
		ctx, f.stop = context.WithCancel(s.ctx)
		if feeds.byName == nil {
			feeds.byName = make(map[string]*feed)
			feeds.byShard = make(map[int][]*feed)
		}
		feeds.byName[e.Name] = f
		feeds.byShard[f.shard] = append(feeds.byShard[f.shard], f)
		// The etcd may have changed since info was read.
		f.changed.raise()
		feeds.keyWatch.Join()
		s.running.Go(func() {
			defer feeds.keyWatch.Leave()
			defer feeds.remove(f)
			f.run(ctx)
		})
		s.running.Go(func() { f.readHistory(ctx) })
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.streams[wake] = struct{}{}
	return f, nil
}

func (fs *feeds) leave(f *feed, wake signal) {
	f.lookups.remove(func(l *lookup) bool { return l.wake == wake })
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.streams, wake)
	if len(f.streams) == 0 {
		fs.removeLocked(f)
	}
}

func (fs *feeds) remove(f *feed) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.removeLocked(f)
}

func (fs *feeds) removeLocked(f *feed) {
	f.stop()
	if fs.byName[f.etcd.Name] == f {
		delete(fs.byName, f.etcd.Name)
		fs.byShard[f.shard] = slices.DeleteFunc(fs.byShard[f.shard], func(other *feed) bool { return other == f })
	}
}

// newKeyWatch returns the follower that wakes a feed when its virtual etcd changes. The watch starts with an event for
// each shard, and these events wake all feeds. So changes made before the watch starts are not missed.
func (s *Server) newKeyWatch() *follow.Follower {
	watch := func(ctx context.Context, _ func()) error {
		w, err := s.options.Client.WatchNamesWithPrefix(ctx, store.KeyPrefix)
		if err != nil {
			return err
		}
		return follow.Each(ctx, w, s.feeds.wake)
	}
	onFailure := func(err error) { s.options.Logger.Debug("the etcd port cannot watch yet", "error", err) }
	return follow.New(s.ctx, &s.running, follow.Options{Watch: watch, OnFailure: onFailure, RetryDelay: time.Second,
		Linger: time.Minute})
}

func (fs *feeds) wake(e client.Event) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	switch e.Kind {
	case client.EventPut, client.EventDelete, client.EventExpired:
		if name, _ := store.NameOf(e.Key); fs.byName[name] != nil {
			fs.byName[name].changed.raise()
		}
	default:
		for _, f := range fs.byShard[e.Shard] {
			f.changed.raise()
		}
	}
}

// run reads what is new whenever the feed is woken, until ctx ends or the virtual etcd is gone.
func (f *feed) run(ctx context.Context) {
	idleTimer := time.NewTimer(feedRetention)
	defer idleTimer.Stop()
	for {
		select {
		case <-f.changed:
		case <-idleTimer.C:
			f.update(func(s *feedState) { s.pieces = nil })
			continue
		case <-ctx.Done():
			return
		}
		switch err := f.read(ctx); {
		case errors.Is(err, virtual.ErrReplaced):
			return
		case err != nil && tick.Sleep(ctx, feedPause) == nil:
			f.changed.raise()
		}
		idleTimer.Reset(feedRetention)
	}
}

// read reads the next piece, and wakes the streams if the feed's state has changed.
func (f *feed) read(ctx context.Context) error {
	oldState := f.currentState()
	a, err := f.etcd.Events(ctx, store.EventsQuery{End: []byte{0}, From: oldState.revision + 1, Previous: true, Live: true})
	hasOtherID := err == nil && a.ID != f.id
	if status.Code(err) == codes.FailedPrecondition || store.IsMissing(err) || hasOtherID {
		err = virtual.ErrReplaced
	}
	if err == nil && oldState.err == nil && a.Revision <= oldState.revision {
		return nil
	}
	f.update(func(s *feedState) {
		s.err = err
		switch {
		case err != nil || a.Revision <= s.revision:
		case a.Compacted != 0:
			// Skip ahead. Each watcher discovers the compaction when it reads the history.
			s.revision = a.Revision
			s.pieces = nil
		case a.Skip != 0:
			// Skip a large revision. Watchers read it from the history, restricted to their own keys.
			s.revision = a.Next
			s.pieces = nil
		default:
			s.add(a)
		}
		if err == nil && s.revision < a.Revision {
			f.changed.raise()
		}
		for wake := range f.streams {
			wake.raise()
		}
	})
	return err
}

func (f *feed) update(change func(*feedState)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.state)
}

func (f *feed) currentState() feedState {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state
}

// piecesMax limits the number of older pieces that a feed keeps, which bounds the cost of add.
const piecesMax = 64

// add appends a piece, and drops those that no stream should need any more.
func (s *feedState) add(a *store.Events) {
	p := piece{from: s.revision + 1, through: a.Next - 1, events: a.List, readAt: time.Now()}
	for _, e := range a.List {
		p.bytes += virtual.SizeOf(e)
	}
	firstKept := len(s.pieces)
	bytes := p.bytes
	for ; firstKept > 0 && len(s.pieces)-firstKept < piecesMax; firstKept-- {
		older := &s.pieces[firstKept-1]
		bytes += older.bytes
		if bytes > feedBytesMax || p.readAt.Sub(older.readAt) > feedRetention {
			break
		}
	}
	s.revision = p.through
	s.pieces = slices.Concat(s.pieces[firstKept:], []piece{p})
}

// addWatchers adds n, which may be negative, to the number of watchers. If that would exceed limit, it changes nothing
// and returns false.
func (f *feed) addWatchers(n, limit int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n > 0 && f.watcherCount+n > limit {
		return false
	}
	f.watcherCount += n
	return true
}
