package virtual

import (
	"context"
	"flag"
	"fmt"
	"hash/crc32"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

var tripRowsFlag = flag.String("rows", "", "measure only the round trips of the rows that match this regular expression")

const (
	// zoneRoundTrip is the time of a round trip between two zones.
	zoneRoundTrip = 80 * time.Millisecond
	// localShare is what a round trip within a zone adds to one between zones.
	localShare = float64(2*memnet.Latency) / float64(zoneRoundTrip)
	// tripTolerance is how far a count may be from its row. It is less than one message between zones.
	tripTolerance = 0.3
	// waiterSetUpMax is the time after which a call that waits has sent all its requests.
	waiterSetUpMax = 12 * zoneRoundTrip
)

// tripRow is an operation with the round trips between zones that its caller waits for.
type tripRow struct {
	name string
	// near is the count if the leaders are in the client's zone, and far if they are in another one.
	near, far float64
	// run performs the operation. If it has to prepare something, it calls tripLab.begin after that.
	run func(*tripLab)
}

// tripLab is a cluster with one node in each of three zones, and its clients. The first node leads all groups.
type tripLab struct {
	*nodetest.Cluster
	t   *testing.T
	ctx context.Context
	// local is the node in the clients' zone.
	local int
	// kv has the default options, and zoned has PreferZone.
	kv, zoned *client.Client
	redis     *conn
	etcd      *grpc.ClientConn
	// tags has a {tag} of each group, in the order of their IDs.
	tags []string

	// row is the name of the current row.
	row string
	// prefix is unique to the row, and has no tag. The keys a and b begin with it, and have the tags of two groups.
	prefix, a, b string
	began        time.Time
	// took is the row's result, or 0 while its time is running.
	took time.Duration
}

// checkRoundTrips measures each row with near and with far leaders. A count that is too low fails too, so that the rows
// stay true.
func checkRoundTrips(t *testing.T, rows []tripRow) { checkRoundTripsWithShards(t, 16, rows) }

func checkRoundTripsWithShards(t *testing.T, shards int, rows []tripRow) {
	t.Parallel()
	selected := regexp.MustCompile(*tripRowsFlag)
	for local, place := range []string{"near", "far"} {
		t.Run(place, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				l := newTripLab(t, c, shards, local)
				for _, row := range rows {
					if !selected.MatchString(row.name) {
						continue
					}
					got, want := l.measure(row), []float64{row.near, row.far}[local]
					if got < want-tripTolerance || got > want*(1+localShare)+tripTolerance {
						t.Errorf("%s: %.2f round trips, want %v", row.name, got, want)
					} else if testing.Verbose() {
						t.Logf("%6.2f  %s", got, row.name)
					}
				}
			})
		})
	}
}

func newTripLab(t *testing.T, c *nodetest.Cluster, shards, local int) *tripLab {
	addInZones(c, "a", "b", "c")
	c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
	c.Bootstrap(3, cluster.Shape{Shards: shards, Groups: 2})
	c.SetSetting("leader-zone", "a")
	l := &tripLab{Cluster: c, t: t, ctx: t.Context(), local: local, tags: keyOfEachGroup(c), redis: connTo(c, local)}
	for _, tag := range l.tags {
		wait.For(t, "the first node leads", func() bool { return c.LeaderOf(tag) == 0 })
	}
	c.Settle()
	l.kv, l.zoned = c.Client(local), c.ClientInZone(c.Nodes[local].Zone)
	l.etcd = c.ConnWithTLS(c.Etcd(local), nil)
	c.SetDelay(zoneRoundTrip / 2)
	for i, n := range c.Nodes {
		if i != local {
			c.Net.SetDelay(embedded.ClientHost, n.Host, zoneRoundTrip/2)
			c.Net.SetDelay(n.Host, embedded.ClientHost, zoneRoundTrip/2)
		}
	}
	// Open the connections.
	for _, tag := range l.tags {
		l.ok(l.kv.Put(l.ctx, tag, nil))
		l.ok(l.zoned.Put(l.ctx, tag, nil))
		l.ok(l.zoned.Get(l.ctx, tag))
		l.send("SET " + tag + " 1")
	}
	return l
}

