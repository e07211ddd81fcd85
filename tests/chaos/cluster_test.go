//go:build chaos

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	ports "github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// The clusters have few shards, so that each can be tested after each fault, and
// more groups than nodes, so that every node leads some.
const (
	shards = 32
	groups = 6
)

// readyWithin limits how long a node may take to start, including the replay of
// its log.
const readyWithin = 60 * time.Second

// cluster is a set of nodes with faults.
type cluster struct {
	network network
	binary  string
	problem func(error) // called if a process ends unexpectedly
	nodes   []*node
}

// node is a node across all its restarts.
type node struct {
	index   int
	name    string
	place   place
	port    int
	dir     string // its data directory
	log     string
	control string // file with its settings

	mu       sync.Mutex // guards what follows
	settings chaos.Settings
	process  *process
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

// newCluster starts nodes and creates a cluster. The nodes are killed when the
// test ends.
func newCluster(t testing.TB, o clusterOptions, problem func(error)) *cluster {
	t.Helper()
	ports := freePorts(t, o.nodes)
	if o.network == "" {
		o.network = *networkKind
	}
	c := &cluster{network: newNetwork(t, o.network, ports), binary: o.binary, problem: problem}
	if c.binary == "" {
		c.binary = binary
	}
	for i := range o.nodes {
		name := fmt.Sprintf("n%d", i+1)
		n := &node{index: i, name: name, place: c.network.place(i), port: ports[i],
			dir: filepath.Join(o.dir, name), log: filepath.Join(o.dir, name+".log"), control: filepath.Join(o.dir, name+".settings")}
		if disk, ok := o.disks[i]; ok {
			n.dir = filepath.Join(disk, name)
		}
		n.settings = chaos.Settings{Dial: n.place.dials, LeaseReads: o.leases, ClockOffset: o.ahead}
		c.nodes = append(c.nodes, n)
	}
	t.Cleanup(c.close)
	if err := c.bringUp(); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) bringUp() error {
	for i, n := range c.nodes {
		if err := c.set(i, func(*chaos.Settings) {}); err != nil {
			return err
		}
		if err := c.start(i); err != nil {
			return err
		}
		if err := n.process.waitLine("flotilla: waiting for init", readyWithin); err != nil {
			return err
		}
	}
	_, err := c.flotilla(time.Minute, "init", "--server", c.nodes[0].grpc(), "--shards", strconv.Itoa(shards), "--groups", strconv.Itoa(groups))
	for i := 0; err == nil && i < len(c.nodes); i++ {
		err = c.ready(i)
	}
	return err
}

func (n *node) at(offset int) string {
	return net.JoinHostPort(n.place.host, strconv.Itoa(n.port+offset))
}
func (n *node) grpc() string { return n.at(0) }
func (n *node) resp() string { return n.at(2) }

func (n *node) life() *process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.process
}

// start starts a node that is not running.
func (c *cluster) start(i int) error {
	n := c.nodes[i]
	args := []string{"start", "--insecure", "--name", n.name, "--data-dir", n.dir, "--listen", n.grpc()}
	for _, other := range c.nodes {
		if other != n {
			args = append(args, "--join", other.at(1))
		}
	}
	cmd := n.place.command(c.binary, args...)
	cmd.Env = append(os.Environ(), chaos.Environment+"="+n.control)
	p, err := launch(cmd, n.name, n.log, c.problem)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.process = p
	return nil
}

func (c *cluster) ready(i int) error {
	return c.nodes[i].life().waitLine("flotilla: ready", readyWithin)
}

// set changes a node's settings and waits until a running node has applied them.
// A paused node applies them when it resumes.
func (c *cluster) set(i int, change func(*chaos.Settings)) error {
	n := c.nodes[i]
	n.mu.Lock()
	change(&n.settings)
	n.settings.Number++
	settings, p := n.settings, n.process
	n.mu.Unlock()
	if err := settings.Write(n.control); err != nil || p == nil {
		return err
	}
	return eventually(10*time.Second, func() error {
		if !p.lives() || stopped(p) || chaos.Taken(n.control) == settings.Number {
			return nil
		}
		return fmt.Errorf("%s has not taken settings %d", n.name, settings.Number)
	})
}

