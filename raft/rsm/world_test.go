package rsm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

var errRefused = errors.New("refused")

// counters is the state machine of the tests. "add KEY" adds 1 and returns the sum. "refuse KEY" also adds 1, and then
// returns an error.
func counters(s *State, command []byte) ([]byte, error) {
	verb, key, _ := strings.Cut(string(command), " ")
	sum := []byte(strconv.Itoa(count(&s.View, key) + 1))
	s.Set(key, sum)
	if verb == "refuse" {
		return nil, fmt.Errorf("%s: %w", key, errRefused)
	}
	return sum, nil
}

func count(v *View, key string) int {
	value, _ := v.Get(key)
	n, _ := strconv.Atoi(string(value))
	return n
}

func add(ctx context.Context, g *Group, key string) (int, error) {
	result, err := g.Propose(ctx, []byte("add "+key))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(result))
}

func read(ctx context.Context, g *Group, key string) (n int, err error) {
	err = g.Read(ctx, func(v *View) error {
		n = count(v, key)
		return nil
	})
	return n, err
}

// world runs hosts in virtual time, with the real stores and transport, on in-memory disks and an in-memory network.
type world struct {
	t        *testing.T
	net      *memnet.Network
	founders []raft.NodeID
	// groups is the number of groups that each node opens, starting at ID 1.
	groups int
	// tune, if set, changes the options of each node.
	tune func(raft.NodeID, *Options)
	// applyFuncs holds the state machines of nodes that do not run counters.
	applyFuncs map[raft.NodeID]ApplyFunc
	log        logTail
	// closingHosts tracks the killed hosts that are still closing.
	closingHosts sync.WaitGroup

	// mu guards nodes.
	mu    sync.Mutex
	nodes map[raft.NodeID]*process
}

// process is one run of a node, from its start until it stops.
type process struct {
	*Host
	groups  map[raft.GroupID]*Group
	netHost *memnet.Host
	disk    *vfs.MemFS
}

// inWorld runs a test in a world whose groups are founded by nodes 1 to 3. No node is running yet.
func inWorld(t *testing.T, groups int, test func(*testing.T, *world)) {
	bubble.Test(t, func(t *testing.T) {
		w := &world{t: t, net: memnet.New(), founders: []raft.NodeID{1, 2, 3}, groups: groups}
		w.nodes = make(map[raft.NodeID]*process)
		defer w.close()
		test(t, w)
	})
}

func (w *world) close() {
	for _, p := range w.nodes {
		w.closingHosts.Go(func() { p.Close() })
	}
	w.closingHosts.Wait()
	for node, p := range w.nodes {
		if names, _ := datadir.OfHost().Unlisted(p.disk, "data"); len(names) > 0 {
			w.t.Errorf("node %d has created %q: add that to datadir.OfHost, or to dataNames in package disk", node, names)
		}
	}
	time.Sleep(time.Minute) // Let the timers of gRPC and gossip expire.
	if w.t.Failed() {
		w.t.Logf("the last lines of the log:\n%s", strings.Join(w.log.lines, ""))
	}
}

func ipOf(node raft.NodeID) string   { return fmt.Sprintf("10.0.0.%d", node) }
func addrOf(node raft.NodeID) string { return ipOf(node) + ":7000" }

// options returns a node's options. Its peers are the founders and all nodes with lower IDs.
func (w *world) options(node raft.NodeID) Options {
	o := Options{Dir: "data", Self: node, Peers: make(map[raft.NodeID]string), fs: vfs.NewCrashableMem()}
	for peer := range max(node, slices.Max(w.founders)) {
		o.Peers[peer+1] = addrOf(peer + 1)
	}
	if old := w.node(node); old != nil {
		o.fs = old.disk
	}
	o.Logger = slog.New(slog.NewTextHandler(&w.log, nil)).With("node", node)
	if w.tune != nil {
		w.tune(node, &o)
	}
	if o.Network == nil {
		o.Network = w.net.Host(ipOf(node))
	}
	return o
}

