package peer

// The scenarios are listed here by the names that they have in Raft courses:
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

// electionTimeout is the longest time that a follower waits for its leader before it starts an election.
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
	stops     []chan struct{}
	connected []bool
	// snapshotEvery is the number of commands between two snapshots. 0 means no snapshots.
	snapshotEvery int
	// serial counts the commands, which makes each one unique.
	serial int
}

// runScenario runs a test with n peers. It uses virtual time, in which waiting costs
// nothing, or real time with -realtime.
func runScenario(t *testing.T, n int, script func(c *cluster)) {
	runScenarioWithSnapshots(t, n, 0, script)
}

// runScenarioWithSnapshots is like runScenario, but the state machine takes a snapshot each time it has applied the
// given number of commands.
func runScenarioWithSnapshots(t *testing.T, n, snapshotEvery int, script func(c *cluster)) {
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
		connected: make([]bool, n), snapshotEvery: snapshotEvery,
	}
	for i := range n {
		c.persisters[i] = &disk{}
		c.connected[i] = true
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
	for !c.net.isIdle() {
		time.Sleep(100 * time.Millisecond)
	}
}

// start starts peer i from what it has saved, if anything.
func (c *cluster) start(i int) {
	c.checker.recordStart(i)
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
	c.checker.logEvent("%d has crashed", i)
}

// runStateMachine is peer i's state machine. It calls Snapshot while the peer may be blocked on applyCh, which must not deadlock.
func (c *cluster) runStateMachine(i int, rf *Raft, applyCh chan ApplyMsg, persister *disk, stop, done chan struct{}) {
	defer close(done)
	savedSnapshot := persister.ReadSnapshot()
	for isFirst := true; ; isFirst = false {
		var m ApplyMsg
		select {
		case m = <-applyCh:
		case <-stop:
			return
		}
		if isFirst && len(savedSnapshot) > 0 && !m.SnapshotValid {
			c.checker.fail("peer %d starts with command %d instead of its snapshot", i, m.CommandIndex)
		}
		isCommand := c.checker.checkMessage(i, &m)
		// The receiver owns these slices, so it may overwrite them.
		clear(m.Command)
		clear(m.Snapshot)
		if !isCommand || c.snapshotEvery == 0 || m.CommandIndex%c.snapshotEvery != 0 || c.checker.hasFailed() {
			continue
		}
		before := persister.RaftStateSize()
		rf.Snapshot(m.CommandIndex, c.checker.snapshotAt(m.CommandIndex))
		if after := persister.ReadSnapshot(); !coversCommand(after, m.CommandIndex) && !persister.isClosed() {
			c.checker.fail("peer %d: Snapshot(%d) returned before it was saved (%d bytes of state before, %d after)", i, m.CommandIndex, before, persister.RaftStateSize())
		}
	}
}

// coversCommand reports whether a snapshot was taken after command n or later.
func coversCommand(snapshot []byte, n int) bool {
	index, _, ok := decodeSnapshot(snapshot)
	return ok && index >= n
}

// connectedPeers returns the peers that are running and connected.
func (c *cluster) connectedPeers() []int {
	var list []int
	for i := range c.peers {
		if c.peers[i] != nil && c.connected[i] {
			list = append(list, i)
		}
	}
	return list
}

// disconnect cuts the given peers off from all others, until reconnect is called.
func (c *cluster) disconnect(peers ...int) { c.setConnected(false, peers) }

func (c *cluster) reconnect(peers ...int) { c.setConnected(true, peers) }

func (c *cluster) setConnected(linked bool, peers []int) {
	for _, i := range peers {
		c.connected[i] = linked
	}
	var side []int
	for i, isLinked := range c.connected {
		if isLinked {
			side = append(side, i)
		}
	}
	c.net.partition(side)
	c.checker.logEvent("the connected peers are %v", side)
}

// waitUntil polls a condition, and reports whether it became true within the time limit.
func (c *cluster) waitUntil(limit time.Duration, condition func() bool) bool {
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
			c.checker.logEvent("%d is down", i)
			continue
		}
		rf.mu.Lock()
		c.checker.logEvent("%d is %+v, calls in progress %v", i, rf.replica.core.Status(), rf.callsInProgress())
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

