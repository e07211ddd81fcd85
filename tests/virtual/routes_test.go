package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// routesLagMax is "within a second" in docs/reference/routing.md, Follow the routes.
	routesLagMax = time.Second
	// probedLagMax is "a few seconds" in the same section, for a client that gets no announcements.
	probedLagMax = 4 * time.Second
	// truthInterval is the time between two looks at the real leaders.
	truthInterval = 100 * time.Millisecond
)

// followedRoutes holds what Client.Routes has yielded.
type followedRoutes struct {
	client *client.Client
	lagMax time.Duration

	// mu guards routes.
	mu     sync.Mutex
	routes []client.Route
}

// followRoutes runs a loop over Routes until the test ends. It returns after the first routes.
func followRoutes(t *testing.T, kv *client.Client, lagMax time.Duration) *followedRoutes {
	f := &followedRoutes{client: kv, lagMax: lagMax}
	var loop sync.WaitGroup
	t.Cleanup(loop.Wait)
	loop.Go(func() {
		for changes, err := range kv.Routes(t.Context()) {
			if err != nil && t.Context().Err() == nil {
				t.Error(err)
			}
			f.apply(t, changes)
		}
	})
	wait.For(t, "Routes yields", func() bool { return f.all() != nil })
	return f
}

func (f *followedRoutes) apply(t *testing.T, changes []client.Route) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.routes == nil {
		f.routes = changes
		return
	}
	for _, r := range changes {
		if old := f.routes[r.Shard]; old.Group == r.Group && old.Leader == r.Leader && slices.Equal(old.Replicas, r.Replicas) {
			t.Errorf("Routes has yielded %v again", r)
		}
		f.routes[r.Shard] = r
	}
}

func (f *followedRoutes) all() []client.Route {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.routes)
}

// realRoute says who serves a shard, according to that node itself. It is zero if nobody does.
type realRoute struct {
	group, generation uint64
	term              int64
	leader            string
}

// routeAudit compares followed routes with the real ones.
type routeAudit struct {
	*nodetest.Cluster
	t         *testing.T
	followers []*followedRoutes
	// keys has a key for each shard.
	keys []string
	// unplugged lists the nodes that cannot be asked.
	unplugged []int
	real      []realRoute
	// since is, for each shard, one truthInterval before its real route was first seen. The time of the previous look would
	// not do: if the test has waited for something else meanwhile, a change of a moment ago would count as old.
	since []time.Time
}

func newRouteAudit(t *testing.T, c *nodetest.Cluster, followers ...*followedRoutes) *routeAudit {
	sharding := cluster.ShardingOf(c.Map())
	a := &routeAudit{Cluster: c, t: t, followers: followers, keys: make([]string, sharding.Shards),
		real: make([]realRoute, sharding.Shards), since: make([]time.Time, sharding.Shards)}
	for i := 0; slices.Contains(a.keys, ""); i++ {
		key := fmt.Sprint("key", i)
		a.keys[sharding.Shard([]byte(key))] = key
	}
	return a
}

// look asks each node which shards it serves.
func (a *routeAudit) look() {
	began := time.Now()
	routes := make([]realRoute, len(a.real))
	for _, i := range a.RunningNodes() {
		if slices.Contains(a.unplugged, i) {
			continue
		}
		ctx, cancel := context.WithTimeout(a.t.Context(), truthInterval)
		// A node that has just come back may not respond yet. Its shards then count as not served.
		report, _ := a.ClusterClient(i).GetNodeReport(ctx, &flotillav1.GetNodeReportRequest{Shards: true})
		cancel()
		terms := make(map[uint64]int64)
		for _, g := range report.GetGroups() {
			terms[g.Id] = g.Term
		}
		for _, s := range report.GetShards() {
			r, known := realRoute{s.Group, s.Generation, terms[s.Group], a.Nodes[i].Name}, routes[s.Shard]
			isNewer := r.generation > known.generation || (r.generation == known.generation && r.term > known.term)
			if isNewer && (s.State == "owned" || s.State == "exporting") {
				routes[s.Shard] = r
			}
		}
	}
	for shard, r := range routes {
		if r != a.real[shard] {
			a.real[shard], a.since[shard] = r, began.Add(-truthInterval)
		}
	}
}

