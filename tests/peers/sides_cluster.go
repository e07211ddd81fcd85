package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// testCluster is one cluster of a side.
type testCluster struct {
	system
	setup setup
	// dir holds the data of the servers.
	dir string
	// nodes is nil for Redis Cluster.
	nodes *processes.Cluster
	// slotAddrs are the addresses for Cluster clients. It is empty until the cluster has been started.
	slotAddrs []string
	// transactorPath is empty until a row needs that program.
	transactorPath string
}

// rowHarness is a harness whose fatal errors fail only the present row. Its users must run within catchFatal.
type rowHarness struct{ *cluster.Standalone }

// fatalError is the value with which a rowHarness panics.
type fatalError struct{ error }

func (rowHarness) Fatalf(format string, args ...any) { panic(fatalError{fmt.Errorf(format, args...)}) }
func (h rowHarness) Fatal(args ...any)               { h.Fatalf("%s", fmt.Sprint(args...)) }

// catchFatal must be deferred. It stores the fatal error of a rowHarness in *err.
func catchFatal(err *error) {
	switch value := recover().(type) {
	case nil:
	case fatalError:
		*err = value.error
	default:
		panic(value)
	}
}

// prepare starts and fills the cluster if it is new, and waits until it has settled.
func (c *testCluster) prepare(ctx context.Context, b *testbed) (err error) {
	defer catchFatal(&err)
	if len(c.slotAddrs) > 0 {
		return c.settle(ctx)
	}
	c.harness.Cleanup(func() { os.RemoveAll(c.dir) })
	if c.setup.product == redisCluster {
		err = c.startRedis(ctx, b)
	} else {
		err = c.startFlotilla(ctx, b)
	}
	if err != nil {
		return err
	}
	// The first writes wake all groups at once, which can cause elections on a slow machine.
	if err := retry(ctx, "the keys", func(ctx context.Context) error { return c.setup.keys().writeAll(ctx, c.slotAddrs) }); err != nil {
		return err
	}
	return c.settle(ctx)
}

func (c *testCluster) settle(ctx context.Context) error {
	if c.nodes == nil {
		return nil
	}
	return retry(ctx, "the cluster has not settled", func(ctx context.Context) error {
		if err := c.nodes.CheckSettled(); err != nil {
			return err
		}
		return c.checkSlotsAgree(ctx)
	})
}

// checkSlotsAgree returns an error unless all nodes give Cluster clients the same slot map, which includes each of them.
func (c *testCluster) checkSlotsAgree(ctx context.Context) error {
	var first []string
	for i, addr := range c.slotAddrs {
		r := redis.NewClient(&redis.Options{Addr: addr, Protocol: 2, ReadTimeout: requestTimeout})
		ranges, err := r.ClusterSlots(ctx).Result()
		r.Close()
		if err != nil {
			return err
		}
		var owners []string
		isListed := false
		for _, slots := range ranges {
			owners = append(owners, fmt.Sprint(slots.Start, slots.Nodes[0].Addr))
			isListed = isListed || slots.Nodes[0].Addr == addr
		}
		if i == 0 {
			first = owners
		}
		if !isListed || !slices.Equal(owners, first) {
			return fmt.Errorf("%s has no slots, or another slot map than the first node", addr)
		}
	}
	return nil
}

// groups returns the number of groups that the planner chooses for a cluster with little data; see decision 28.
func (s setup) groups() int {
	const initialGroups = 4
	return max(initialGroups, s.nodes)
}

