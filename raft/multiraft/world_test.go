package multiraft

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// tally is a state machine that counts and hashes the commands that it applies. A command's result is the number of
// commands applied so far, including itself. Some commands do more:
//
//   - "a=b" sets the key "ka" to "b": the key gets the prefix "k".
//   - "#a" reads the key "#a" and appends an "x" to its value. So the value shows how often the command was applied.
//   - "poison" makes Apply fail.
type tally struct {
	state *statestore.Replica
	count uint64
	hash  uint64
	// lastStamp is the stamp of the last command.
	lastStamp int64
	// beforeApply, if set, is called before each entry is applied.
	beforeApply func()
	// onRestored, if set, is called after the state was restored.
	onRestored func()
	// preface, if set, implements Prefacer.
	preface func(stamp int64) []byte
}

func (m *tally) Preface(stamp int64) []byte {
	if m.preface == nil {
		return nil
	}
	return m.preface(stamp)
}

func (m *tally) Apply(b *statestore.Batch, e Applied, results []any) error {
	if m.beforeApply != nil {
		m.beforeApply()
	}
	for i, c := range e.Commands {
		if bytes.Equal(c, []byte("poison")) {
			return errors.New("poison")
		}
		m.count++
		m.lastStamp = e.Stamp
		h := fnv.New64a()
		_ = binary.Write(h, binary.BigEndian, m.hash)
		h.Write(c)
		m.hash = h.Sum64()
		if k, v, ok := bytes.Cut(c, []byte("=")); ok {
			b.Set(append([]byte("k"), k...), v)
		}
		// A command that starts with # records how often it was applied.
		if len(c) > 0 && c[0] == '#' {
			v, _, err := b.Get(c)
			if err != nil {
				return err
			}
			b.Set(bytes.Clone(c), append(bytes.Clone(v), 'x'))
		}
		results[i] = m.count
	}
	return nil
}

// Finish stores the count and the hash, so they survive a restart only if the host calls it.
func (m *tally) Finish(b *statestore.Batch) {
	v := binary.BigEndian.AppendUint64(nil, m.count)
	b.Set([]byte("tally"), binary.BigEndian.AppendUint64(v, m.hash))
}

func (m *tally) Restored(r *statestore.Replica) error {
	m.state = r
	m.count = 0
	m.hash = 0
	v, ok, err := r.Get([]byte("tally"))
	if ok {
		m.count, m.hash = binary.BigEndian.Uint64(v), binary.BigEndian.Uint64(v[8:])
	}
	if m.onRestored != nil {
		m.onRestored()
	}
	return err
}

func (m *tally) Committed(raft.Index) {}

// world runs a few hosts on model stores, with a simulated network and clock. It starts no goroutines, so the seed
// determines everything that happens.
type world struct {
	t        *testing.T
	now      time.Time
	rand     *rand.Rand
	nodes    map[raft.NodeID]*worldNode
	nodeIDs  []raft.NodeID
	inFlight []packet
	blocked  map[[2]raft.NodeID]bool
	// tune, if set, changes the options of each host that starts.
	tune func(*Options)
	// delayMax is the maximum delay of a message.
	delayMax time.Duration
	trace    []string
	// link, if set, limits the bandwidth to one node.
	link  *slowLink
	tasks tasks
	// haltOnDamage is the value of ReplicaSpec.HaltOnDamage for new replicas.
	haltOnDamage bool
	// adjustSpec, if not nil, changes the spec of each replica that starts.
	adjustSpec func(*ReplicaSpec)
}

type worldNode struct {
	w      *world
	id     raft.NodeID
	log    *logstore.Model
	states *statestore.Model
	store  *logstore.ModelStore
	// host is nil while the node is down.
	host *Host
	// boot counts the starts of the node.
	boot uint64

	// leaving is true if the node has announced that it is stopping.
	leaving bool

	// silentSince is when the host first reported that it is stuck, or zero if it is not stuck.
	silentSince time.Time
	// stalledWorker, if set, is a worker that takes no turns.
	stalledWorker *worker
	// consideredDead is true while the node and its peers consider each other dead, because its pings have stopped.
	consideredDead bool

	// noSync is true while the disk completes no syncs.
	noSync bool
	// syncTime is how long a sync takes.
	syncTime time.Duration
	// lastSync is the time of the last sync.
	lastSync time.Time
	// skew is how far the node's wall clock is ahead.
	skew     time.Duration
	machines map[raft.GroupID]*tally
	// removed lists the replicas that Options.OnRemoved has reported.
	removed []raft.ReplicaKey
}

