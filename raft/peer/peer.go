package peer

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// ClientEnd is the connection to one peer. Call sends args to the method's
// handler there and fills in reply. It returns false if the request or the reply
// was lost; the handler may have run or not. Call may take seconds but must
// return. Several goroutines call it at the same time.
type ClientEnd interface {
	Call(method string, args, reply any) bool
}

// Persister stores the state that survives a crash. Save replaces state and
// snapshot together, and they must be durable when it returns. Only one goroutine
// at a time calls it. Neither side modifies the slices afterwards. A peer without
// a snapshot has an empty one.
//
// This package never calls RaftStateSize. It is there for the state machine,
// which may use it to decide when to take a snapshot, and because existing
// persisters and their callers have it.
type Persister interface {
	Save(state, snapshot []byte)
	ReadRaftState() []byte
	ReadSnapshot() []byte
	RaftStateSize() int
}

// ApplyMsg carries a committed command if CommandValid is set, or a snapshot if
// SnapshotValid is set. The snapshot includes all commands through SnapshotIndex,
// and replaces the state machine's state. The next command is SnapshotIndex+1.
// The receiver owns the data. Fields may be added later: use field names in
// literals.
type ApplyMsg struct {
	CommandValid bool
	Command      []byte
	CommandIndex int

	SnapshotValid bool
	Snapshot      []byte
	// SnapshotTerm is the term of the command at SnapshotIndex.
	SnapshotTerm  int
	SnapshotIndex int

	// CommandTerm is the term that Start returned for the command.
	CommandTerm int
}

// Timing of a peer. A heartbeat every 120 ms stays below ten messages per second.
// The election timeout of 450 to 900 ms spans at least three heartbeats. A
// leader that does not hear from a majority steps down after 0.9 to 1.8 s; this
// is longer than an election timeout, because replies on a slow network often
// take longer than that.
const (
	tickInterval   = 30 * time.Millisecond
	heartbeatTicks = 4
	electionTicks  = 15
	quorumTicks    = 2 * electionTicks
)

// inflightMessagesMax is how many AppendEntries with entries may be
// unacknowledged per follower. Commands started in the meantime share the next
// one.
const inflightMessagesMax = 16

// Raft is one peer. Its methods are safe for concurrent use.
type Raft struct {
	persister Persister
	// lanes is indexed by peer number. This peer's own element is nil.
	lanes   []*lane
	applier *applier
	// wake is signaled when the loop has work.
	wake chan struct{}

	// mu guards replica and killed. It is never held during I/O.
	mu      sync.Mutex
	replica *replica
	killed  bool

	// stop is closed by Kill.
	stop     chan struct{}
	killOnce sync.Once
	// running tracks the goroutines of the loop, the applier and the lanes, but not those of individual calls.
	running sync.WaitGroup
}

// Make starts a peer with the persister's state, and returns at once. The
// argument me is the peer's own position in the slice peers. Commands and
// snapshots arrive on applyCh until Kill, starting with the persister's
// snapshot if there is one.
//
// The persister must be empty, or hold the intact state of this peer. Otherwise Make panics, because a peer that has
// lost its vote or its log must not continue. It also panics if persister or the ClientEnd of another peer is nil.
func Make(peers []ClientEnd, me int, persister Persister, applyCh chan ApplyMsg) *Raft {
	cannotStart := func(reason any) {
		panic(fmt.Sprintf("peer: peer %d of %d cannot start: %v", me, len(peers), reason))
	}
	if persister == nil {
		cannotStart("the persister is nil; pass one that stores what Save gets and is empty for a new peer")
	}
	rp, err := openReplica(len(peers), me, rand.IntN, persister.ReadRaftState(), bytes.Clone(persister.ReadSnapshot()))
	if err != nil {
		cannotStart(err)
	}
	for i, end := range peers {
		if end == nil && i != me {
			cannotStart(fmt.Sprintf("peers[%d] is nil; pass a ClientEnd for every other peer", i))
		}
	}
	rf := &Raft{
		persister: persister,
		replica:   rp,
		wake:      make(chan struct{}, 1),
		stop:      make(chan struct{}),
	}
	rf.applier = newApplier(applyCh, rf.stop, rf.reportApplied)
	if rp.snapshot.index > 0 {
		rf.applier.push(delivery{snapshot: rp.snapshot, through: rp.snapshot.index})
	}
	for i, end := range peers {
		if i == me {
			rf.lanes = append(rf.lanes, nil)
			continue
		}
		rf.lanes = append(rf.lanes, newLane(me, i, end, rf.stop, rf.handleResult))
		rf.running.Go(rf.lanes[i].run)
	}
	rf.running.Go(rf.applier.run)
	rf.running.Go(rf.loop)
	return rf
}

