package virtual

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	// zoneDelay is how long a message takes between zones.
	zoneDelay = 5 * time.Millisecond
	// zoneReadMax is how long a read in the client's zone may take: "one round trip between zones" in
	// docs/reference/operations.md, Zone-local reads, plus three round trips within the zone.
	zoneReadMax = 2*zoneDelay + 6*memnet.Latency
	// immediateMax is the limit for what that section says happens "at once". It includes no timeout, only the round
	// trips for a pipeline of three commands.
	immediateMax = 30 * memnet.Latency
	// replicaSilentMax is how long a read may wait for a silent replica: "after a second" in the same section.
	replicaSilentMax = time.Second + immediateMax
	// zoneReturnMax is how soon after a fault reads must stay in their zone again: "within five seconds" in the same
	// section.
	zoneReturnMax = 5*time.Second + callInterval
)

// largeValue is a value that is much larger than anything else that the nodes send. Compression can take at most a
// quarter off it.
var largeValue = base64.StdEncoding.EncodeToString(incompressible(24 << 10))

func addInZones(c *nodetest.Cluster, zones ...string) {
	for _, zone := range zones {
		c.Nodes[c.AddNode()].Zone = zone
	}
}

// checkStaysInZone calls the function read for a client in zone. It returns an error if the read fails, or if a large
// value crosses zones meanwhile.
func checkStaysInZone(c *nodetest.Cluster, zone string, read func() error) error {
	zones := map[string]string{embedded.ClientHost: zone}
	for _, n := range c.Nodes {
		zones[n.Host] = n.Zone
	}
	crossZoneBytes := func() (bytes int) {
		for from := range zones {
			for to := range zones {
				if zones[from] != zones[to] {
					bytes += c.Net.SentBytes(from, to)
				}
			}
		}
		return bytes
	}
	before := crossZoneBytes()
	if err := read(); err != nil {
		return err
	}
	if bytes := crossZoneBytes() - before; bytes > len(largeValue)/2 {
		return fmt.Errorf("%d bytes have crossed zones", bytes)
	}
	return nil
}

// readLarge sends commands in a pipeline, and checks that each reply contains the large value.
func readLarge(c *conn, commands ...string) error {
	if err := c.send(strings.Join(commands, "\n")); err != nil {
		return err
	}
	for _, command := range commands {
		if reply, err := c.receive(readTimeout); err != nil || !strings.Contains(fmt.Sprint(reply), largeValue) {
			return fmt.Errorf("%s got %.20v, %v", command, reply, err)
		}
	}
	return nil
}

func getLarge(t *testing.T, kv *client.Client, key string) error {
	item, err := kv.Get(t.Context(), key)
	if err == nil && string(item.Value) != largeValue {
		return fmt.Errorf("%s has a wrong value of %d bytes", key, len(item.Value))
	}
	return err
}

// TestReadsStayInTheirZone counts the bytes that cross zones during reads. Zone a has two nodes, so one of them has to
// read from the other.
func TestReadsStayInTheirZone(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c", "a")
		c.Bootstrap(4, cluster.Shape{Shards: shards, Groups: 2})
		for _, from := range c.Nodes {
			for _, to := range c.Nodes {
				if from.Zone != to.Zone {
					c.Net.SetDelay(from.Host, to.Host, zoneDelay)
				}
			}
		}
		s := &scenario{Cluster: c, t: t}
		keys := keyOfEachGroup(c)
		key, otherGroupKey, sameGroupKey := keys[0], keys[1], neighbourOf(c, keys[0])
		writer := s.dial(0)
		for _, key := range []string{key, otherGroupKey, sameGroupKey} {
			s.mustDo(writer, "SET", key, largeValue)
		}
		s.mustDo(writer, "HSET", key+"hash", "field", largeValue)
		time.Sleep(callInterval) // until all replicas have the values

		var readTime maxDuration
		for i, n := range c.Nodes {
			redis := s.dial(i)
			// Warm up, so that the node finds the leaders and connects to them.
			for range 2 {
				s.mustDo(redis, "MGET", key+"none", otherGroupKey+"none")
			}
			for _, commands := range [][]string{
				{"GET " + key},
				{"GET " + key, "GET " + sameGroupKey, "GET " + otherGroupKey},
				{"MGET " + key + " " + sameGroupKey},
				{"MGET " + key + " " + otherGroupKey},
				{"HGET " + key + "hash field"},
				{"HGETALL " + key + "hash"},
				{`EVAL_RO "return redis.call('get',KEYS[1])" 1 ` + key},
			} {
				if err := checkStaysInZone(c, n.Zone, func() error { return readLarge(redis, commands...) }); err != nil {
					t.Errorf("%q at %v: %v", commands, redis, err)
				}
			}
			s.mustDo(redis, "SET", key+"small", i)
			began := time.Now()
			if got := s.mustDo(redis, "GET", key+"small"); got != fmt.Sprint(i) {
				t.Errorf("%v has written %d, and read %v", redis, i, got)
			}
			readTime.record(time.Since(began), "a GET after a SET at %v", redis)
		}
		readTime.checkAtMost(t, zoneReadMax)

		zone := "b"
		if c.Nodes[c.LeaderOf(key)].Zone == zone {
			zone = "c"
		}
		staysInZone := map[*client.Client]bool{c.ClientInZone(zone): true, c.Client(): false, c.ClientInZone("none"): false}
		for kv, wantStays := range staysInZone {
			var err error
			// Only the last read counts. The earlier ones find the leader and connect to it.
			for range 4 {
				err = checkStaysInZone(c, zone, func() error { return getLarge(t, kv, key) })
			}
			if wantStays != (err == nil) {
				t.Errorf("the check of a Go client's reads returned %v; want them to stay in the zone: %t", err, wantStays)
			}
		}
	})
}

