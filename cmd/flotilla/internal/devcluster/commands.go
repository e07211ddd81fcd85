package devcluster

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcontrol"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// patienceWithKilled limits the wait for a node to become ready while others are killed. It may need them for that.
const patienceWithKilled = 5 * time.Second

// change asks the goroutine of Run to add, kill or start one node.
type change struct {
	request devcontrol.Request
	// done has room for the outcome.
	done chan outcome
}

// outcome is the result of a change.
type outcome struct {
	err error
	// lines is the output for the user.
	lines []string
	// started is the node that the change has started, or nil.
	started *member
	// killed has the names of the nodes that are killed after the change.
	killed []string
}

// handle implements devcontrol.Handler. It adds nodes one after the other, so that their IDs match their names.
func (c *cluster) handle(ctx context.Context, r devcontrol.Request, printLine func(string)) error {
	for {
		next := change{request: r, done: make(chan outcome, 1)}
		select {
		case c.changes <- next:
		case <-ctx.Done():
			return ctx.Err()
		}
		result := <-next.done
		if result.err != nil {
			return result.err
		}
		for _, line := range result.lines {
			printLine(line)
		}
		if result.started == nil {
			return nil
		}
		err := result.waitReady(ctx, c.options.readyTimeout())
		switch {
		case errors.Is(err, errKilledAreMissed) && r.Action == devcontrol.Start:
			printLine(fmt.Sprintf("%s runs, but may not serve until you start %s", result.started.name, strings.Join(result.killed, " or ")))
			return nil
		case errors.Is(err, errKilledAreMissed):
			return fmt.Errorf("%w; it continues when you run flotilla dev start for %s", err, strings.Join(result.killed, " or "))
		case errors.Is(err, shardctrler.ErrNodeRemoved):
			return removedError(result.started.name)
		case err != nil || r.Action != devcontrol.Add || r.Count == 1:
			return err
		}
		r.Count--
	}
}

var errKilledAreMissed = errors.New("the new node is not ready yet")

// waitReady waits for the node that was started.
func (o outcome) waitReady(ctx context.Context, timeout time.Duration) error {
	cause := fmt.Errorf("not ready within %s", timeout)
	if len(o.killed) > 0 {
		timeout = patienceWithKilled
		cause = errKilledAreMissed
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, cause)
	defer cancel()
	return o.started.waitReady(ctx)
}

// apply makes one change.
func (c *cluster) apply(r devcontrol.Request) outcome {
	if r.ServerPort != 0 && !c.hasGRPCPort(r.ServerPort) {
		return outcome{err: fmt.Errorf("no node of flotilla dev has the gRPC port %d of --server or FLOTILLA_SERVER: choose a cluster with --base-port", r.ServerPort)}
	}
	switch r.Action {
	case devcontrol.Add:
		return c.add(r.Count)
	case devcontrol.Kill:
		return c.kill(r.Node)
	case devcontrol.Start:
		return c.restart(r.Node)
	}
	return outcome{err: fmt.Errorf("the running flotilla dev does not know the command %q", r.Action)}
}

func (c *cluster) hasGRPCPort(port int) bool {
	distance := port - c.options.BasePort
	return distance >= 0 && distance%PortsPerNode == 0 && distance/PortsPerNode < len(c.slots)
}

// add adds one node. It refuses if there is no room for as many nodes as are wanted.
func (c *cluster) add(wanted int) outcome {
	i := len(c.slots)
	if room := max(0, min(NodesMax, (math.MaxUint16-c.options.BasePort)/PortsPerNode)-i); wanted < 1 || wanted > room {
		return outcome{err: fmt.Errorf("cannot add %s: there is room for %d, because a cluster has at most %d nodes, and ports end at %d",
			phrase.Count(wanted, "node"), room, NodesMax, math.MaxUint16)}
	}
	if err := datadir.OfNode().Check(vfs.Default, filepath.Join(c.dir, nodeName(i))); err != nil {
		return outcome{err: err}
	}
	grown := c.record
	grown.Added++
	if err := grown.write(c.dir); err != nil {
		return outcome{err: err}
	}
	c.slots = append(c.slots, slot{})
	if err := c.launch(i); err != nil {
		c.slots = c.slots[:i]
		return outcome{err: errors.Join(fmt.Errorf("%s: %w", nodeName(i), withPortAdvice(err)), c.record.write(c.dir))}
	}
	c.record = grown
	return c.announce(c.slots[i].member)
}

func (c *cluster) kill(name string) outcome {
	i, err := c.find(name)
	if err != nil {
		return outcome{err: err}
	}
	m := c.slots[i].member
	if m == nil {
		return outcome{lines: []string{nodeName(i) + " is killed already"}}
	}
	c.slots[i].member = nil
	fmt.Fprintf(c.out, "flotilla: killed %s\n", m.name)
	if err := m.kill(); err != nil {
		return outcome{err: fmt.Errorf("%s is cut off from the others, but: %w", m.name, err)}
	}
	lines := []string{fmt.Sprintf("killed %s; to start it again: flotilla dev start %[1]s", m.name)}
	if running := c.runningIndexes(); i == 0 && len(running) > 0 {
		lines = append(lines, "commands that used it now need --server "+c.options.addr(running[0], grpcOffset))
	}
	return outcome{lines: lines}
}

func (c *cluster) restart(name string) outcome {
	i, err := c.find(name)
	if err != nil {
		return outcome{err: err}
	}
	if c.slots[i].member != nil {
		return outcome{lines: []string{nodeName(i) + " is running already"}}
	}
	if err := c.launch(i); err != nil {
		return outcome{err: fmt.Errorf("%s: %w", nodeName(i), err)}
	}
	return c.announce(c.slots[i].member)
}

// announce prints the addresses of a node that has just started, and returns the outcome of its start.
func (c *cluster) announce(m *member) outcome {
	serve.PrintAddresses(c.out, m.node)
	result := outcome{started: m, lines: []string{serve.AddressLine(m.node)}}
	for i, s := range c.slots {
		if s.member == nil && !s.isRemoved {
			result.killed = append(result.killed, nodeName(i))
		}
	}
	return result
}

// find returns the index of a node, given a name such as node2 or a number such as 2. It refuses a removed node.
func (c *cluster) find(name string) (int, error) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "node"))
	if err != nil || number < 1 || number > len(c.slots) {
		names := slices.Compact([]string{nodeName(0), nodeName(len(c.slots) - 1)})
		return 0, fmt.Errorf("there is no node %q: want %s; flotilla dev add adds a node", name, strings.Join(names, " to "))
	}
	if c.slots[number-1].isRemoved {
		return 0, removedError(nodeName(number - 1))
	}
	return number - 1, nil
}

func removedError(name string) error {
	return fmt.Errorf("%s was removed from the cluster, and cannot return: flotilla dev add adds a new node", name)
}
