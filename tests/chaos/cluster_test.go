//go:build chaos

package chaos

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// The clusters have few shards, so that all can be probed after each fault. They have more groups than nodes, so that
// every node leads some.
const (
	shards = 32
	groups = 6
)

// faultyCluster is a cluster whose network, disks and clocks can fail. Only the test's goroutine may start, stop or
// reconfigure nodes.
type faultyCluster struct {
	*processes.Cluster
	t testing.TB
	// dir holds the nodes' data, settings and logs.
	dir     string
	network network
	// onExit is called if a process exits unexpectedly. By default it reports a problem.
	onExit func(*nodeProcess)
	// settings holds the settings of each node.
	settings []chaos.Settings
	// binaries holds the binary for each node's next start.
	binaries []string
	// runs holds all processes of each node, oldest first.
	runs [][]*nodeProcess
}

// nodeProcess is one run of a node.
type nodeProcess struct {
	*processes.Process
	// mayExit is set before the test ends the process on purpose.
	mayExit atomic.Bool
}

// exitError describes how the process has ended.
func (p *nodeProcess) exitError() error {
	return fmt.Errorf("%s ended by itself: %v; its last lines:\n%s", p.Name, p.Cmd.ProcessState, p.Tail(30))
}

// clusterOptions configures a cluster. Zero fields mean defaults.
type clusterOptions struct {
	nodes int
	// spares is the number of further nodes, which the test may start later.
	spares int
	// zones has the zone of each node, including the spares.
	zones []string
	// groups is the number of data groups.
	groups int
	// hash is the --hash of the cluster.
	hash string
	// memoryBytes is the --memory of each node. If possible, a cgroup enforces it.
	memoryBytes int64
	// etcd opens the etcd ports.
	etcd bool
	// binary defaults to flotilla built with the tag "chaos".
	binary string
	dir    string
	// disks overrides the parent directory of some nodes' data dirs.
	disks map[int]string
	// ahead is the initial offset of all clocks.
	ahead time.Duration
	// network defaults to the value of -chaos.network.
	network string
}

// newCluster starts a cluster and waits until it has settled.
func newCluster(t testing.TB, o clusterOptions, problem func(error)) *faultyCluster {
	t.Helper()
	total := o.nodes + o.spares
	c := &faultyCluster{Cluster: processes.New(t, total), t: t, dir: o.dir, runs: make([][]*nodeProcess, total)}
	c.onExit = func(p *nodeProcess) { problem(p.exitError()) }
	c.Binary = cmp.Or(o.binary, binary)
	c.binaries = slices.Repeat([]string{c.Binary}, total)
	c.network = newNetwork(t, cmp.Or(o.network, *networkKind), c.Servers())
	c.Adjust = func(i int, line []string) []string {
		program := []string{"env", chaos.Environment + "=" + c.settingsPath(i), c.binaries[i]}
		line = slices.Concat(c.network.placement(i).wrapper, program, line[1:], []string{"--insecure"})
		if o.etcd {
			line = append(line, "--etcd-listen", c.Etcd(i))
		}
		if o.memoryBytes > 0 {
			line = slices.Concat(processes.Confine(t, o.memoryBytes), line, []string{fmt.Sprintf("--memory=%dMiB", o.memoryBytes>>20)})
		}
		return line
	}
	t.Cleanup(c.saveLogs)
	for i, n := range c.Nodes {
		place := c.network.placement(i)
		n.Host = place.host
		if o.zones != nil {
			n.Zone = o.zones[i]
		}
		n.DataDir = filepath.Join(cmp.Or(o.disks[i], o.dir), n.Name)
		c.settings = append(c.settings, chaos.Settings{Number: 1, Dial: place.dials, ClockOffset: o.ahead})
		if err := c.settings[i].Write(c.settingsPath(i)); err != nil {
			t.Fatal(err)
		}
	}
	withSpares := c.Nodes
	c.Nodes = c.Nodes[:o.nodes] // The harness creates the cluster from all nodes that it knows.
	defer func() { c.Nodes = withSpares }()
	for i := range c.Nodes {
		c.start(i)
	}
	c.Bootstrap(o.nodes, cluster.Shape{Shards: shards, Groups: cmp.Or(o.groups, groups), Hash: o.hash})
	return c
}

// settingsPath returns the path of a node's settings file.
func (c *faultyCluster) settingsPath(i int) string {
	return filepath.Join(c.dir, c.Nodes[i].Name+".settings")
}

// lastRun returns the most recent process of a node.
func (c *faultyCluster) lastRun(i int) *nodeProcess { return c.runs[i][len(c.runs[i])-1] }