// neighbourOf returns a key in another shard of the same group.
func neighbourOf(c *nodetest.Cluster, key string) string {
	shard, group := c.Locate(key)
	for i := 0; ; i++ {
		if s, g := c.Locate(strconv.Itoa(i)); s != shard && g == group {
			return strconv.Itoa(i)
		}
	}
}

// TestZoneReadsThroughFaults reads in a follower's zone during faults. Each read must see all earlier writes and wait
// no longer than documented. After the fault, reads must stay in the zone again.
func TestZoneReadsThroughFaults(t *testing.T) {
	t.Parallel()
	checkZoneReads(t, killedFollower, immediateMax)
	checkZoneReads(t, fault{name: "unplugged-follower", inject: unplug, undo: heal, victim: follower}, replicaSilentMax)
	checkZoneReads(t, unpluggedLeader, silentMax)
}

func checkZoneReads(t *testing.T, f fault, limit time.Duration) {
	f.hasZones = true
	t.Run(f.name, func(t *testing.T) {
		runScenario(t, f, "{key}", func(s *scenario) {
			zone, counter := s.Nodes[s.follower].Zone, s.key+"counter"
			kv, writer, reads := s.ClientInZone(zone), s.Client(), newWaitMeter(s)
			s.mustDo(s.dial(s.leader), "MSET", s.key, largeValue, counter, 0)
			s.scheduleFault(5 * callInterval)

			var lastWritten atomic.Int64
			s.every(callInterval/3, func() {
				if n, err := writer.Incr(s.t.Context(), counter, 1); err == nil {
					lastWritten.Store(n)
				}
			})
			reads.measure("Get of a Go client", func() error {
				countMin := lastWritten.Load()
				item, err := kv.Get(s.t.Context(), counter)
				if n, _ := strconv.ParseInt(string(item.Value), 10, 64); err == nil && n < countMin {
					return fmt.Errorf("read %d after %d was written", n, countMin)
				}
				return err
			})
			for _, i := range s.survivors() {
				reads.measure(fmt.Sprint("a pipeline at ", s.Nodes[i].Name), pipelineOrderCheck(s.dial(i), s.key))
			}
			s.beginFault()
			sleepUntil(s.faultAt.Add(limit + 2*callInterval))
			reads.checkAtMost(s.t, limit)
			sleepUntil(s.faultAt.Add(faultDuration))
			reads.checkAtMost(s.t, immediateMax) // no further read waits for the victim
			s.endFault()
			s.finish()
			wait.WithinPromise(s.t, zoneReturnMax, func() error {
				return checkStaysInZone(s.Cluster, zone, func() error { return getLarge(s.t, kv, s.key) })
			})
		})
	})
}

// pipelineOrderCheck returns a call that checks that a read in a pipeline sees the write before it, and not the one
// after it.
func pipelineOrderCheck(c *conn, tag string) func() error {
	key, n := tag+c.String(), 0
	return func() error {
		n += 2
		err := c.send("INCR", key, "\nGET", key, "\nINCR", key)
		var got []string
		for len(got) < 3 && err == nil {
			var reply any
			reply, err = c.receive(readTimeout)
			got = append(got, fmt.Sprint(reply))
		}
		if want := strings.Fields(fmt.Sprint(n-1, n-1, n)); !slices.Equal(got, want) {
			return errors.Join(err, fmt.Errorf("got %v, want %v", got, want))
		}
		return nil
	}
}