// waitForLeader waits until a connected peer leads the highest term that any connected peer
// knows, and returns the leader.
func (c *cluster) waitForLeader() int {
	c.t.Helper()
	leader := -1
	found := c.waitUntil(electionLimit, func() bool {
		leader = c.currentLeader()
		return leader >= 0
	})
	if !found {
		c.fatal("no leader within %v among %v", electionLimit, c.connectedPeers())
	}
	return leader
}

func (c *cluster) currentLeader() int {
	leader, highest := -1, 0
	for _, i := range c.connectedPeers() {
		term, isLeader := c.peers[i].GetState()
		if isLeader {
			c.checker.recordLeader(i, term)
		}
		if term > highest {
			leader, highest = -1, term
		}
		if isLeader && term == highest {
			leader = i
		}
	}
	return leader
}

// wantNoLeader is for a cluster in which only a minority is connected. It waits until
// any old leader among those peers has stepped down, and then checks for a while that they elect no new one.
func (c *cluster) wantNoLeader() {
	c.t.Helper()
	hasLeader := func() bool { return c.currentLeader() >= 0 }
	if !c.waitUntil(2*electionTimeout, func() bool { return !hasLeader() }) || c.waitUntil(2*electionTimeout, hasLeader) {
		c.fatal("there is a leader among %v, which are not a majority", c.connectedPeers())
	}
}

// newCommand returns a new, unique command.
func (c *cluster) newCommand() []byte {
	c.serial++
	return fmt.Appendf(nil, "command %d", c.serial)
}

// commitOnPeers starts a new command, waits until the given number of peers have applied it, and returns its index.
// If the command is not applied in time, it is started again at the current leader.
func (c *cluster) commitOnPeers(peerCount int) int {
	c.t.Helper()
	return c.commitCommand(c.newCommand(), peerCount)
}

func (c *cluster) commitCommand(command []byte, peerCount int) int {
	c.t.Helper()
	for deadline := time.Now().Add(agreementLimit); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		index := c.startAnywhere(command)
		if index < 0 {
			continue
		}
		if c.waitUntil(min(2*time.Second, time.Until(deadline)), func() bool { return c.isCommitted(index, command, peerCount) }) {
			return index
		}
		c.stopIfFailed()
	}
	c.fatal("no agreement of %d peers on %.20q within %v", peerCount, command, agreementLimit)
	return 0
}

// startAnywhere starts a command at a peer that considers itself the leader. It returns the index, or -1 if there is no
// such peer.
func (c *cluster) startAnywhere(command []byte) int {
	for _, i := range c.connectedPeers() {
		commandCopy := bytes.Clone(command)
		index, term, isLeader := c.peers[i].Start(commandCopy)
		clear(commandCopy) // The peer must have copied the command.
		if isLeader {
			c.checker.recordLeader(i, term)
			return index
		}
	}
	return -1
}

// mustStart starts a command at one peer, which must be the leader.
func (c *cluster) mustStart(peer int) (index, term int) {
	c.t.Helper()
	index, term, isLeader := c.peers[peer].Start(c.newCommand())
	if !isLeader {
		c.fatal("peer %d is not the leader", peer)
	}
	return index, term
}

func (c *cluster) isCommitted(index int, command []byte, peers int) bool {
	n, committed := c.checker.appliedBy(index)
	return n >= peers && committed == string(command)
}

// waitUntilCaughtUp waits until all connected peers have applied everything.
func (c *cluster) waitUntilCaughtUp() {
	c.t.Helper()
	if !c.waitUntil(agreementLimit, func() bool {
		n, _ := c.checker.appliedBy(c.checker.logLength())
		return n >= len(c.connectedPeers())
	}) {
		c.fatal("the connected peers have not caught up within %v", agreementLimit)
	}
}

// otherPeers returns all peers except the given one, in random order. With -1, it returns all peers.
func (c *cluster) otherPeers(except int) []int {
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

// largestStateBytes returns the size of the largest state that a peer has saved.
func (c *cluster) largestStateBytes() int {
	size := 0
	for _, p := range c.persisters {
		size = max(size, p.RaftStateSize())
	}
	return size
}

// disk is a persister in memory. Once it is closed, Save stores nothing and calls onLateSave.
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

// saveCount returns the number of saves.
func (d *disk) saveCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.saves
}

func (d *disk) close(onLateSave func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.onLateSave = onLateSave
}

func (d *disk) isClosed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.onLateSave != nil
}

func (d *disk) copy() *disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return &disk{state: d.state, snapshot: d.snapshot}
}