// packet holds messages that are in flight between two nodes.
type packet struct {
	arrival  time.Time
	from, to raft.NodeID
	// boot is the receiver's boot number. The messages are dropped if the receiver has restarted.
	boot uint64
	ms   []raft.Message
}

func newWorld(t *testing.T, n int, tune func(*Options)) *world {
	w := &world{
		t: t, now: time.UnixMilli(1_700_000_000_000), rand: rand.New(rand.NewPCG(1, 2)),
		nodes: map[raft.NodeID]*worldNode{}, blocked: map[[2]raft.NodeID]bool{}, tune: tune, delayMax: 2 * time.Millisecond,
	}
	for i := range n {
		id := raft.NodeID(i + 1)
		w.nodeIDs = append(w.nodeIDs, id)
		w.nodes[id] = &worldNode{w: w, id: id, log: logstore.NewModel(), states: statestore.NewModel()}
	}
	for _, id := range w.nodeIDs {
		w.startNode(id)
	}
	return w
}

// startNode starts a node with its recorded replicas.
func (w *world) startNode(id raft.NodeID) {
	w.t.Helper()
	n := w.nodes[id]
	store, err := n.log.Open()
	if err != nil {
		w.t.Fatal(err)
	}
	n.store = store
	n.boot++
	n.machines = map[raft.GroupID]*tally{}
	opts := Options{
		Self: id, Log: store, Transport: n, Manual: true, Workers: 2,
		States: statestore.OpenModel(n.states, func() {
			if n.host != nil {
				n.host.Flushed()
			}
		}),
		Clock:     func() time.Time { return w.now },
		Wall:      func() int64 { return w.now.Add(w.nodes[id].skew).UnixMilli() },
		Rand:      rand.New(rand.NewPCG(uint64(id), n.boot)),
		Logger:    slog.New(slog.NewTextHandler(testWriter{w, id}, &slog.HandlerOptions{Level: slog.LevelInfo})),
		OnRemoved: func(key raft.ReplicaKey) { n.removed = append(n.removed, key) },
		OnFatal: func(err error) {
			if errors.Is(err, raft.ErrConflictsCommitted) {
				w.t.Errorf("node %d has stopped in a correct history: %v", id, err)
			}
		},
	}
	if w.tune != nil {
		w.tune(&opts)
	}
	h, err := Open(opts)
	if err != nil {
		w.t.Fatal(err)
	}
	n.host = h
	n.states.OnDamage(h.Damaged)
	for _, record := range h.Recorded() {
		if record.Lost {
			continue
		}
		w.startOn(id, ReplicaSpec{Group: record.ID.Group, Replica: record.ID.Replica})
	}
	for _, other := range w.nodeIDs {
		if other != id && w.linked(id, other) {
			w.connect(id, other)
		}
	}
}

// connect tells two nodes that they can reach each other.
func (w *world) connect(a, b raft.NodeID) {
	for _, pair := range [][2]raft.NodeID{{a, b}, {b, a}} {
		n := w.nodes[pair[0]]
		n.host.PeerUp(pair[1], w.nodes[pair[1]].boot)
	}
}

func (w *world) startOn(id raft.NodeID, spec ReplicaSpec) {
	w.t.Helper()
	n := w.nodes[id]
	spec.HaltOnDamage = w.haltOnDamage
	if w.adjustSpec != nil {
		w.adjustSpec(&spec)
	}
	spec.NewStateMachine = func(*statestore.Replica) StateMachine {
		m := &tally{}
		n.machines[spec.Group] = m
		return m
	}
	if err := n.host.Start(spec); err != nil {
		w.t.Fatal(err)
	}
}

// group starts group g on the given nodes, with replica i on node i. The preferred node campaigns first.
func (w *world) group(g raft.GroupID, preferred raft.NodeID, nodes ...raft.NodeID) {
	w.t.Helper()
	m := raft.Membership{Epoch: 1}
	for _, id := range nodes {
		m.Voters = append(m.Voters, raft.Member{Replica: raft.ReplicaID(id), Node: id})
	}
	for _, id := range nodes {
		w.startOn(id, ReplicaSpec{Group: g, Replica: raft.ReplicaID(id), First: m, Preferred: preferred})
	}
}