func (l *tripLab) measure(row tripRow) (roundTrips float64) {
	l.row, l.prefix = row.name, fmt.Sprintf("%08x:", crc32.ChecksumIEEE([]byte(row.name)))
	l.a, l.b = l.prefix+l.tags[0], l.prefix+l.tags[1]
	l.begin()
	row.run(l)
	l.end()
	return float64(l.took) / float64(zoneRoundTrip)
}

// begin starts the row's time anew, once the messages that follow earlier replies have arrived.
func (l *tripLab) begin() {
	time.Sleep(3 * zoneRoundTrip / 2)
	l.began, l.took = time.Now(), 0
}

// end stops the row's time, so that the row can clean up.
func (l *tripLab) end() {
	if l.took == 0 {
		l.took = max(time.Since(l.began), 1)
	}
}

// ok takes the results of a call, and fails the test if the last one is an error.
func (l *tripLab) ok(results ...any) {
	if err, failed := results[len(results)-1].(error); failed {
		l.t.Errorf("%s: %v", l.row, err)
	}
}

// required returns the result of a call without which a row cannot go on. Use it as required(call())(l).
func required[T any](result T, err error) func(*tripLab) T {
	return func(l *tripLab) T {
		if err != nil {
			l.t.Fatalf("%s: %v", l.row, err)
		}
		return result
	}
}

// wakes measures the time from the start of a pipeline until a call that was waiting for it returns.
func wakes(pipeline string, waitingCall func(*tripLab)) func(*tripLab) {
	return func(l *tripLab) {
		returned := make(chan time.Time, 1)
		go func() {
			defer func() { returned <- time.Now() }()
			waitingCall(l)
		}()
		time.Sleep(waiterSetUpMax)
		l.begin()
		l.send(pipeline)
		l.took = (<-returned).Sub(l.began)
	}
}

// meanOf has several callers repeat a call, and makes the mean time of a call the row's result.
func (l *tripLab) meanOf(callers int, call func()) {
	const calls = 8
	times := make([]time.Duration, callers)
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			time.Sleep(zoneRoundTrip * time.Duration(i) / time.Duration(callers))
			began := time.Now()
			for range calls {
				call()
			}
			times[i] = time.Since(began) / calls
		})
	}
	running.Wait()
	for _, d := range times {
		l.took += d / time.Duration(callers)
	}
}

// send sends a pipeline of inline commands, which "; " separates, and waits for the replies. $a, $b and $p stand for the
// row's keys and its prefix.
func (l *tripLab) send(pipeline string) { l.sendOn(l.redis, pipeline) }

func (l *tripLab) sendOn(c *conn, pipeline string) {
	l.ok(c.send(strings.NewReplacer("; ", "\n", "$a", l.a, "$b", l.b, "$p", l.prefix).Replace(pipeline)))
	for command := range strings.SplitSeq(pipeline, "; ") {
		reply, err := c.receive(time.Minute)
		if err != nil {
			l.t.Fatalf("%s: %s: %v", l.row, command, err)
		}
		results, _ := reply.([]any)
		for _, result := range results {
			l.ok(result)
		}
	}
}

// sends returns an operation that sends each pipeline after the replies to the one before.
func sends(pipelines ...string) func(*tripLab) {
	return func(l *tripLab) {
		for _, pipeline := range pipelines {
			l.send(pipeline)
		}
	}
}

// given returns an operation that a pipeline prepares. The time of that pipeline does not count.
func given(pipeline string, run func(*tripLab)) func(*tripLab) {
	return func(l *tripLab) {
		l.send(pipeline)
		l.begin()
		run(l)
	}
}

// repeated returns n copies of a pipeline as one. $i stands for the number of the copy.
func repeated(n int, pipeline string) string {
	copies := make([]string, n)
	for i := range copies {
		copies[i] = strings.ReplaceAll(pipeline, "$i", fmt.Sprint(i))
	}
	return strings.Join(copies, "; ")
}
