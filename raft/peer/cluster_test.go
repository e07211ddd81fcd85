package peer

// The scenarios, by their names in teaching material:
//
//	initial, re-election, many elections      election_test.go
//	basic agree, follower and leader failure,
//	fail agree, fail no agree, concurrent
//	starts, rejoin, backup, unreliable agree  agreement_test.go
//	RPC bytes, RPC counts                     costs_test.go
//	persist 1 to 3, figure 8, churn           persistence_test.go (TestRestarts...)
//	snapshots: basic, install with a
//	disconnect or crash, unreliable or not,
//	all crash, init                           snapshot_test.go
//
// They run on the network in network_test.go and are checked by checker_test.go.
// state_test.go, log_test.go, world_test.go and deliver_test.go test the parts
// that need no time, and driver_test.go tests the goroutines.

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

var (
	realTime = flag.Bool("realtime", false, "let the scenarios take the time they take, instead of virtual time")
	seedFlag = flag.Uint64("seed", 0, "seed of the scenarios' network; 0 draws one")
)

// These are the time limits of the scenarios. They are the ones that doc.go promises for the worst network.
const (
	electionLimit  = 5 * time.Second
	agreementLimit = 10 * time.Second
)

// electionTimeout is the longest time until a healthy group starts an election.
const electionTimeout = 2 * electionTicks * tickInterval

// cluster is a group of peers on a network, with a checker that compares them
// with one copy of the log.
type cluster struct {
	t          *testing.T
	net        *network
	checker    *checker
	peers      []*Raft
	persisters []*disk
	// readerDone holds a channel for each peer, which is closed when the reader of its applyCh has returned.
	readerDone []chan struct{}
	// stops holds a channel for each peer, which is closed to stop that reader.
	stops  []chan struct{}
	linked []bool
	// snapshotEvery is the number of commands between two snapshots. 0 means no snapshots.
	snapshotEvery int
	// serial makes commands unique.
	serial int
}

// scenario runs a test with n peers. It uses virtual time, in which waiting costs
// nothing, or real time with -realtime.
func scenario(t *testing.T, n int, script func(c *cluster)) { scenarioWith(t, n, 0, script) }

// scenarioWith is like scenario, but the state machine takes a snapshot each time it has applied the given number of
// commands.
func scenarioWith(t *testing.T, n, snapshotEvery int, script func(c *cluster)) {
	t.Helper()
	t.Parallel()
	run := func(t *testing.T) {
		c := newCluster(t, n, snapshotEvery)
		defer c.close()
		script(c)
	}
	if *realTime {
		run(t)
		return
	}
	bubble.Test(t, run)
}

func newCluster(t *testing.T, n, snapshotEvery int) *cluster {
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	replay := fmt.Sprintf("go test -tags long -race -count=20 ./raft/peer -run '^%s$' -seed %d", t.Name(), seed)
	c := &cluster{
		t: t, net: newNetwork(n, seed), checker: newChecker(t, n, replay),
		peers: make([]*Raft, n), persisters: make([]*disk, n), readerDone: make([]chan struct{}, n), stops: make([]chan struct{}, n),
		linked: make([]bool, n), snapshotEvery: snapshotEvery,
	}
	for i := range n {
		c.persisters[i] = &disk{}
		c.linked[i] = true
		c.start(i)
	}
	return c
}

func (c *cluster) close() {
	for i := range c.peers {
		c.crash(i)
	}
	if *realTime {
		return
	}
	// Virtual time ends with the test, so hanging calls must end first.
	synctest.Wait()
	for !c.net.quiet() {
		time.Sleep(100 * time.Millisecond)
	}
}

// start restarts peer i from what it has saved.
func (c *cluster) start(i int) {
	c.checker.started(i)
	c.persisters[i] = c.persisters[i].copy()
	applyCh := make(chan ApplyMsg)
	rf := Make(c.net.ends(i), i, c.persisters[i], applyCh)
	c.peers[i] = rf
	c.readerDone[i] = make(chan struct{})
	c.stops[i] = make(chan struct{})
	go c.runStateMachine(i, rf, applyCh, c.persisters[i], c.stops[i], c.readerDone[i])
	c.net.setPeer(i, rf)
}

// crash stops peer i. Its saved state remains.
func (c *cluster) crash(i int) {
	rf := c.peers[i]
	if rf == nil {
		return
	}
	c.net.setPeer(i, nil)
	c.peers[i] = nil
	rf.Kill()
	c.persisters[i].close(func() { c.checker.fail("peer %d saves after Kill has returned", i) })
	close(c.stops[i])
	<-c.readerDone[i]
	c.checker.note("%d has crashed", i)
}