// crash stops a node as a power failure would. Data that is not durable is lost.
func (w *world) crash(id raft.NodeID) {
	n := w.nodes[id]
	n.log.Crash()
	n.states.Crash()
	n.host.Close()
	n.host = nil
	for _, other := range w.nodeIDs {
		if h := w.nodes[other].host; h != nil {
			h.PeerDown(id)
		}
	}
}

// linked reports whether two nodes can reach each other.
func (w *world) linked(a, b raft.NodeID) bool {
	return w.nodes[a].host != nil && w.nodes[b].host != nil && !w.blocked[[2]raft.NodeID{a, b}] && !w.blocked[[2]raft.NodeID{b, a}] &&
		!w.nodes[a].consideredDead && !w.nodes[b].consideredDead
}

// isolate cuts a node off in both directions, and tells both sides.
func (w *world) isolate(id raft.NodeID) {
	for _, other := range w.nodeIDs {
		if other != id {
			w.blocked[[2]raft.NodeID{id, other}] = true
			w.nodes[id].host.PeerDown(other)
			w.nodes[other].host.PeerDown(id)
		}
	}
}

func (w *world) heal(id raft.NodeID) {
	for _, other := range w.nodeIDs {
		if other != id {
			delete(w.blocked, [2]raft.NodeID{id, other})
			w.connect(id, other)
		}
	}
}

// step advances the world by one millisecond.
func (w *world) step() {
	w.now = w.now.Add(time.Millisecond)
	due := w.inFlight
	w.inFlight = nil
	for _, p := range due {
		n := w.nodes[p.to]
		switch {
		case p.arrival.After(w.now):
			w.inFlight = append(w.inFlight, p)
		case w.linked(p.from, p.to) && n.boot == p.boot:
			n.host.HandleMessages(p.from, p.ms)
		}
	}
	w.link.run()
	w.tasks.resumeAll()
	for _, id := range w.nodeIDs {
		n := w.nodes[id]
		if n.host == nil {
			continue
		}
		for range 100 {
			if !n.runOnce() {
				break
			}
		}
		w.detectSilence(id)
		if !n.noSync && w.now.Sub(n.lastSync) >= n.syncTime {
			n.log.SyncAll()
			n.lastSync = w.now
		}
		if n.states.FlushWanted() {
			n.states.Flush()
		}
	}
}

func (w *world) run(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end); {
		w.step()
	}
}

// idle is like run, but takes only one step per 10 ms. Use it for long waits in which little happens.
func (w *world) idle(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end); {
		w.now = w.now.Add(9 * time.Millisecond)
		w.step()
	}
}

// until runs until the condition holds, and fails the test after a minute of simulated time.
func (w *world) until(description string, condition func() bool) {
	w.t.Helper()
	for end := w.now.Add(time.Minute); w.now.Before(end); {
		if condition() {
			return
		}
		w.step()
	}
	w.dump()
	w.t.Fatalf("not within a minute: %s", description)
}

func (w *world) dump() {
	for _, line := range w.trace[max(0, len(w.trace)-60):] {
		w.t.Log(line)
	}
	for _, id := range w.nodeIDs {
		if h := w.nodes[id].host; h != nil {
			for _, s := range h.Statuses() {
				w.t.Logf("node %d: %+v", id, s)
			}
		}
	}
}

// leader runs until a running node leads the group and at least two nodes agree on that. It returns the leader.
func (w *world) leader(g raft.GroupID) raft.NodeID {
	w.t.Helper()
	var leader raft.NodeID
	w.until(fmt.Sprintf("group %d has a leader", g), func() bool {
		votes := map[raft.NodeID]int{}
		for _, id := range w.nodeIDs {
			if h := w.nodes[id].host; h != nil {
				if m, _, ok := h.Leader(g); ok && w.nodes[m.Node].host != nil {
					votes[m.Node]++
					if votes[m.Node] >= 2 {
						leader = m.Node
						s, _ := w.nodes[leader].host.Status(g)
						return s.Role == raft.Leader
					}
				}
			}
		}
		return false
	})
	return leader
}