// check fails the test if a follower lacks a real route that is old enough. It reports whether all routes were.
func (a *routeAudit) check(phase string) (isComplete bool) {
	a.t.Helper()
	isComplete = true
	for n, f := range a.followers {
		// The routes are read before the look, so that a change in between counts as new.
		readAt, followed := time.Now(), f.all()
		located := make([]client.Route, len(followed))
		for shard, r := range followed {
			if r.Leader.ID != 0 && f.lagMax == routesLagMax {
				ctx, cancel := context.WithTimeout(a.t.Context(), time.Millisecond)
				r, _ = f.client.Locate(ctx, a.keys[shard])
				cancel()
			}
			located[shard] = r
		}
		a.look()
		for shard, want := range a.real {
			if want.leader == "" || readAt.Sub(a.since[shard]) < f.lagMax {
				isComplete = false
				continue
			}
			for call, got := range map[string]client.Route{"Routes": followed[shard], "Locate": located[shard]} {
				if got.Shard != shard || uint64(got.Group) != want.group || got.Leader.Name != want.leader {
					a.t.Fatalf("%s: %s of client %d has %+v, but shard %d has been at %+v for %v", phase, call, n, got, shard, want, readAt.Sub(a.since[shard]))
				}
			}
		}
	}
	return isComplete
}

// after injects a fault, and checks the followers until all shards have been served for long enough.
func (a *routeAudit) after(phase string, inject func()) {
	a.t.Helper()
	a.look()
	inject()
	for began := time.Now(); !a.check(phase) || time.Since(began) < routesLagMax; time.Sleep(truthInterval) {
		if time.Since(began) > recoveryMax {
			a.t.Fatalf("%s: not all shards are served: %+v", phase, a.real)
		}
	}
}

func (a *routeAudit) leaderOf(shard int) int {
	return slices.IndexFunc(a.Nodes, func(n *cluster.Node) bool { return n.Name == a.real[shard].leader })
}

func (a *routeAudit) freeze(i int) {
	a.unplugged = append(a.unplugged, i)
	a.Unplug(i)
}

func (a *routeAudit) thaw() {
	a.unplugged = nil
	a.Heal()
}

// move orders a shard to the next group, and returns as soon as that serves it.
func (a *routeAudit) move(shard int) {
	from := a.real[shard].group
	to := 2 + (from-1)%uint64(len(a.Map().Groups)-1)
	wait.NoError(a.t, func() error {
		_, err := a.ClusterClient(a.leaderOf(shard)).MoveShard(a.t.Context(), &flotillav1.MoveShardRequest{Shard: uint64(shard), ToGroup: to})
		return err
	})
	for began := time.Now(); a.real[shard].group != to; time.Sleep(truthInterval) {
		if a.check("during a move"); time.Since(began) > recoveryMax {
			a.t.Fatalf("shard %d has not moved to group %d", shard, to)
		}
	}
}

// fixedMaps is a source of maps that never gets a new one.
type fixedMaps struct{ m *shardmap.Map }

func (f fixedMaps) Current() *shardmap.Map { return f.m }
func (fixedMaps) Changed() <-chan struct{} { return nil }
func (fixedMaps) Refresh(uint64)           {}

// clientWith returns a client with the given options. The servers and the dialer have defaults.
func clientWith(t *testing.T, c *nodetest.Cluster, o client.Options) *client.Client {
	if o.Maps == nil && o.Servers == nil {
		o.Servers = c.Servers()
	}
	if o.Dialer == nil {
		o.Dialer = &client.GRPCDialer{Options: []grpc.DialOption{c.DialOption()}}
	}
	kv, err := client.New(o)
	mustSucceed(t, err)
	t.Cleanup(func() { kv.Close() })
	return kv
}

func currentMaps(t *testing.T, c *nodetest.Cluster) fixedMaps {
	m, err := c.Client().WaitMap(t.Context())
	mustSucceed(t, err)
	return fixedMaps{m}
}

// The clients send no requests. The first has its map from the node that freezes. The second never gets a new map, so it
// learns of a move only from announcements.
func TestRoutesFollowKillsFreezesAndMoves(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 3})
		seed := c.LeaderOf("key")
		silent := followRoutes(t, c.Client(seed), routesLagMax)
		a := newRouteAudit(t, c, silent, followRoutes(t, clientWith(t, c, client.Options{Maps: currentMaps(t, c)}), routesLagMax))
		a.after("the seed freezes", func() { a.freeze(seed) })
		a.after("a shard moves", func() { a.move(0) })
		wait.For(t, "the client gets the map from another node", func() bool { return silent.client.Map().Shards[0].Generation > 1 })
		a.after("the seed thaws", a.thaw)
		c.Settle()
		a.look()
		victim := a.leaderOf(0)
		a.after("a leader is killed", func() { c.Kill(victim) })

		before := silent.client.Stats()
		route, err := silent.client.Locate(t.Context(), a.keys[0])
		mustSucceed(t, err)
		_, err = silent.client.Put(t.Context(), a.keys[0], nil)
		mustSucceed(t, err)
		after := silent.client.Stats()
		if before.Requests > 0 || len(after.Nodes) != 1 || after.Nodes[0].Node != route.Leader {
			t.Errorf("the counters are %+v before a write and %+v after it; want only requests for that write, at %v", before, after, route.Leader)
		}
	})
}

