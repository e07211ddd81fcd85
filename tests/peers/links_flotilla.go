package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/peers/zones"
)

// Node i is in zone i. The last zone leads no group, and also has a spare node.
const followerZone, spareNode = zones.Count - 1, zones.Count

// zonedCluster is a cluster of Flotilla with two groups, which have a replica in each zone.
type zonedCluster struct {
	*linkRun
	nodes *processes.Cluster
}

func (r *linkRun) measureFlotilla(ctx context.Context, b build) error {
	c := zonedCluster{r, newNodes(rowHarness{&r.harness}, b.path, "" /* dir */, 0)}
	c.bootstrap()
	if _, err := connect(ctx, c.nodes, &r.system); err != nil {
		return err
	}
	if r.has(caseShard) || r.has(caseReplica) {
		if err := c.measureCopies(ctx); err != nil {
			return err
		}
	}
	if r.has(caseBytes) {
		if err := c.measureBytes(ctx); err != nil {
			return err
		}
	}
	if !r.has(casePuts) {
		return nil
	}
	processes.TransferLeader(c.nodes, firstGroup, 0)
	processes.TransferLeader(c.nodes, secondGroup, 0)
	return r.measurePuts(ctx, 0, c.tagIn(firstGroup), c.tagIn(secondGroup))
}

func (c zonedCluster) bootstrap() {
	c.nodes.Adjust = func(i int, line []string) []string {
		return slices.Concat(c.network.Command(min(i, followerZone), line...), quietFlags, []string{"--insecure"})
	}
	for zone := range zones.Count {
		c.addNode(zone)
	}
	c.nodes.Bootstrap(zones.Count, cluster.Shape{Shards: 16, Groups: 2})
	c.nodes.SetSetting("balancing", "off")
	c.addNode(followerZone)
	c.nodes.Start(spareNode)
	c.placeLeaders()
}

// restartWith gives the links a shape, and the nodes new connections. An old connection would take a longer round trip for
// a full queue, and leave TCP's slow start at once.
func (c zonedCluster) restartWith(shape zones.Shape) {
	for i := range c.nodes.Nodes {
		c.nodes.Kill(i)
	}
	c.network.SetShape(shape)
	for i := range c.nodes.Nodes {
		c.nodes.Start(i)
	}
	c.placeLeaders()
}

// placeLeaders waits for the nodes, and has the two groups led in different zones.
func (c zonedCluster) placeLeaders() {
	for i := range c.nodes.Nodes {
		c.nodes.WaitReady(i)
	}
	c.nodes.Settle()
	processes.TransferLeader(c.nodes, firstGroup, 0)
	processes.TransferLeader(c.nodes, secondGroup, 1)
}

func (c zonedCluster) addNode(zone int) {
	n := c.nodes.Nodes[c.nodes.AddNode()]
	n.Host, n.Zone = zones.Host(zone), fmt.Sprint("zone", zone)
}

// tagIn returns a tag that puts keys into a group, but not into the shard of movedTag.
func (c zonedCluster) tagIn(group uint64) string {
	movedShard, _ := c.nodes.Locate(movedTag)
	for i := range 1000 {
		tag := fmt.Sprintf("{%d}", i)
		if shard, g := c.nodes.Locate(tag); g == group && shard != movedShard {
			return tag
		}
	}
	panic(fatalError{fmt.Errorf("group %d has no further shard", group)})
}

// measureCopies fills one shard, copies it over long links and over links without a delay, and checks its data.
func (c zonedCluster) measureCopies(ctx context.Context) error {
	const valueBytes = 10_000
	data := dataset{records: int(c.copyBytes() / valueBytes), valueBytes: valueBytes, key: func(record int) string { return fmt.Sprint(movedTag, record) }}
	bulk := redis.NewClient(&redis.Options{Addr: c.resp, Protocol: 2, ReadTimeout: requestTimeout})
	defer bulk.Close()
	if err := data.load(ctx, bulk); err != nil {
		return err
	}
	from, to := followerZone, spareNode
	for _, shape := range []zones.Shape{shortLinks, longLinks} {
		c.restartWith(shape)
		if c.has(caseShard) {
			if err := c.measureShard(ctx, "a shard, "+shape.RoundTrip.String()); err != nil {
				return err
			}
		}
		if c.has(caseReplica) {
			if err := c.measureReplica(ctx, "a new replica, "+shape.RoundTrip.String(), from, to); err != nil {
				return err
			}
			from, to = to, from
		}
	}
	c.network.SetShape(zones.Shape{})
	return data.check(ctx, bulk)
}

// measureShard moves the shard without clients, and moves it back beside them.
func (c zonedCluster) measureShard(ctx context.Context, row string) error {
	move := func(row string) error {
		_, source := c.nodes.Locate(movedTag)
		from, to := c.nodes.Leader(source), c.nodes.Leader(firstGroup+secondGroup-source)
		return c.measureCopy(ctx, row, min(from, followerZone), min(to, followerZone), func() error { return c.moveShard(ctx, movedTag) })
	}
	puts := func(ctx context.Context) error {
		_, err := c.sendSmallPuts(ctx, movedTag, c.timeout)
		return err
	}
	awaitNoClients(ctx)
	if err := move(row + ", idle"); err != nil {
		return err
	}
	return beside(ctx, puts, func() error { return move(fmt.Sprintf("%s, beside %d puts a second", row, smallPutRate)) })
}

// awaitNoClients waits until the nodes no longer yield to the clients of the last step.
func awaitNoClients(ctx context.Context) {
	// If ctx ends, the copy fails next.
	sleep(ctx, 3*time.Second)
}

// moveShard moves the shard of a tag to the other group.
func (c zonedCluster) moveShard(ctx context.Context, tag string) error {
	move := processes.StartMove(c.nodes, tag)
	for move.Progress().Ended == "" {
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
	move.WaitVerified()
	return nil
}

// measureReplica moves a replica of the filled shard's group between the two nodes of followerZone.
func (c zonedCluster) measureReplica(ctx context.Context, row string, from, to int) error {
	awaitNoClients(ctx)
	_, group := c.nodes.Locate(movedTag)
	return c.measureCopy(ctx, row, min(c.nodes.Leader(group), followerZone), followerZone, func() error {
		_, err := c.nodes.TryRun(ctx, "group", "move-replica", strconv.FormatUint(group, 10), c.nodes.Nodes[from].Name, c.nodes.Nodes[to].Name, "--wait")
		return err
	})
}

// measureBytes writes JSON to an empty shard and moves it, and counts all bytes between zones meanwhile.
func (c zonedCluster) measureBytes(ctx context.Context) error {
	const writers, documents = 16, 800
	c.network.SetShape(zones.Shape{RoundTrip: narrowLinks.RoundTrip})
	tag := c.tagIn(firstGroup)
	var size atomic.Int64
	counted := c.network.TotalBytes()
	record := func(step string) {
		// The slower follower may still be receiving.
		sleep(ctx, 300*time.Millisecond)
		crossed := c.network.TotalBytes() - counted
		counted += crossed
		c.record("bytes between zones for a byte of JSON, "+step, "%.2f", float64(crossed)/float64(size.Load()))
	}
	if err := inParallel(writers, func(writer int) (err error) {
		for i := writer; i < documents && err == nil; i += writers {
			document := jsonDocument(i)
			size.Add(int64(len(document)))
			err = c.put(ctx, fmt.Sprint(tag, i), document)
		}
		return err
	}); err != nil {
		return err
	}
	record("written")
	if err := c.moveShard(ctx, tag); err != nil {
		return err
	}
	record("moved")
	return nil
}