// propose proposes a command at a node, and runs until the result arrives.
func (w *world) propose(id raft.NodeID, g raft.GroupID, command string) Result {
	w.t.Helper()
	var got *Result
	w.nodes[id].host.Propose(g, []byte(command), func(r Result) { got = &r })
	w.until("the proposal is answered", func() bool { return got != nil })
	return *got
}

// mustPropose proposes a command at the current leader, and retries until it succeeds.
func (w *world) mustPropose(g raft.GroupID, command string) Result {
	w.t.Helper()
	for range 20 {
		if res := w.propose(w.leader(g), g, command); res.Err == nil {
			return res
		}
		w.run(100 * time.Millisecond)
	}
	w.dump()
	w.t.Fatalf("group %d has refused 20 attempts at a proposal", g)
	return Result{}
}

func (w *world) read(id raft.NodeID, g raft.GroupID, opt ReadOptions) (index raft.Index, err error) {
	w.t.Helper()
	answered := false
	w.nodes[id].host.ReadIndex(g, opt, func(i raft.Index, e error) { index, err, answered = i, e, true })
	w.until("the read is answered", func() bool { return answered })
	return index, err
}

// waitForAgreement runs until the group's replicas on all running nodes have applied the same commands, and at least
// the given number of them.
func (w *world) waitForAgreement(g raft.GroupID, count uint64) {
	w.t.Helper()
	w.until(fmt.Sprintf("the replicas of group %d agree on %d commands", g, count), func() bool {
		var first *tally
		for _, id := range w.nodeIDs {
			n := w.nodes[id]
			m := n.machines[g]
			if n.host == nil || m == nil {
				continue
			}
			if first == nil {
				first = m
			}
			if m.count < count || m.count != first.count {
				return false
			}
			if m.hash != first.hash {
				w.t.Fatalf("group %d: after %d commands the hashes are %x and %x", g, m.count, first.hash, m.hash)
			}
		}
		return first != nil
	})
}

// The methods below implement Transport for a node.

func (n *worldNode) Send(to raft.NodeID, ms []raft.Message) {
	if n.w.linked(n.id, to) {
		if n.w.link != nil && to == n.w.link.to {
			n.w.link.send(n.id, ms)
			return
		}
		delay := time.Duration(n.w.rand.Int64N(int64(n.w.delayMax)))
		n.w.inFlight = append(n.w.inFlight, packet{n.w.now.Add(delay), n.id, to, n.w.nodes[to].boot, append([]raft.Message(nil), ms...)})
	}
}

func (n *worldNode) SendSnapshot(ctx context.Context, to raft.NodeID, h transport.SnapshotHeader, next func() ([]byte, error)) error {
	if !n.w.linked(n.id, to) {
		return errors.New("cut off")
	}
	err := n.w.nodes[to].host.HandleSnapshot(ctx, n.id, h, func() ([]byte, error) {
		chunk, err := next()
		n.w.link.delayChunk(to, chunk)
		if !n.w.linked(n.id, to) {
			return nil, io.ErrUnexpectedEOF
		}
		return chunk, err
	})
	if errors.Is(err, ErrSnapshotRefused) {
		return fmt.Errorf("%w: %w", transport.ErrSnapshotRefused, err)
	}
	return err
}

func (n *worldNode) Alive(id raft.NodeID) bool { return id == n.id || n.w.linked(n.id, id) }

func (n *worldNode) Leaving(id raft.NodeID) bool { return n.w.nodes[id].leaving }

func (n *worldNode) Clock(id raft.NodeID) (int64, bool) {
	return n.w.now.Add(n.w.nodes[id].skew).UnixMilli(), n.Alive(id)
}

func (n *worldNode) Clocks() (clocks []int64) {
	for _, id := range n.w.nodeIDs {
		if ms, ok := n.Clock(id); ok {
			clocks = append(clocks, ms)
		}
	}
	return clocks
}

// testWriter adds the log lines of a node to the world's trace.
type testWriter struct {
	w  *world
	id raft.NodeID
}

func (o testWriter) Write(line []byte) (int, error) {
	elapsedMs := o.w.now.Sub(time.UnixMilli(1_700_000_000_000)).Milliseconds()
	text := strings.TrimSpace(string(line))
	if i := strings.Index(text, "level="); i > 0 {
		text = text[i:]
	}
	o.w.trace = append(o.w.trace, fmt.Sprintf("%7d ms  node %d  %s", elapsedMs, o.id, text))
	return len(line), nil
}
