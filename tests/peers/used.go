package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// startUsed starts Flotilla and fills it with the data that a cluster accumulates over some months. An empty
// cluster would hide the cost of that data.
func startUsed(ctx context.Context, o options, dir string, s *system) error {
	nodes := startNodes(o, dir, s, func(*processes.Cluster, int) []string { return nil })
	s.resp = nodes.RESP(0)
	for _, fillStep := range []struct {
		command  string
		requests int
	}{
		{"SET old:KEY VALUE", 10 * o.keys},
		{"SET expiring:KEY VALUE EX 86400", o.keys},
		{"ONCE KEY 86400 INCR once:KEY", o.keys / 10},
		{"HSET large:KEY a " + strings.Repeat("v", 6<<10) + " b " + strings.Repeat("v", 6<<10), o.keys / 50},
	} {
		fillOptions := o
		fillOptions.keys, fillOptions.requests = 1<<30, max(1, fillStep.requests)
		if _, err := benchmarkCommand(ctx, fillOptions, s, workload{kind: respOther, command: fillStep.command}).Output(); err != nil {
			return fmt.Errorf("%.30s: %w", fillStep.command, explainExit(err))
		}
	}
	for i := range nodes.Nodes {
		nodes.Stop(i)
	}
	nodes.StartAll()
	nodes.Settle()
	for i := range nodes.Nodes {
		s.servers[i] = nodes.Process(i)
	}
	c, err := connect(ctx, nodes, s)
	if err != nil {
		return err
	}
	// The watch ends when the client is closed.
	_, err = c.WatchPrefix(ctx, "watched:")
	return err
}

// withEarlierBinary wraps a starter so that it uses the binary of -before.
func withEarlierBinary(start starter) starter {
	return func(ctx context.Context, o options, dir string, s *system) error {
		o.binary = o.earlierBinary
		return start(ctx, o, dir, s)
	}
}
