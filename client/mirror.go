package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// Mirror is a copy in memory of all keys with a prefix, which follows the cluster. Make it with Client.Mirror. All
// methods are safe for concurrent use.
//
// A mirror usually lags by a few milliseconds, so it may not have a write that has just returned. While it cannot reach
// the cluster, or must load a shard that is in quarantine, it keeps its keys and lags further; Age tells how far. It
// never goes back in time, except for the large strings described below.
//
// The keys of one shard always form a consistent snapshot. So Items shows all changes that a transaction has made in a
// shard, or none. Shards are independent of each other: a mirror may show a transaction in one shard and not yet in
// another, or a later write without an earlier one. If that matters, put a tag in braces into the prefix, as in
// "config{app}/". All its keys are then in one shard.
//
// A string of more than 4 MiB that changes while its shard loads may briefly show a newer value and then an older one;
// see Event. Collections have their Type but no Value. Keys of TypeEtcd and the keys of Client.Lock are omitted.
type Mirror struct {
	watcher  *Watcher
	database int
	// shouldKeep reports whether the key of an EventPut belongs in the mirror.
	shouldKeep func(Event) bool
	// loading holds the keys received so far for the shards that are between an EventReset and its EventComplete. Only
	// the method advance uses it.
	loading map[int]shardItems
	// ended is closed when follow has returned.
	ended chan struct{}

	// mu guards the fields below.
	mu sync.RWMutex
	// shards holds the keys of the shards that have been loaded.
	shards map[int]shardItems
	// freshness says when each shard was last confirmed to be up to date. The shards of one watch stream share a
	// shardSet, which holds that time.
	freshness map[int]*shardSet
	changed   chan struct{}
	err       error
}

// shardItems holds the keys of a shard. It may be nil if there are none.
type shardItems map[string]Item

// Mirror loads all keys with a prefix, which must fit into memory, and returns when it has them. They include every
// write that was acknowledged before the call. The mirror then follows the cluster through failures and moves of
// shards, until it or the client is closed.
//
// ctx limits only the loading. If it has no deadline, Mirror fails when nothing has arrived for Options.Timeout.
func (c *Client) Mirror(ctx context.Context, prefix string) (*Mirror, error) {
	c.mistakeLog.warnIf(isPattern(prefix), "Mirror", patternPrefix)
	m, err := c.mirror(ctx, prefix, isOrdinary)
	if err != nil {
		return nil, fmt.Errorf("mirror %q: %w", clip(prefix), err)
	}
	return m, nil
}

// isOrdinary reports whether the key of an EventPut is neither a lock's key nor of TypeEtcd. A mirror cannot follow
// keys of TypeEtcd: some clears do not delete them, and an EventClear does not say whether they were deleted.
func isOrdinary(e Event) bool {
	return e.Type != TypeEtcd && (e.Expires.IsZero() || !lockqueue.IsPlace(e.Key, e.Value))
}

func (c *Client) mirror(ctx context.Context, prefix string, shouldKeep func(Event) bool) (*Mirror, error) {
	initialSet := &shardSet{confirmedAt: time.Now()}
	// Wait here, because the watch's own context is not cancelled with ctx.
	if _, err := c.WaitMap(ctx); err != nil {
		return nil, err
	}
	w, err := c.newWatcher(context.WithoutCancel(ctx), watchSpec{prefix: []byte(prefix), start: flotillav1.WatchFrom_STATE, forMirror: true}, nil)
	if err != nil {
		return nil, err
	}
	m := &Mirror{
		watcher: w, database: c.database, shouldKeep: shouldKeep, loading: make(map[int]shardItems), ended: make(chan struct{}),
		shards: make(map[int]shardItems, len(w.positions)), freshness: make(map[int]*shardSet, len(w.positions)), changed: make(chan struct{}),
	}
	for shard := range w.positions {
		m.freshness[int(shard)] = initialSet
	}
	err = m.load(ctx)
	if err == nil && !c.goBackground(m.follow) {
		err = ErrClosed
	}
	if err != nil {
		w.Close()
		return nil, err
	}
	return m, nil
}