func (w *world) start(nodes ...raft.NodeID) {
	w.t.Helper()
	for _, node := range nodes {
		o := w.options(node)
		h, err := Open(o)
		w.must(err)
		p := &process{Host: h, groups: make(map[raft.GroupID]*Group)}
		p.netHost = o.Network.(*memnet.Host)
		p.disk = vfs.Root(o.fs).(*vfs.MemFS)
		apply, hasCustom := w.applyFuncs[node]
		if !hasCustom {
			apply = counters
		}
		for id := range raft.GroupID(w.groups) {
			p.groups[id+1], err = h.Group(id+1, w.founders, apply)
			if err != nil {
				h.Close()
				w.t.Fatal(err)
			}
		}
		w.mu.Lock()
		w.nodes[node] = p
		w.mu.Unlock()
	}
}

func (w *world) node(node raft.NodeID) *process {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nodes[node]
}

// groupAt returns group 1 at a node.
func (w *world) groupAt(node raft.NodeID) *Group { return w.node(node).groups[1] }

// kill simulates a power failure. The node's next start sees only the synced data.
func (w *world) kill(node raft.NodeID) {
	p := w.node(node)
	if err := p.Err(); err != nil {
		w.t.Errorf("node %d has failed: %v", node, err)
	}
	synctest.Wait()
	p.netHost.Kill()
	p.disk = p.disk.CrashClone(vfs.CrashCloneCfg{})
	p.lifetime.cancel(ErrClosed)
	w.closingHosts.Go(func() { p.Close() })
}

// isolate cuts a node off from nodes 1 to 5.
func (w *world) isolate(node raft.NodeID) {
	for other := raft.NodeID(1); other <= 5; other++ {
		if other != node {
			w.net.Cut(ipOf(node), ipOf(other))
			w.net.Cut(ipOf(other), ipOf(node))
		}
	}
}

// roles waits until all founders know node 2 as the leader of group 1, which prefers that node. It returns 2, 1 and 3.
func (w *world) roles() (leader, follower, third raft.NodeID) {
	w.t.Helper()
	wait.WithinPromise(w.t, 5*time.Second, func() error {
		for _, node := range w.founders {
			if got := w.groupAt(node).Status().Leader; got != 2 {
				return fmt.Errorf("node %d knows the leader %d, want 2", node, got)
			}
		}
		return nil
	})
	return 2, 1, 3
}

// timeout returns a context that ends after the given time.
func (w *world) timeout(limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), limit)
	w.t.Cleanup(cancel)
	return ctx
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// callMax is the time limit for a call, including an election.
const callMax = 3 * time.Second

// wantAdd adds 1 to the counter "k" of group 1 at a node, and checks the new sum.
func (w *world) wantAdd(node raft.NodeID, want int) {
	w.t.Helper()
	if got, err := add(w.timeout(callMax), w.groupAt(node), "k"); got != want || err != nil {
		w.t.Fatalf("add at node %d: got %d, %v, want %d", node, got, err, want)
	}
}

// wantRead reads the counter "k" of group 1 at a node, and checks its value.
func (w *world) wantRead(node raft.NodeID, want int) {
	w.t.Helper()
	if got, err := read(w.timeout(callMax), w.groupAt(node), "k"); got != want || err != nil {
		w.t.Fatalf("read at node %d: got %d, %v, want %d", node, got, err, want)
	}
}

// wantError checks that err contains the given text and matches all targets.
func wantError(t *testing.T, err error, text string, targets ...error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want one with %q", err, text)
	}
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("the error %q is not %q", err, target)
		}
	}
}

// logTail keeps the last lines of a log.
type logTail struct {
	// mu guards lines.
	mu    sync.Mutex
	lines []string
}

func (l *logTail) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines[max(0, len(l.lines)-60):], string(line))
	return len(line), nil
}