// start starts a node, and calls onExit if it exits unexpectedly.
func (c *faultyCluster) start(i int) {
	c.t.Helper()
	c.Start(i)
	process := &nodeProcess{Process: c.Process(i)}
	c.runs[i] = append(c.runs[i], process)
	watcherDone := make(chan struct{})
	c.t.Cleanup(func() { <-watcherDone })
	go func() {
		defer close(watcherDone)
		select {
		case <-c.t.Context().Done():
		case <-process.Exited:
			if !process.mayExit.Load() {
				c.onExit(process)
			}
		}
	}()
}

// kill kills nodes simultaneously, so that none notices the death of the others.
func (c *faultyCluster) kill(nodes []int) error {
	for _, i := range nodes {
		c.lastRun(i).mayExit.Store(true)
	}
	err := c.signal(nodes, syscall.SIGKILL)
	for _, i := range nodes {
		c.Kill(i)
	}
	return err
}

// signal sends a signal to those of the given nodes that are running.
func (c *faultyCluster) signal(nodes []int, s syscall.Signal) error {
	for _, i := range nodes {
		if err := c.lastRun(i).Cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("%v to %s: %w", s, c.Nodes[i].Name, err)
		}
	}
	return nil
}

// countLogged counts how often nodes have logged a text.
func (c *faultyCluster) countLogged(text string, nodes ...int) (count int) {
	for _, i := range nodes {
		for _, process := range c.runs[i] {
			count += strings.Count(process.Tail(math.MaxInt), text)
		}
	}
	return count
}

// waitExit waits for a node to exit. It checks the exit code, and that the last lines of output contain text.
func (c *faultyCluster) waitExit(i, code int, text string) error {
	process := c.lastRun(i)
	select {
	case <-process.Exited:
	case <-time.After(wait.Deadline):
		return fmt.Errorf("%s still runs; its last lines:\n%s", process.Name, process.Tail(20))
	}
	if process.Cmd.ProcessState.ExitCode() != code || !strings.Contains(process.Tail(20), text) {
		return fmt.Errorf("%s ended with %v, want exit status %d and the text %q; its last lines:\n%s", process.Name, process.Cmd.ProcessState, code, text, process.Tail(20))
	}
	return nil
}

// set changes a node's settings and waits until a running node has applied them.
// The node must not be paused.
func (c *faultyCluster) set(i int, change func(*chaos.Settings)) error {
	settings := &c.settings[i]
	change(settings)
	settings.Number++
	if err := settings.Write(c.settingsPath(i)); err != nil {
		return err
	}
	return wait.Poll(wait.Deadline, func() error {
		if !c.IsRunning(i) || chaos.Taken(c.settingsPath(i)) == settings.Number {
			return nil
		}
		return fmt.Errorf("%s has not applied version %d of its settings", c.Nodes[i].Name, settings.Number)
	})
}

// residentBytes returns a node's resident memory in bytes, or 0 if it is not running.
func (c *faultyCluster) residentBytes(i int) int64 {
	current, _ := c.lastRun(i).Resident()
	return current
}

// busiest returns the node that leads the most groups. Unlike Cluster.BusiestNode, it works without a quorum. It trusts the
// node that knows the most leaders, because an isolated node knows none.
func (c *faultyCluster) busiest() (node int, known bool) {
	mostLeaders := 0
	for _, i := range c.RunningNodes() {
		s, err := c.StatusAt(i)
		if err != nil {
			continue
		}
		groupsLed, knownLeaders := make([]int, len(c.Nodes)), 0
		for _, g := range s.Groups {
			for _, n := range s.Nodes {
				if n.Node.Id == g.LeaderNode {
					groupsLed[slices.Index(c.Servers(), n.Node.Addr)]++
					knownLeaders++
				}
			}
		}
		if knownLeaders > mostLeaders {
			node, mostLeaders = slices.Index(groupsLed, slices.Max(groupsLed)), knownLeaders
		}
		if mostLeaders == len(s.Groups) {
			break
		}
	}
	return node, mostLeaders > 0
}

// saveLogs writes each node's output to a file next to its data.
func (c *faultyCluster) saveLogs() {
	for i, processes := range c.runs {
		var log bytes.Buffer
		for _, process := range processes {
			fmt.Fprintln(&log, process.Tail(math.MaxInt))
		}
		if err := os.WriteFile(filepath.Join(c.dir, c.Nodes[i].Name+".log"), log.Bytes(), 0o644); err != nil {
			c.t.Error(err)
		}
	}
}