// stopped reports whether a process is paused by SIGSTOP.
func stopped(p *process) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
	_, behind, _ := strings.Cut(string(stat), ") ")
	return err == nil && strings.HasPrefix(behind, "T")
}

func (c *cluster) close() {
	for _, n := range c.nodes {
		if p := n.life(); p != nil {
			p.kill()
		}
	}
}

// flotilla runs a command of the binary and returns its output.
func (c *cluster) flotilla(within time.Duration, args ...string) (stdout []byte, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.binary, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if stdout, err = cmd.Output(); err != nil {
		err = fmt.Errorf("flotilla %s: %w: %s", strings.Join(args, " "), err, stderr.String())
	}
	return stdout, err
}

// status is the part of "flotilla status -o json" that the tests use.
type status struct {
	Nodes []struct {
		ID   uint64 `json:"id"`
		Addr string `json:"addr"`
	} `json:"nodes"`
	Groups []groupStatus `json:"groups"`
}

type groupStatus struct {
	ID         uint64 `json:"id"`
	LeaderNode uint64 `json:"leader_node"`
	Term       int64  `json:"term"` // -1 means unknown
	Replicas   []struct {
		NodeID   uint64 `json:"node_id"`
		MatchLag int64  `json:"match_lag"`
	} `json:"replicas"`
}

// status returns the status from the node that knows the most leaders, because an
// isolated node knows none.
func (c *cluster) status() (best status, err error) {
	known := -1
	for _, n := range c.nodes {
		if !n.life().lives() || stopped(n.life()) {
			continue
		}
		out, askErr := c.flotilla(10*time.Second, "status", "-o", "json", "--server", n.grpc())
		var s status
		if askErr == nil {
			askErr = json.Unmarshal(out, &s)
		}
		if err = errors.Join(err, askErr); askErr == nil && s.leaders() > known {
			best, known = s, s.leaders()
		}
		if known >= 0 && known == len(best.Groups) {
			break
		}
	}
	if known < 0 {
		return best, errors.Join(errors.New("no node returns the status"), err)
	}
	return best, nil
}

// leaders returns the number of groups with a known leader.
func (s status) leaders() (known int) {
	for _, g := range s.Groups {
		if g.LeaderNode != 0 {
			known++
		}
	}
	return known
}

// node returns the index of the node with an id, or -1.
func (c *cluster) node(s status, id uint64) int {
	for _, n := range s.Nodes {
		for i := range c.nodes {
			if n.ID == id && n.Addr == c.nodes[i].grpc() {
				return i
			}
		}
	}
	return -1
}

// busiest returns the node that leads the most groups.
func (c *cluster) busiest() (int, error) {
	s, err := c.status()
	if err != nil {
		return 0, err
	}
	led := make([]int, len(c.nodes))
	for _, g := range s.Groups {
		if i := c.node(s, g.LeaderNode); i >= 0 {
			led[i]++
		}
	}
	most := 0
	for i := range led {
		if led[i] > led[most] {
			most = i
		}
	}
	return most, nil
}

// servers returns the gRPC addresses of all nodes.
func (c *cluster) servers() (all []string) {
	for _, n := range c.nodes {
		all = append(all, n.grpc())
	}
	return all
}

// freePorts finds n free ports whose next four ports are free too. They are
// below the range from which the system assigns ports, so that a restarted node
// gets the same ones again.
func freePorts(t testing.TB, n int) (bases []int) {
	t.Helper()
	for base := 10_000 + os.Getpid()%2_000*ports.PortsOfNode; len(bases) < n && base < 32_000; base += ports.PortsOfNode {
		if ports.PortsFree(base) {
			bases = append(bases, base)
		}
	}
	if len(bases) < n {
		t.Fatal("no free ports")
	}
	return bases
}
