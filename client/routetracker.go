package client

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol/leaders"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// followAfterLocate is how long the client follows the cluster after a call of Locate or GroupByNode.
	followAfterLocate = time.Minute
	// announcementWait is how long the client waits for an announcement before it sends a probe.
	announcementWait = 500 * time.Millisecond
	// probeRoundMin is the time between two rounds of probes. A large round lengthens it to probeSpacing for each
	// probe, so that a cluster with many groups is not flooded.
	probeRoundMin = time.Second
	probeSpacing  = 20 * time.Millisecond
)

// routeTracker keeps the client's routes (the group and leader of each shard) up to date while the application uses Locate
// or Routes. Otherwise the router, which holds them, learns only from the shard map and from responses. The tracker passes
// it the leaders that nodes announce, and sends probes (requests that only find a leader) where that is not enough.
type routeTracker struct {
	client *Client
	// changed fires when the routes may have changed, and when a probe has ended.
	changed wakeup.Broadcast
	// wake tells run that the application's interest has changed.
	wake      chan struct{}
	startOnce sync.Once
	listeners listeners
	prober    prober

	// mu guards the fields below.
	mu sync.Mutex
	// iterators counts the running loops over Routes, and locators the running calls of Locate and GroupByNode.
	iterators, locators int
	// lingerUntil is followAfterLocate after the last of those calls.
	lingerUntil time.Time
}

func (t *routeTracker) init(c *Client) {
	t.client = c
	t.wake = make(chan struct{}, 1)
	t.listeners.client = c
	t.prober.client = c
	t.prober.onEnd = t.changed.Fire
}

// addIterator makes the client follow the cluster until the result is called.
func (t *routeTracker) addIterator() (remove func()) {
	add := func(delta int) {
		t.mu.Lock()
		t.iterators += delta
		t.mu.Unlock()
		t.wakeUp()
	}
	add(1)
	return func() { add(-1) }
}

// addLocator makes the client follow the cluster until followAfterLocate after the result is called.
func (t *routeTracker) addLocator() (remove func()) {
	add := func(delta int) {
		t.mu.Lock()
		now := time.Now()
		wasLingering := now.Before(t.lingerUntil)
		t.locators += delta
		t.lingerUntil = now.Add(followAfterLocate)
		t.mu.Unlock()
		if !wasLingering {
			t.wakeUp()
		}
	}
	add(1)
	return func() { add(-1) }
}

func (t *routeTracker) wakeUp() {
	t.startOnce.Do(func() { t.client.goBackground(t.run) })
	wakeup.Send(t.wake)
}

// interest reports whether the client must follow the cluster, and whether for Routes. If lingering is positive, the
// answer may change after that time without a wake-up.
func (t *routeTracker) interest() (isFollowing, hasIterators bool, lingering time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	lingering = time.Until(t.lingerUntil)
	return t.iterators > 0 || t.locators > 0 || lingering > 0, t.iterators > 0, lingering
}

// run follows the cluster whenever the application is interested, until the client is closed. The client has a map.
func (t *routeTracker) run() {
	ctx := t.client.ctx
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		if isFollowing, _, _ := t.interest(); isFollowing {
			t.follow(ctx)
		}
	}
}

// follow passes announcements to the router and sends probes, until the application is no longer interested.
func (t *routeTracker) follow(ctx context.Context) {
	announced := new(leaders.Table)
	ctx, cancel := context.WithCancel(ctx)
	var listening sync.WaitGroup
	listening.Go(func() { t.listeners.run(ctx, announced) })
	defer listening.Wait()
	defer cancel()
	defer t.announce(new(leaders.Table))

	m := t.client.Map()
	shards := everyShard(m)
	nextRoundAt := time.Now().Add(t.probeDelay())
	for {
		announcedChanged, routesChanged := announced.Changed(), t.changed.Wait()
		isFollowing, hasIterators, lingering := t.interest()
		if !isFollowing {
			return
		}
		t.announce(announced)
		var nextRound, lingerEnd <-chan time.Time
		if due, mayBecomeDue := t.dueProbes(shards, hasIterators); mayBecomeDue {
			if !time.Now().Before(nextRoundAt) {
				t.prober.probe(due)
				nextRoundAt = time.Now().Add(max(probeRoundMin, time.Duration(len(due))*probeSpacing))
			}
			nextRound = time.After(time.Until(nextRoundAt))
		}
		if lingering > 0 {
			lingerEnd = time.After(lingering)
		}
		if tick.Sleep(ctx, routesPause) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		case <-announcedChanged:
		case <-routesChanged:
		case <-nextRound:
		case <-lingerEnd:
		}
	}
}