func TestRoutesWithoutAnnouncements(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 2})
		onlyCalls := struct{ client.Dialer }{&client.GRPCDialer{Options: []grpc.DialOption{c.DialOption()}}}
		kv := clientWith(t, c, client.Options{Maps: currentMaps(t, c), Dialer: onlyCalls})
		route, err := kv.Locate(t.Context(), "key")
		if leader := c.LeaderOf("key"); err != nil || route.Leader.Addr != c.GRPC(leader) {
			t.Fatalf("got %+v (%v), want the leader %s", route, err, c.GRPC(leader))
		}
		a := newRouteAudit(t, c, followRoutes(t, kv, probedLagMax))
		wantIdleGroups(t, c, func() {})
		a.after("a leader freezes", func() { a.freeze(a.leaderOf(0)) })
	})
}

// wantIdleGroups waits until all data groups sleep, and fails if one wakes up during an action or the seconds after it.
func wantIdleGroups(t *testing.T, c *nodetest.Cluster, action func()) {
	t.Helper()
	// The node has a replica of each group. That of the config group may wake up for its own reasons.
	isIdle := func() bool { return c.Metric(0, "flotilla_groups_awake") <= 1 }
	wait.For(t, "the groups sleep", func() bool { return c.Metric(0, "flotilla_groups_awake") == 0 })
	action()
	for range 10 {
		if !isIdle() {
			t.Fatal("the groups have woken up")
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// Each group has one replica, so a node knows the other leaders only from their nodes.
func TestANodePassesOnTheAnnouncementsOfOthers(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(2, cluster.Shape{Shards: 2, Groups: 2, Replicas: 1})
		ctx, cancel := context.WithTimeout(t.Context(), recoveryMax)
		defer cancel()
		service := flotillav1.NewLeadersClient(c.Conn(0))
		stream, err := service.WatchLeaders(ctx, &flotillav1.WatchLeadersRequest{ClusterId: "other"})
		mustSucceed(t, err)
		failsWith(t, streamError(stream.Recv), "another cluster")

		stream, err = service.WatchLeaders(ctx, new(flotillav1.WatchLeadersRequest))
		mustSucceed(t, err)
		leaders, otherID := make(map[uint64]uint64), c.ID(1)
		waitUntilOtherLeads := func(want bool) {
			for (leaders[2] == otherID || leaders[3] == otherID) != want {
				update, err := stream.Recv()
				mustSucceed(t, err)
				for _, l := range update.Leaders {
					leaders[l.Group] = l.Node
				}
			}
		}
		waitUntilOtherLeads(true)
		c.Kill(1)
		waitUntilOtherLeads(false)
		c.Start(1)
		waitUntilOtherLeads(true)
	})
}

func TestLocateForEveryKindOfClientAndKey(t *testing.T) {
	t.Parallel()
	for _, hash := range []string{"xxhash", "slots"} {
		t.Run(hash, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(1, cluster.Shape{Shards: 64, Groups: 2, Hash: hash})
				_, err := connTo(c, 0).do("ACL", "SETUSER", "nobody", "on", ">secret")
				mustSucceed(t, err)
				admin, restricted := c.Client(), clientWith(t, c, client.Options{User: "nobody", Password: "secret"})
				wantIdleGroups(t, c, func() { followRoutes(t, restricted, routesLagMax) })
				for _, database := range []int{0, 5} {
					checkShardsOfKeys(t, restricted.Database(database), admin.Database(database))
				}
				checkRefusalsOfLocate(t, c)
			})
		})
	}
}

// checkShardsOfKeys has the client admin write keys, and looks for them in the shards that the client kv has named.
func checkShardsOfKeys(t *testing.T, kv, admin *client.Client) {
	keys := []string{"plain", "a{tag}", "b{tag}", "{}empty", "open{", "\x00\xff", strings.Repeat("k", 60_000)}
	var leader client.Node
	for _, key := range keys {
		route, err := kv.Locate(t.Context(), key)
		mustSucceed(t, err)
		_, err = admin.Put(t.Context(), key, nil)
		mustSucceed(t, err)
		count, err := admin.Count(t.Context(), client.InShard(route.Shard), client.Prefix(key))
		if leader = route.Leader; count != 1 || err != nil || !slices.Equal(route.Replicas, []client.Node{leader}) {
			t.Errorf("%.20q has the route %+v, but that shard has %d such keys (%v)", key, route, count, err)
		}
	}
	keys = append(keys, keys[0])
	if byNode, err := kv.GroupByNode(t.Context(), keys...); err != nil || len(byNode) != 1 || !slices.Equal(byNode[leader], keys) {
		t.Errorf("GroupByNode gives %.20q (%v), want all keys in order at %v", byNode[leader], err, leader)
	}
}