// runStateMachine is peer i's state machine. It calls Snapshot while the peer may be blocked on applyCh, which must not deadlock.
func (c *cluster) runStateMachine(i int, rf *Raft, applyCh chan ApplyMsg, p *disk, stop, ended chan struct{}) {
	defer close(ended)
	saved := p.ReadSnapshot()
	for first := true; ; first = false {
		var m ApplyMsg
		select {
		case m = <-applyCh:
		case <-stop:
			return
		}
		if first && len(saved) > 0 && !m.SnapshotValid {
			c.checker.fail("peer %d starts with command %d instead of its snapshot", i, m.CommandIndex)
		}
		isCommand := c.checker.checkMessage(i, &m)
		// The receiver owns these slices, so it may overwrite them.
		clear(m.Command)
		clear(m.Snapshot)
		if !isCommand || c.snapshotEvery == 0 || m.CommandIndex%c.snapshotEvery != 0 || c.checker.hasFailed() {
			continue
		}
		before := p.RaftStateSize()
		rf.Snapshot(m.CommandIndex, c.checker.state(m.CommandIndex))
		if after := p.ReadSnapshot(); !coversCommand(after, m.CommandIndex) && !p.closed() {
			c.checker.fail("peer %d: Snapshot(%d) returned before it was saved (%d bytes of state before, %d after)", i, m.CommandIndex, before, p.RaftStateSize())
		}
	}
}

// coversCommand reports whether a snapshot was taken after command n or later.
func coversCommand(snapshot []byte, n int) bool {
	index, _, ok := readState(snapshot)
	return ok && index >= n
}

// alive returns the peers that are running and connected.
func (c *cluster) alive() []int {
	var list []int
	for i := range c.peers {
		if c.peers[i] != nil && c.linked[i] {
			list = append(list, i)
		}
	}
	return list
}

// unlink disconnects peers from all others. link reconnects them.
func (c *cluster) unlink(peers ...int) { c.setLinks(false, peers) }

func (c *cluster) link(peers ...int) { c.setLinks(true, peers) }

func (c *cluster) setLinks(linked bool, peers []int) {
	for _, i := range peers {
		c.linked[i] = linked
	}
	var side []int
	for i, isLinked := range c.linked {
		if isLinked {
			side = append(side, i)
		}
	}
	c.net.partition(side)
	c.checker.note("the connected peers are %v", side)
}

// until waits for a condition until the time limit.
func (c *cluster) until(limit time.Duration, condition func() bool) bool {
	for deadline := time.Now().Add(limit); ; time.Sleep(10 * time.Millisecond) {
		if condition() {
			return true
		}
		if time.Now().After(deadline) || c.checker.hasFailed() {
			return false
		}
	}
}

// fatal ends the scenario.
func (c *cluster) fatal(format string, args ...any) {
	c.t.Helper()
	for i, rf := range c.peers {
		if rf == nil {
			c.checker.note("%d is down", i)
			continue
		}
		rf.mu.Lock()
		c.checker.note("%d is %+v, out %v", i, rf.replica.core.Status(), rf.callsInProgress())
		rf.mu.Unlock()
	}
	c.checker.fail(format, args...)
	c.t.FailNow()
}

// callsInProgress returns the number of calls in progress, by peer.
func (rf *Raft) callsInProgress() (counts []int) {
	for _, l := range rf.lanes {
		if l == nil {
			counts = append(counts, 0)
		} else {
			counts = append(counts, len(l.inFlight))
		}
	}
	return counts
}

// stopIfFailed ends the scenario if a checker has found a violation.
func (c *cluster) stopIfFailed() {
	c.t.Helper()
	if c.checker.hasFailed() {
		c.t.FailNow()
	}
}

// leader waits until a connected peer leads the highest term that any of them
// knows.
func (c *cluster) leader() int {
	c.t.Helper()
	leader := -1
	found := c.until(electionLimit, func() bool {
		leader = c.leaderNow()
		return leader >= 0
	})
	if !found {
		c.fatal("no leader within %v among %v", electionLimit, c.alive())
	}
	return leader
}

