package main

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// quietFlags make a node log only errors.
var quietFlags = []string{"--log-level", "error"}

// newNodes returns a cluster that keeps its data in dir. Its nodes have not been started yet.
func newNodes(harness testing.TB, binary, dir string, count int) *processes.Cluster {
	c := processes.New(harness, count)
	c.Binary = binary
	for _, n := range c.Nodes {
		n.DataDir = filepath.Join(dir, n.Name)
	}
	return c
}

// startNodes starts a cluster of three nodes, each with the given extra flags. The program exits if that
// fails.
func startNodes(o options, dir string, s *system, flags func(c *processes.Cluster, node int) []string) *processes.Cluster {
	s.version = moduleVersion(o.binary, "github.com/flotilla-kv/flotilla")
	c := newNodes(&s.harness, o.binary, dir, 3)
	c.Adjust = func(i int, args []string) []string { return slices.Concat(args, quietFlags, flags(c, i)) }
	c.Bootstrap(3, cluster.Shape{})
	c.Settle()
	// The planner would move some shards after half a minute, in the middle of whichever workload is running.
	c.SetSetting("balancing", "off")
	for i := range c.Nodes {
		s.servers = append(s.servers, c.Process(i))
	}
	return c
}

// startFlotilla starts three nodes and one client.
func startFlotilla(ctx context.Context, o options, dir string, s *system) error {
	_, err := connect(ctx, startNodes(o, dir, s, func(*processes.Cluster, int) []string { return nil }), s)
	return err
}

// connect creates the system's client.
func connect(ctx context.Context, nodes *processes.Cluster, s *system) (*client.Client, error) {
	// The harness's own client changes some options. Measure a client with the defaults instead.
	c, err := client.New(client.Options{Servers: nodes.Servers()})
	if err != nil {
		return nil, err
	}
	s.close = func() { c.Close() }
	s.resp = nodes.RESP(0)
	s.put = func(ctx context.Context, key string, value []byte) error {
		_, err := c.Put(ctx, key, value)
		return err
	}
	s.get = func(ctx context.Context, key string) error {
		if _, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			return err
		}
		return nil
	}
	return c, retry(ctx, "the first write", func(ctx context.Context) error { return s.put(ctx, "warm-up", []byte("x")) })
}
