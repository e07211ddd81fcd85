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

// The clusters have few shards, so that each can be tested after each fault, and
// more groups than nodes, so that every node leads some.
const (
	shards = 32
	groups = 6
)

// faultyCluster is a cluster whose nodes have a network, disks and clocks that can fail. Only the
// test's goroutine starts, ends and changes nodes.
type faultyCluster struct {
	*processes.Cluster
	t        testing.TB
	dir      string // for data, settings and logs
	network  network
	problem  func(error)      // called if a process ends unexpectedly
	settings []chaos.Settings // by node
	binaries []string         // by node, for its next start
	lives    [][]*life        // by node, the oldest first
}

// life is one process of a node.
type life struct {
	*processes.Process
	mayExit atomic.Bool // set before something ends it on purpose
}

// clusterOptions configures a cluster. Zero fields mean defaults.
type clusterOptions struct {
	nodes  int
	binary string // default: the product with the tag chaos
	dir    string
	disks  map[int]string // parent directories for the data of some nodes
	leases bool           // groups serve reads from leases
	ahead  time.Duration  // of all clocks, from the start

	network string // default: the one that -chaos.network selects
}

// newCluster returns a cluster that has settled.
func newCluster(t testing.TB, o clusterOptions, problem func(error)) *faultyCluster {
	t.Helper()
	c := &faultyCluster{Cluster: processes.New(t, o.nodes), t: t, dir: o.dir, problem: problem, lives: make([][]*life, o.nodes)}
	c.Binary = cmp.Or(o.binary, binary)
	c.binaries = slices.Repeat([]string{c.Binary}, o.nodes)
	c.network = newNetwork(t, cmp.Or(o.network, *networkKind), c.Servers())
	c.Adjust = func(i int, line []string) []string {
		program := []string{"env", chaos.Environment + "=" + c.control(i), c.binaries[i]}
		return slices.Concat(c.network.place(i).under, program, line[1:], []string{"--insecure"})
	}
	t.Cleanup(c.saveLogs)
	for i, n := range c.Nodes {
		place := c.network.place(i)
		n.Host, n.DataDir = place.host, filepath.Join(cmp.Or(o.disks[i], o.dir), n.Name)
		c.settings = append(c.settings, chaos.Settings{Number: 1, Dial: place.dials, LeaseReads: o.leases, ClockOffset: o.ahead})
		if err := c.settings[i].Write(c.control(i)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range c.Nodes {
		c.start(i)
	}
	c.Found(o.nodes, cluster.Shape{Shards: shards, Groups: groups})
	return c
}

// control returns the file with a node's settings.
func (c *faultyCluster) control(i int) string {
	return filepath.Join(c.dir, c.Nodes[i].Name+".settings")
}

// life returns the last process of a node.
func (c *faultyCluster) life(i int) *life { return c.lives[i][len(c.lives[i])-1] }

// start starts a node, and reports a problem if it ends by itself.
func (c *faultyCluster) start(i int) {
	c.t.Helper()
	c.Start(i)
	l := &life{Process: c.Process(i)}
	c.lives[i] = append(c.lives[i], l)
	watched := make(chan struct{})
	c.t.Cleanup(func() { <-watched })
	go func() {
		defer close(watched)
		select {
		case <-c.t.Context().Done():
		case <-l.Exited:
			if !l.mayExit.Load() {
				c.problem(fmt.Errorf("%s ended by itself: %v; its last lines:\n%s", l.Name, l.Cmd.ProcessState, l.Tail(30)))
			}
		}
	}()
}

// kill kills nodes at the same time, so that none notices the end of the others.
func (c *faultyCluster) kill(nodes []int) error {
	for _, i := range nodes {
		c.life(i).mayExit.Store(true)
	}
	err := c.signal(nodes, syscall.SIGKILL)
	for _, i := range nodes {
		c.Kill(i)
	}
	return err
}

// signal sends a signal to those of the nodes that run.
func (c *faultyCluster) signal(nodes []int, s syscall.Signal) error {
	for _, i := range nodes {
		if err := c.life(i).Cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("%v to %s: %w", s, c.Nodes[i].Name, err)
		}
	}
	return nil
}

// ends waits for a node's end. It requires an exit code, and a text in the last lines.
func (c *faultyCluster) ends(i, code int, text string) error {
	l := c.life(i)
	select {
	case <-l.Exited:
	case <-time.After(wait.Deadline):
		return fmt.Errorf("%s still runs; its last lines:\n%s", l.Name, l.Tail(20))
	}
	if l.Cmd.ProcessState.ExitCode() != code || !strings.Contains(l.Tail(20), text) {
		return fmt.Errorf("%s ended with %v, want exit status %d and the text %q; its last lines:\n%s", l.Name, l.Cmd.ProcessState, code, text, l.Tail(20))
	}
	return nil
}

// set changes a node's settings and waits until a running node has applied them.
// The node must not be paused.
func (c *faultyCluster) set(i int, change func(*chaos.Settings)) error {
	settings := &c.settings[i]
	change(settings)
	settings.Number++
	if err := settings.Write(c.control(i)); err != nil {
		return err
	}
	return wait.Poll(wait.Deadline, func() error {
		if !c.Runs(i) || chaos.Taken(c.control(i)) == settings.Number {
			return nil
		}
		return fmt.Errorf("%s has not taken settings %d", c.Nodes[i].Name, settings.Number)
	})
}

// resident returns a node's memory in bytes, or 0 if it does not run.
func (c *faultyCluster) resident(i int) int64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.life(i).Cmd.Process.Pid))
	_, value, _ := strings.Cut(string(status), "VmRSS:")
	var kib int64
	fmt.Sscan(value, &kib)
	return kib << 10
}

// busiest returns the node that leads the most groups. Unlike Busiest, it works without a quorum:
// it believes the node that knows the most leaders, because an isolated node knows none.
func (c *faultyCluster) busiest() (node int, known bool) {
	most := 0
	for _, i := range c.Running() {
		s, err := c.StatusAt(i)
		if err != nil {
			continue
		}
		led, leaders := make([]int, len(c.Nodes)), 0
		for _, g := range s.Groups {
			for _, n := range s.Nodes {
				if n.Node.Id == g.LeaderNode {
					led[slices.Index(c.Servers(), n.Node.Addr)]++
					leaders++
				}
			}
		}
		if leaders > most {
			node, most = slices.Index(led, slices.Max(led)), leaders
		}
		if most == len(s.Groups) {
			break
		}
	}
	return node, most > 0
}

// saveLogs writes all that a node has printed to a file beside its data.
func (c *faultyCluster) saveLogs() {
	for i, lives := range c.lives {
		var log bytes.Buffer
		for _, l := range lives {
			fmt.Fprintln(&log, l.Tail(math.MaxInt))
		}
		if err := os.WriteFile(filepath.Join(c.dir, c.Nodes[i].Name+".log"), log.Bytes(), 0o644); err != nil {
			c.t.Error(err)
		}
	}
}