// announce passes the content of a table to the router, and withdraws all other leaders.
func (t *routeTracker) announce(announced *leaders.Table) {
	state := announced.State()
	var m *shardmap.Map
	t.client.step(func(r *routing.Router, _ time.Time) {
		table := r.Table()
		if m = table.Map(); m == nil {
			return
		}
		for _, g := range m.Groups {
			leader := state.Leader(g.ID)
			table.AnnounceLeader(g.ID, leader.Node, leader.Term)
		}
		for _, owner := range state.Owners {
			table.AnnounceOwner(owner.Shard, owner.Assignment)
		}
	})
	if m != nil {
		announced.Prune(m)
	}
}

func (t *routeTracker) probeDelay() time.Duration {
	if t.listeners.canListen() {
		return announcementWait
	}
	return 0
}

// dueProbes returns the shards to probe, because no announcement will correct their routes. mayBecomeDue is false if none
// can become due until the routes change. A group whose replicas report no leader gets no probes, because probes from many
// clients would only burden it.
func (t *routeTracker) dueProbes(shards []shardmap.ShardID, hasIterators bool) (due []shardmap.ShardID, mayBecomeDue bool) {
	view := t.view(shards)
	if view.shardMap == nil {
		return nil, false
	}
	expectsAnnouncements := t.listeners.canListen()
	needsProbes := func(l routing.Leadership) bool {
		isKnown := l.Leader.Addr != ""
		if l.IsAnnounced {
			// A failed request has made the router doubt the announced leader.
			return !isKnown
		}
		return hasIterators && (isKnown || !expectsAnnouncements)
	}
	for _, shard := range view.onePerGroup(shards, needsProbes) {
		mayBecomeDue = true
		l := view.leaders[view.owners[shard]]
		if l.Leader.Addr == "" || view.takenAt.Sub(l.AnsweredAt) >= probeRoundMin/2 {
			due = append(due, shard)
		}
	}
	return append(due, view.hinted...), mayBecomeDue || len(view.hinted) > 0
}

// view copies the routes of some shards.
func (t *routeTracker) view(shards []shardmap.ShardID) (v routeView) {
	t.client.step(func(r *routing.Router, now time.Time) { v = newRouteView(r.Table(), now, shards) })
	return v
}

// waitMap is like Client.WaitMap, but fails if the client is closed or ctx has ended, even if there is a map.
func (t *routeTracker) waitMap(ctx context.Context) (*shardmap.Map, error) {
	if t.client.ctx.Err() != nil {
		return nil, ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return t.client.WaitMap(ctx)
}

// locate waits until the leaders of some keys are known. It returns their routes, and the shard of each key. After a
// timeout it returns these too, as far as they are known.
func (t *routeTracker) locate(ctx context.Context, database int, keys []string) (routeView, []shardmap.ShardID, error) {
	names, err := storedNames(database, keys)
	if err != nil {
		return routeView{}, nil, err
	}
	ctx, cancel := t.client.withDefaultTimeout(ctx)
	defer cancel()
	m, err := t.waitMap(ctx)
	if err != nil {
		return routeView{}, nil, err
	}
	shards := make([]shardmap.ShardID, len(names))
	for i, name := range names {
		shards[i] = m.Sharding().Shard(name)
	}
	defer t.addLocator()()
	probeAt := time.Now().Add(t.probeDelay())
	for {
		changed := t.changed.Wait()
		view := t.view(shards)
		unsettled := view.unsettled(shards)
		if view.shardMap != nil && len(unsettled) == 0 {
			return view, shards, nil
		}
		if !time.Now().Before(probeAt) {
			t.prober.probe(unsettled)
			probeAt = time.Now().Add(announcementWait)
		}
		select {
		case <-changed:
		case <-time.After(time.Until(probeAt)):
		case <-t.client.ctx.Done():
			return routeView{}, nil, ErrClosed
		case <-ctx.Done():
			return view, shards, t.noLeaderError(ctx, view, unsettled)
		}
	}
}

// noLeaderError explains why the wait for the leaders of some shards has been in vain.
func (t *routeTracker) noLeaderError(ctx context.Context, view routeView, unsettled []shardmap.ShardID) error {
	if view.shardMap == nil {
		return interruptedError(ctx.Err(), routing.CauseNoMap.String(), ErrUnavailable)
	}
	shard := unsettled[0]
	text := fmt.Sprintf("no leader of group %d is known", view.owners[shard])
	if view.owners[shard] == 0 {
		text = routing.CauseNobody.String()
	}
	if cause := t.prober.lastFailure(shard); cause != nil {
		return interruptedError(ctx.Err(), text+": "+cause.Error(), ErrUnavailable, cause)
	}
	return interruptedError(ctx.Err(), text, ErrUnavailable)
}

// storedNames checks keys as a request does, and returns the names under which a database stores them.
func storedNames(database int, keys []string) ([][]byte, error) {
	mapper := keyMapper{database: database}
	names := bytesOfAll(keys)
	var err error
	for i := range names {
		mapper.mapKey(&names[i])
		err = cmp.Or(err, checkSizes(names[i], nil))
	}
	return names, cmp.Or(mapper.err(), err)
}