func (c *cluster) leaderNow() int {
	leader, highest := -1, 0
	for _, i := range c.alive() {
		term, leads := c.peers[i].GetState()
		if leads {
			c.checker.recordLeader(i, term)
		}
		if term > highest {
			leader, highest = -1, term
		}
		if leads && term == highest {
			leader = i
		}
	}
	return leader
}

// noLeader checks that the connected peers, which are a minority, have no leader
// for a while, once an old leader has stepped down.
func (c *cluster) noLeader() {
	c.t.Helper()
	hasLeader := func() bool { return c.leaderNow() >= 0 }
	if !c.until(2*electionTimeout, func() bool { return !hasLeader() }) || c.until(2*electionTimeout, hasLeader) {
		c.fatal("there is a leader among %v, which are not a majority", c.alive())
	}
}

// command returns a new, unique command.
func (c *cluster) command() []byte {
	c.serial++
	return fmt.Appendf(nil, "command %d", c.serial)
}

// agree waits until the given number of peers have applied a new command, and returns its index. It retries at the
// current leader.
func (c *cluster) agree(peers int) int {
	c.t.Helper()
	return c.agreeOn(c.command(), peers)
}

func (c *cluster) agreeOn(command []byte, peers int) int {
	c.t.Helper()
	for deadline := time.Now().Add(agreementLimit); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		index := c.startAnywhere(command)
		if index < 0 {
			continue
		}
		if c.until(min(2*time.Second, time.Until(deadline)), func() bool { return c.isCommitted(index, command, peers) }) {
			return index
		}
		c.stopIfFailed()
	}
	c.fatal("no agreement of %d peers on %.20q within %v", peers, command, agreementLimit)
	return 0
}

// startAnywhere starts a command at a peer that considers itself the leader. It returns the index, or -1 if there is no
// such peer.
func (c *cluster) startAnywhere(command []byte) int {
	for _, i := range c.alive() {
		commandCopy := bytes.Clone(command)
		index, term, leads := c.peers[i].Start(commandCopy)
		clear(commandCopy) // The peer must have copied the command.
		if leads {
			c.checker.recordLeader(i, term)
			return index
		}
	}
	return -1
}

// mustStart starts a command at one peer, which must be the leader.
func (c *cluster) mustStart(peer int) (index, term int) {
	c.t.Helper()
	index, term, leads := c.peers[peer].Start(c.command())
	if !leads {
		c.fatal("peer %d is not the leader", peer)
	}
	return index, term
}

func (c *cluster) isCommitted(index int, command []byte, peers int) bool {
	n, committed := c.checker.committed(index)
	return n >= peers && committed == string(command)
}

// caughtUp waits until all connected peers have applied everything.
func (c *cluster) caughtUp() {
	c.t.Helper()
	if !c.until(agreementLimit, func() bool {
		n, _ := c.checker.committed(c.checker.length())
		return n >= len(c.alive())
	}) {
		c.fatal("the connected peers have not caught up within %v", agreementLimit)
	}
}

// others returns all peers but one, in random order.
func (c *cluster) others(except int) []int {
	var list []int
	for i := range c.peers {
		if i != except {
			list = append(list, i)
		}
	}
	for i := range list {
		j := c.net.intn(i + 1)
		list[i], list[j] = list[j], list[i]
	}
	return list
}

// stateMax returns the size of the largest state that a peer has saved.
func (c *cluster) stateMax() int {
	size := 0
	for _, p := range c.persisters {
		size = max(size, p.RaftStateSize())
	}
	return size
}

// disk is a persister. Once closed, it ignores Save.
type disk struct {
	// mu guards the fields below.
	mu       sync.Mutex
	state    []byte
	snapshot []byte
	saves    int
	// onLateSave is set when the disk is closed. Save then calls it instead of storing anything.
	onLateSave func()
}

func (d *disk) Save(state, snapshot []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.onLateSave != nil {
		d.onLateSave()
		return
	}
	d.state, d.snapshot = slices.Clone(state), slices.Clone(snapshot)
	d.saves++
}

func (d *disk) ReadRaftState() []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return bytes.Clone(d.state)
}

func (d *disk) ReadSnapshot() []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return bytes.Clone(d.snapshot)
}

func (d *disk) RaftStateSize() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.state)
}

// count returns the number of saves.
func (d *disk) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.saves
}

func (d *disk) close(onLateSave func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.onLateSave = onLateSave
}

func (d *disk) closed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.onLateSave != nil
}

func (d *disk) copy() *disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return &disk{state: d.state, snapshot: d.snapshot}
}