// Start proposes a command and returns at once. It returns the index that the
// command gets if it is committed, the current term, and whether this peer is the
// leader. If it is not the leader, index is -1 and nothing was proposed. A leader
// with 16 MiB of unapplied commands also answers that it is not the leader; retry
// later. Start copies the command.
func (rf *Raft) Start(command []byte) (index, term int, isLeader bool) {
	command = bytes.Clone(command)
	rf.mu.Lock()
	defer rf.mu.Unlock()
	if rf.killed {
		return -1, int(rf.replica.core.Term()), false
	}
	index, ok := rf.replica.start(command)
	if ok {
		rf.signal()
	}
	return index, int(rf.replica.core.Term()), ok
}

// GetState returns the current term and whether this peer believes that it is the leader. A leader that does not hear
// from a majority steps down within 1.8 s and keeps its term. It never becomes leader of the same term again.
func (rf *Raft) GetState() (term int, isLeader bool) {
	rf.mu.Lock()
	defer rf.mu.Unlock()
	return int(rf.replica.core.Term()), rf.replica.core.Role() == raft.Leader && !rf.killed
}

// Snapshot gives the peer a snapshot of the state after the command at index,
// which must have come through applyCh. When Snapshot returns, the log through
// index has been deleted and the persister holds the snapshot. The call has no
// effect if index is not above that of the last snapshot, or if that command
// has not been delivered yet. Snapshot copies the data. The reader of applyCh
// may call it.
func (rf *Raft) Snapshot(index int, data []byte) {
	data = bytes.Clone(data)
	rf.mu.Lock()
	if rf.killed || !rf.replica.compact(index, data) {
		rf.mu.Unlock()
		return
	}
	w := rf.replica.addWaiter(0 /* not a call from a peer */)
	rf.mu.Unlock()
	rf.await(w)
}

// Deliver handles the RPC "Raft.Deliver". It processes another peer's requests, and fills in reply once the state that
// the answers depend on has been saved. It drops invalid requests.
func (rf *Raft) Deliver(args *DeliverArgs, reply *DeliverReply) {
	rf.mu.Lock()
	if rf.killed || !rf.replica.isValidCall(args) {
		rf.mu.Unlock()
		return
	}
	w := rf.replica.deliver(args)
	rf.mu.Unlock()
	if rf.await(w) {
		*reply = w.reply
	}
}

// Kill stops the peer for good. When it returns, nothing more is saved or sent to
// applyCh. Calls in progress end when their Call returns; their results are
// ignored. The persister holds everything that a new peer needs to continue.
//
// Kill does not close applyCh, because the caller owns it. A reader that ranges
// over applyCh needs another signal, or the caller closes it after Kill has
// returned. The persister must not call Kill.
func (rf *Raft) Kill() {
	rf.killOnce.Do(func() {
		rf.mu.Lock()
		rf.killed = true
		rf.mu.Unlock()
		close(rf.stop)
	})
	rf.running.Wait()
}

// await waits until the loop has saved the state that the waiter depends on.
// It returns false if the peer is killed first.
func (rf *Raft) await(w *waiter) bool {
	rf.signal()
	select {
	case <-w.done:
		return true
	case <-rf.stop:
		return false
	}
}

func (rf *Raft) signal() {
	select {
	case rf.wake <- struct{}{}:
	default:
	}
}

// loop processes the core's output. It never waits for a Call or for applyCh. It checks for ticks between turns, so
// that heavy load cannot starve them.
func (rf *Raft) loop() {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	alwaysReady := make(chan struct{})
	close(alwaysReady)
	for {
		next := rf.wake
		if rf.turn() {
			next = alwaysReady
		}
		select {
		case <-next:
		case <-ticker.C:
			rf.mu.Lock()
			rf.replica.tick()
			rf.mu.Unlock()
		case <-rf.stop:
			return
		}
	}
}

// turn runs one iteration of the loop and reports whether there may be more
// work. It sends requests before it saves the state. This is safe because the
// core withholds the requests that depend on unsaved state. It releases
// answers and committed entries after the save.
func (rf *Raft) turn() bool {
	rf.mu.Lock()
	if rf.killed || !rf.replica.hasWork() {
		rf.mu.Unlock()
		return false
	}
	t := rf.replica.turn()
	rf.mu.Unlock()

	for _, r := range t.requests {
		rf.lanes[r.to].send(r.request)
	}
	if t.save {
		rf.persister.Save(t.state, t.snapshot)
		rf.mu.Lock()
		rf.replica.reportSaved(&t)
		rf.mu.Unlock()
	}
	for _, d := range t.deliveries {
		rf.applier.push(d)
	}
	for _, w := range t.releasedWaiters {
		close(w.done)
	}
	return true
}

// handleResult handles the result of a call.
func (rf *Raft) handleResult(to int, args *DeliverArgs, reply *DeliverReply, ok bool) {
	rf.mu.Lock()
	defer rf.mu.Unlock()
	if rf.killed {
		return
	}
	rf.replica.handleResult(to, args, reply, ok)
	rf.signal()
}

// reportApplied tells the core that the reader of applyCh has received all
// entries through an index, so that the core can hand out more.
func (rf *Raft) reportApplied(through raft.Index) {
	rf.mu.Lock()
	defer rf.mu.Unlock()
	rf.replica.core.Applied(through)
	if rf.replica.core.HasReady() {
		rf.signal()
	}
}