// load returns when each shard of the watch has sent its keys.
func (m *Mirror) load(ctx context.Context) error {
	for len(m.shards) < len(m.watcher.positions) {
		err := m.watcher.client.whileReceiving(ctx, m.advance)
		if errors.Is(err, context.DeadlineExceeded) {
			return interruptedError(err, "the keys could not be loaded"+m.watcher.failureSuffix(), ErrUnavailable)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// follow applies changes until the watch ends.
func (m *Mirror) follow() {
	defer close(m.ended)
	var err error
	for err == nil {
		err = m.advance(context.Background())
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = err
	close(m.changed)
}

// advance waits for the next events of the watch, and applies them together.
func (m *Mirror) advance(ctx context.Context) error {
	for {
		switch item, err := m.watcher.nextItem(ctx); {
		case err != nil:
			return err
		case item.confirmation != nil:
			m.confirm(item.confirmation)
		default:
			m.applyAll(&item)
			return nil
		}
	}
}

func (m *Mirror) confirm(c *confirmation) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.shards.confirmedAt.IsZero() {
		for _, shard := range c.shards.ids {
			m.freshness[shard] = c.shards
		}
	}
	c.shards.confirmedAt = c.time
}

func (m *Mirror) applyAll(item *watchItem) {
	m.mu.Lock()
	defer m.mu.Unlock()
	changed := false
	for _, id := range item.emptyShards {
		changed = changed || len(m.shards[int(id)]) > 0
		m.shards[int(id)] = nil
		delete(m.loading, int(id))
	}
	for _, e := range item.events {
		changed = m.apply(e) || changed
	}
	if changed {
		close(m.changed)
		m.changed = make(chan struct{})
	}
}

// apply carries out an event, and reports whether readers see a difference.
func (m *Mirror) apply(e Event) (changed bool) {
	target := m.shards
	_, isLoading := m.loading[e.Shard]
	if isLoading {
		target = m.loading
	}
	items := target[e.Shard]
	countBefore := len(items)
	switch {
	case e.Kind == EventReset:
		m.loading[e.Shard] = nil
	case e.Kind == EventComplete:
		changed = !maps.EqualFunc(m.shards[e.Shard], items, func(a, b Item) bool { return a.Version == b.Version })
		m.shards[e.Shard] = items
		delete(m.loading, e.Shard)
		return changed
	case e.Kind == EventClear:
		maps.DeleteFunc(items, func(key string, _ Item) bool {
			return strings.HasPrefix(key, e.Prefix) && key >= e.Key && (e.End == "" || key < e.End)
		})
	case e.Kind == EventPut && m.shouldKeep(e):
		if items == nil {
			items = make(shardItems)
			target[e.Shard] = items
		}
		items[e.Key] = Item{Key: e.Key, Value: e.Value, Version: e.Version, Expires: e.Expires, Type: e.Type}
		return !isLoading
	default:
		delete(items, e.Key)
	}
	return !isLoading && len(items) != countBefore
}

// Get returns the item of a key, and whether it exists. The key must include the mirror's prefix. Get sends no request.
// Do not change the item's Value.
func (m *Mirror) Get(key string) (Item, bool) {
	shard := m.watcher.sharding.Shard(keyname.InDatabase(m.database, []byte(key)))
	m.mu.RLock()
	defer m.mu.RUnlock()
	item, found := m.shards[int(shard)][key]
	return item, found
}

// Items returns all keys that the mirror has at one point in time, in ascending order. Do not change their Values.
func (m *Mirror) Items() []Item {
	var snapshot []Item
	m.mu.RLock()
	for _, items := range m.shards {
		snapshot = slices.AppendSeq(snapshot, maps.Values(items))
	}
	m.mu.RUnlock()
	slices.SortFunc(snapshot, func(a, b Item) int { return strings.Compare(a.Key, b.Key) })
	return snapshot
}

// Changed returns a channel that is closed at the next change, or when the mirror has ended. To miss no change, call it
// before you read:
//
//	for m.Err() == nil {
//		changed := m.Changed()
//		configure(m.Items())
//		<-changed
//	}
func (m *Mirror) Changed() <-chan struct{} {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.changed
}

// Age returns how long ago the cluster last confirmed that the mirror was up to date. It sends no request. The mirror has
// every write that was acknowledged before then, except perhaps the very last ones. The confirmation takes time to
// arrive, and for about a second a leader may not know that it was replaced.
//
// Age normally stays below 3 s, even if no key changes. It grows while any shard is out of reach, is loading, or waits
// for the decision of a transaction, and after the mirror has ended. A health check might fail above 10 s.
func (m *Mirror) Age() (age time.Duration) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	now := time.Now()
	for _, set := range m.freshness {
		age = max(age, now.Sub(set.confirmedAt))
	}
	return age
}

// Err returns nil while the mirror follows the cluster, or tries to. Afterwards it returns why the mirror has ended:
// ErrClosed, or a lasting error such as ErrDenied. The mirror then keeps its last keys.
func (m *Mirror) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.err
}

// Close ends the mirror, and waits for its goroutines.
func (m *Mirror) Close() error {
	m.watcher.Close()
	<-m.ended
	return nil
}
