package contended

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Options configures a load.
type Options struct {
	// Nodes has the node of each site. There must be at least two.
	Nodes []int
	// Period is the time between two bursts of the callers of one role and site.
	Period time.Duration
	// LatenessMax is how long a Txn may outlast its context. 0 means unlimited.
	LatenessMax time.Duration
	Seed        uint64
}

// role is a kind of caller.
type role struct {
	name    string
	perSite int
	writes  bool
	call    func(*caller) error
}

// roles returns all roles. The readers of one router have more than the 128 operations from which reads share bundles.
func roles() []role {
	return []role{
		{name: "transfer", perSite: 16, writes: true, call: (*caller).transfer},
		{name: incrementer, perSite: 14, writes: true, call: (*caller).increment},
		{name: "put", perSite: 8, writes: true, call: (*caller).putHotRecord},
		{name: "pipeline", perSite: 4, writes: true, call: (*caller).sendPipeline},
		{name: "read", perSite: 16, call: (*caller).readWithTxn},
		{name: "mget", perSite: 16, call: (*caller).readWithMGET},
	}
}

const (
	// quietPeriods is how many periods one site does not write.
	quietPeriods = 8
	// violationsMax limits the violations that are reported.
	violationsMax = 10
)

// Load is a running load.
type Load struct {
	t       testing.TB
	options Options
	began   time.Time
	// tags has a hash tag for each of three groups, in the order of their IDs.
	tags     []string
	callers  []*caller
	records  records
	counters counters
	accounts accounts

	stop    context.CancelFunc
	running sync.WaitGroup

	// mu guards the fields below.
	mu             sync.Mutex
	counts         Counts
	violationCount int
}

// Counts says what a load has exercised.
type Counts struct {
	// The Go clients have sent so many requests of these kinds.
	StaleFetches, ReadBundles, WriteBundles int
	// Updates counts the calls of Update, and Attempts the runs of their functions.
	Updates, Attempts int
	// Applied, NotApplied and Expired count the answers of Outcome.
	Applied, NotApplied, Expired int
	Succeeded, Failed, Denied    int
	// Undone counts the writes that have changed nothing, because one of their operations has failed.
	Undone int
}

// Start starts a load on a cluster with at least three data groups. The test must call Finish.
func Start(t testing.TB, c *cluster.Cluster, o Options) *Load {
	t.Helper()
	l := &Load{t: t, options: o, tags: tagsOfGroups(c)}
	for site, node := range o.Nodes {
		kv := l.newClient(c, node)
		for roleIndex, r := range roles() {
			for i := range r.perSite {
				l.callers = append(l.callers, &caller{
					Load: l, role: r, name: fmt.Sprint(r.name, "-", site, "-", i), index: len(l.callers), site: site,
					burst: uint64(site*len(roles()) + roleIndex), random: rand.New(rand.NewPCG(o.Seed, uint64(len(l.callers)))),
					kv: kv, server: serverFor(c, node, !r.writes && i%4 == 0),
				})
			}
		}
	}
	l.addUsers(c)
	names := l.callers[0].kv.Txn()
	for _, c := range l.callers {
		names.Then(client.PutOp(c.nameKey(), []byte(c.name)))
	}
	if _, err := names.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(t.Context())
	l.began, l.stop = time.Now(), stop
	t.Cleanup(l.stopCallers)
	for _, c := range l.callers {
		l.running.Go(func() { c.run(ctx) })
	}
	return l
}

func tagsOfGroups(c *cluster.Cluster) []string {
	const firstDataGroup = 2
	m, tags := c.Map(), make([]string, 3)
	for i := range 1000 {
		tag := fmt.Sprintf("{%d}", i)
		if n := int(m.Shards[cluster.ShardingOf(m).Shard([]byte(tag))].Group) - firstDataGroup; n < len(tags) {
			tags[n] = tag
		}
	}
	return tags
}

// newClient returns a client in the zone of a node, whose requests are counted.
func (l *Load) newClient(c *cluster.Cluster, node int) *client.Client {
	options := []grpc.DialOption{c.DialOption(), grpc.WithChainStreamInterceptor(l.intercept)}
	kv, err := client.New(client.Options{
		Servers: c.Servers(), PreferZone: c.Nodes[node].Zone, Timeout: wait.Deadline, Dialer: &client.GRPCDialer{Options: options},
	})
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { kv.Close() })
	return kv
}

// HotKeys returns a key in each shard that has hot keys.
func (l *Load) HotKeys() []string { return l.tags }

// WaitProgress waits until each caller has completed two more calls without an error.
func (l *Load) WaitProgress() {
	l.t.Helper()
	wanted := make([]int64, len(l.callers))
	for i, c := range l.callers {
		wanted[i] = c.successCount.Load() + 2
	}
	for i, c := range l.callers {
		wait.For(l.t, "calls of "+c.name, func() bool { return c.successCount.Load() >= wanted[i] })
	}
}

// Finish stops the callers, and checks the data and the histories. It also fails the test if the load has not reached
// one of the paths that it is made for.
func (l *Load) Finish() Counts {
	l.t.Helper()
	l.stopCallers()
	l.checkFinalState()
	l.checkHistories()
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.counts
	l.t.Logf("in %v: %+v", time.Since(l.began).Round(time.Second), n)
	if min(n.StaleFetches, n.ReadBundles, n.WriteBundles, n.Applied+n.NotApplied, n.Denied) == 0 {
		l.t.Errorf("want stale fetches, both kinds of bundles, unknown outcomes and denials, got %+v", n)
	}
	return n
}

func (l *Load) stopCallers() {
	l.stop()
	l.running.Wait()
}

func (l *Load) checkFinalState() {
	ctx, first := l.t.Context(), l.callers[0]
	reads := []read{l.counterRead(), l.finalAccountRead()}
	for id := range recordCount {
		reads = append(reads, first.recordRead(id))
	}
	for _, c := range l.callers {
		reads = append(reads, read{keys: []string{c.tallyKey()}, check: func(values []string) { c.checkTally(l.number(values[0])) }})
	}
	if err := first.get(ctx, reads); err != nil {
		l.t.Errorf("the final read: %v", err)
	}
}

func (l *Load) count(f func(*Counts)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.counts)
}

func (l *Load) violation(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.violationCount++; l.violationCount <= violationsMax {
		l.t.Errorf("seed %d, at %v: %s", l.options.Seed, time.Since(l.began), fmt.Sprintf(format, args...))
	}
}

// run makes a call in each period. Callers with the same burst choose the same moment in it.
func (c *caller) run(ctx context.Context) {
	defer c.disconnect()
	period := c.options.Period
	for {
		n := time.Since(c.began)/period + 1
		offset := time.Duration(rand.New(rand.NewPCG(c.options.Seed+uint64(n), c.burst)).Int64N(int64(period)))
		if tick.Sleep(ctx, time.Until(c.began.Add(n*period+offset))) != nil {
			return
		}
		if c.role.writes && int(n/quietPeriods)%len(c.options.Nodes) == c.site {
			continue
		}
		if err := c.role.call(c); err != nil {
			c.count(func(n *Counts) { n.Failed++ })
			continue
		}
		c.successCount.Add(1)
		c.count(func(n *Counts) { n.Succeeded++ })
	}
}