func checkRefusalsOfLocate(t *testing.T, c *nodetest.Cluster) {
	kv, closed := c.Client(), c.Client()
	_, err := closed.Locate(t.Context(), "key")
	mustSucceed(t, errors.Join(err, closed.Close()))
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	unconnected := clientWith(t, c, client.Options{Maps: fixedMaps{}, Timeout: time.Second})
	for i, test := range []struct {
		ctx  context.Context
		kv   *client.Client
		key  string
		want error
	}{
		{t.Context(), kv, "", client.ErrInvalid},
		{t.Context(), kv.Database(1), "", client.ErrInvalid},
		{t.Context(), kv, strings.Repeat("k", client.KeyBytesMax+1), client.ErrInvalid},
		{t.Context(), kv, "\xff\xfeflot\x00\xffreserved", client.ErrInvalid},
		{t.Context(), kv.Database(16), "key", client.ErrInvalid},
		{t.Context(), closed, "key", client.ErrClosed},
		{cancelled, kv, "key", context.Canceled},
		{t.Context(), unconnected, "key", client.ErrUnavailable},
	} {
		_, locateErr := test.kv.Locate(test.ctx, test.key)
		_, groupErr := test.kv.GroupByNode(test.ctx, "key", test.key)
		errs := []error{locateErr, groupErr}
		if test.key == "key" {
			for _, err := range test.kv.Routes(test.ctx) {
				errs = append(errs, err)
				break
			}
		}
		for _, err := range errs {
			if !errors.Is(err, test.want) {
				t.Errorf("case %d: got %v, want %v", i, err, test.want)
			}
		}
	}
	if byNode, err := kv.GroupByNode(t.Context()); err != nil || len(byNode) > 0 {
		t.Errorf("without keys: got %v (%v)", byNode, err)
	}
	var last error
	for _, last = range kv.Routes(t.Context()) {
		kv.Close()
	}
	if stats := unconnected.Stats(); !errors.Is(last, client.ErrClosed) || stats.Requests > 0 {
		t.Errorf("after Close, Routes ends with %v; a client without a map has the counters %+v", last, stats)
	}
}

// A client that has stopped following must not trust what was announced before.
func TestLocateAfterAPauseAndWithoutALeader(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		kv, first := clientWith(t, c, client.Options{Timeout: 3 * time.Second}), c.LeaderOf("key")
		for range kv.Routes(t.Context()) {
			break
		}
		time.Sleep(time.Second)
		c.Kill(first)
		second := c.LeaderOf("key")
		if route, err := kv.Locate(t.Context(), "key"); err != nil || route.Leader.Addr != c.GRPC(second) {
			t.Fatalf("got %+v (%v), want the leader %s", route, err, c.GRPC(second))
		}
		c.Kill(second)
		time.Sleep(failoverMax)
		if route, err := kv.Locate(t.Context(), "key"); !errors.Is(err, client.ErrUnavailable) || route.Leader.ID != 0 || len(route.Replicas) != 3 {
			t.Errorf("without a majority: got %+v (%v), want three replicas, no leader and ErrUnavailable", route, err)
		}
	})
}

// The followers freeze, so they cannot withdraw their announcements.
func TestRoutesNoticeAnIdleLeaderWithoutAMajority(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 3})
		c.Settle()
		onlyCalls := struct{ client.Dialer }{&client.GRPCDialer{Options: []grpc.DialOption{c.DialOption()}}}
		listening := followRoutes(t, c.Client(), routesLagMax)
		probing := followRoutes(t, clientWith(t, c, client.Options{Maps: currentMaps(t, c), Dialer: onlyCalls}), probedLagMax)
		route, err := listening.client.Locate(t.Context(), "key")
		mustSucceed(t, err)
		leader := c.LeaderOf("key")
		wantNoLeader := func(when string, f *followedRoutes) {
			t.Helper()
			if got := f.all()[route.Shard].Leader; got.ID != 0 {
				t.Fatalf("%s, Routes names the leader %s", when, got.Name)
			}
		}
		wantIdleGroups(t, c, func() {})
		c.Unplug((leader + 1) % 3)
		c.Unplug((leader + 2) % 3)
		time.Sleep(routesLagMax)
		wantNoLeader("after a second", listening)

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if got, err := listening.client.Locate(ctx, "key"); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Locate returns %+v (%v), want ErrUnavailable", got, err)
		}
		wantNoLeader("without announcements", probing)
		if c.Metric(leader, "flotilla_groups_led") == 0 {
			t.Error("the leader has stepped down, so its group has woken up")
		}
		if _, err := connTo(c, leader).do("SET key 1"); err == nil {
			t.Fatal("a write has succeeded without a majority")
		}
		wantNoLeader("after the leader has stepped down", listening)
		c.Heal()
		wait.For(t, "Routes names a leader again", func() bool { return listening.all()[route.Shard].Leader.ID != 0 })
	})
}