func (c *testCluster) startFlotilla(ctx context.Context, b *testbed) error {
	flags := strings.Fields(b.options.nodeFlags)
	if b.options.profileDir != "" {
		flags = append(flags, "--pprof")
	}
	c.nodes = newNodes(rowHarness{&c.harness}, b.builds[c.setup.product].path, c.dir, c.setup.nodes)
	c.nodes.Adjust = func(_ int, line []string) []string { return slices.Concat(b.serverPrefix, line, quietFlags, flags) }
	shape := cluster.Shape{Groups: c.setup.groups()}
	if c.setup.hasSlots {
		shape.Hash = "slots"
	}
	b.startAlone(func() { c.nodes.Bootstrap(c.setup.nodes, shape) })
	b.logf("%d nodes with %d groups have started", c.setup.nodes, shape.Groups)
	c.nodes.WaitForPreferredLeaders = true
	for i := range c.nodes.Nodes {
		c.servers = append(c.servers, c.nodes.Process(i))
		c.slotAddrs = append(c.slotAddrs, c.nodes.FinderAddr(i))
	}
	if err := retry(ctx, "the planner is not at rest", c.checkPlannerAtRest); err != nil {
		return err
	}
	// The planner would otherwise react to the load, in the middle of a row.
	c.nodes.SetSetting("balancing", "off")
	return c.settle(ctx)
}

// checkPlannerAtRest returns an error unless all nodes lead groups, and the planner foresees no further step.
func (c *testCluster) checkPlannerAtRest(ctx context.Context) error {
	leaders := make(map[uint64]bool)
	for _, g := range c.nodes.Map().Groups {
		leaders[g.PreferredNode] = true
	}
	if len(leaders) < c.setup.nodes {
		return fmt.Errorf("only %d nodes lead groups", len(leaders))
	}
	return checkNoStepsLeft(ctx, c.nodes)
}

// checkNoStepsLeft returns an error if the planner foresees a further step.
func checkNoStepsLeft(ctx context.Context, nodes *processes.Cluster) error {
	response, err := nodes.ClusterClient(0).ChangeCluster(ctx, &flotillav1.ChangeClusterRequest{DryRun: true})
	if steps := response.GetForesight().GetSteps(); len(steps) > 0 {
		return fmt.Errorf("%d steps are left, such as %s", len(steps), steps[0])
	}
	return err
}

// layoutsOf returns a text for each cluster of Flotilla, which changes with its shard map and with each election.
func layoutsOf(clusters []*testCluster) (layouts []string) {
	for _, c := range clusters {
		if c.nodes == nil {
			continue
		}
		layout := fmt.Sprint(c.nodes.Map().Revision)
		for _, g := range c.nodes.Status().Groups {
			layout += fmt.Sprintf(" %d:%d", g.Id, g.Term)
		}
		layouts = append(layouts, layout)
	}
	return layouts
}

// startRedis starts a Redis Cluster whose masters have equal ranges of slots.
func (c *testCluster) startRedis(ctx context.Context, b *testbed) error {
	const slots = 16384
	var masters []*redis.Client
	for i := range c.setup.nodes {
		addrs := c.addresses(2)
		host, port := splitAddr(addrs[0])
		_, busPort := splitAddr(addrs[1])
		args, err := redisArgs(addrs[0], filepath.Join(c.dir, strconv.Itoa(i)))
		if err != nil {
			return err
		}
		line := slices.Concat(b.serverPrefix, []string{"redis-server"}, args, []string{"--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(busPort)})
		c.start(line[0], line[1:]...)
		c.slotAddrs = append(c.slotAddrs, addrs[0])
		master := redis.NewClient(&redis.Options{Addr: addrs[0], Protocol: 2, ReadTimeout: requestTimeout})
		defer master.Close()
		masters = append(masters, master)
		if err := retry(ctx, "redis-server", func(ctx context.Context) error { return checkListens(ctx, addrs[0]) }); err != nil {
			return err
		}
		if err := master.ClusterAddSlotsRange(ctx, i*slots/c.setup.nodes, (i+1)*slots/c.setup.nodes-1).Err(); err != nil {
			return err
		}
		// Gossip would take seconds to introduce the masters to each other.
		for _, earlier := range masters[:i] {
			if err := earlier.Do(ctx, "CLUSTER", "MEET", host, port, busPort).Err(); err != nil {
				return err
			}
		}
	}
	return retry(ctx, "Redis Cluster", func(ctx context.Context) error {
		for _, master := range masters {
			if info, err := master.ClusterInfo(ctx).Result(); !strings.Contains(info, "cluster_state:ok") {
				return errors.Join(errors.New("a master is not ready"), err)
			}
		}
		return nil
	})
}

// checkListens returns an error unless a server accepts connections at the address.
func checkListens(ctx context.Context, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}
