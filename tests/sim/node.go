package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/roundtrips"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// These are the intervals of a node's loops.
const (
	// tickEvery matches the tick interval of multiraft.
	tickEvery    = 50 * time.Millisecond
	pingEvery    = 100 * time.Millisecond
	suspectAfter = 500 * time.Millisecond
)

// node is a machine. Its disks outlive the process that runs on it.
type node struct {
	w *world
	// num numbers the machines from 1. It is independent of the node ID.
	num  int
	name string
	// randomID is the random ID in the node's data directory.
	randomID string
	addr     string

	// maxCommandBytes is the size of the largest command that the node has proposed.
	maxCommandBytes int64

	log    *logstore.Model
	states *statestore.Model
	// wiped is true if the machine and its disks are gone permanently.
	wiped bool

	// diskErr is the error that every sync returns, or nil if the disk works.
	diskErr error
	// syncDelay is added to the duration of each sync.
	syncDelay time.Duration
	// drift is how much too fast the clock runs, in thousandths.
	drift int64
	// skew is how far the wall clock is ahead.
	skew time.Duration
	// minorSkew is added to skew, but is too small for the clock to count as wrong.
	minorSkew time.Duration
	// correctedAt is the time at which the clock was last corrected, or 0 if it was
	// never wrong.
	correctedAt time.Duration

	// release is the installed release.
	release uint32
	// filesLevel is the feature level that the node's files are prepared for.
	filesLevel uint32

	// process is nil while the node is down.
	*process
	// boots counts the processes that were started, and crashes lists the times of all crashes.
	boots   uint64
	crashes []time.Duration
	// id is the ID stored on the node's disk, or 0 before the node is registered.
	id raft.NodeID

	// omitsZone is true if the node does not tell the cluster its zone.
	omitsZone bool
}

// process is a running process of a node.
type process struct {
	// boot numbers the processes of a node, starting at 1.
	boot        uint64
	pausedUntil time.Duration
	store       *logstore.ModelStore
	stateStore  *statestore.Store
	// host is nil until the node has an ID.
	host   *multiraft.Host
	kv     *shardkv.Server
	levels *protocol.Levels
	// admitted holds the boot number of each peer whose connection was accepted.
	admitted   map[raft.NodeID]uint64
	liveness   map[raft.NodeID]*transport.Liveness
	roundTrips roundtrips.Meter
	syncing    bool
	flushing   bool
	// fatalErr is the fatal error that makes the process stop.
	fatalErr error
	// silent is true if the process sends no more responses, because it is about to
	// crash.
	silent          bool
	removedReplicas []raft.ReplicaKey
	control         control
	internalClient  *client
	// suppliers holds, for each group, the nodes from which the last repair fetched records.
	suppliers map[raft.GroupID]suppliers
	watches   []*shardkv.DirectWatch
	// sourceLeaders caches the leaders of the groups from which the node pulls shards.
	sourceLeaders map[raft.GroupID]raft.NodeID
}

func (n *node) up() bool { return n.process != nil }

// clock is the monotonic clock that drives the node's ticks. It runs at the
// node's rate.
func (n *node) clock() time.Time {
	return epoch.Add(n.w.now + n.w.now*time.Duration(n.drift)/1000)
}

// wall returns the node's wall clock in Unix milliseconds.
func (n *node) wall() int64 {
	return n.clock().Add(n.w.leap + n.w.clocksAhead + n.skew + n.minorSkew).UnixMilli()
}

// newNode creates a machine with empty disks.
func (w *world) newNode() *node {
	num := len(w.nodes) + 1
	n := &node{
		w: w, num: num, name: fmt.Sprintf("n%d", num), randomID: fmt.Sprintf("random-%d", num),
		addr: fmt.Sprintf("10.0.0.%d:7000", num), log: logstore.NewModel(), states: statestore.NewModel(),
		release: w.rollout.release, filesLevel: protocol.Serving,
	}
	if d := int64(w.profile.drift); d > 0 {
		n.drift = w.rng.Int64N(2*d+1) - d
	}
	w.nodes = append(w.nodes, n)
	return n
}

// start starts the process.
func (n *node) start() {
	w := n.w
	proc := &process{boot: n.boots + 1, liveness: make(map[raft.NodeID]*transport.Liveness), sourceLeaders: make(map[raft.GroupID]raft.NodeID)}
	if err := n.openLevels(proc); err != nil {
		n.refuseToStart(err)
		return
	}
	store, err := n.log.Open()
	if err != nil {
		w.fail("Assertion", "node %d: cannot open the log: %v", n.num, err)
		return
	}
	n.boots++
	proc.suppliers = make(map[raft.GroupID]suppliers)
	proc.store = store
	n.process = proc
	n.internalClient = n.newInternalClient()
	n.kv = shardkv.NewServer(shardkv.Options{
		ClusterID: func() string { return clusterID },
		Self:      func() raft.NodeID { return n.id },
		Shards:    n.control.shardCount,
		Level:     n.groupsLevel,
		Address:   n.control.addressOf,
		HasQuorum: n.hasQuorum,
		Pull:      n.pull,
		Compare: func(ctx context.Context, id raft.GroupID, keys statestore.KeyRange) (multiraft.Comparison, error) {
			return proc.host.CompareRange(ctx, id, keys)
		},
		Go:     n.startSlowTask,
		Send:   n.request,
		Owner:  n.control.ownerOf,
		Logger: n.logger(),
		Random: rand.New(rand.NewPCG(w.options.Seed, uint64(n.num)<<32|n.boot)).Uint64,
		Manual: true,
		Limits: w.profile.shardLimits(),

		AskVoters:  ballotCarrier{n}.askVoters,
		IsMoveHeld: n.control.isMoveHeld,
		ReadHooks:  &shardkv.ReadHooks{OnOutcome: w.counts.Reads.countOutcome, Detach: readDelayer{n}.delay},
	})
	w.note("start", n.num, n.boot, uint64(n.id), nil)
	w.raft.restarted(n)
	if identity, ok := store.Identity(); ok {
		n.id = identity.Node
		n.openHost()
	}
	n.loop(func() time.Duration { return n.toSimTime(tickEvery) }, n.runUntilIdle)
	n.loop(func() time.Duration { return pingEvery }, n.ping)
	n.loop(func() time.Duration { return controlEvery }, n.controlTurn)
	n.runUntilIdle()
}

// toSimTime converts a duration on the node's clock to simulated time.
func (n *node) toSimTime(d time.Duration) time.Duration {
	return d * 1000 / time.Duration(1000+n.drift)
}

// openHost starts the replicas in the log store.
func (n *node) openHost() {
	w, proc := n.w, n.process
	proc.stateStore = statestore.OpenModel(n.states, func() {
		if n.process == proc && proc.host != nil {
			proc.host.Flushed()
		}
	})
	host, err := multiraft.Open(multiraft.Options{
		Self: n.id, Log: watchedLog{n.store, n}, States: proc.stateStore, Transport: n, Manual: true, Workers: 2,
		Clock: n.clock, Wall: n.wall, Sleep: blockingCaller{n, proc}.sleep, Peers: blockingCaller{n, proc}.peer,
		Go:           func(f func()) { w.startTask(f, n.runUntilIdleFunc(proc)) },
		Rand:         rand.New(rand.NewPCG(uint64(n.num), n.boot)),
		Logger:       n.logger(),
		OnLeader:     n.leaderChanged,
		OnRemoved:    func(key raft.ReplicaKey) { proc.removedReplicas = append(proc.removedReplicas, key) },
		OnDifference: w.foundDifference,
		OnRepair:     n.onRepaired,
		OnFatal:      func(err error) { proc.fatalErr = err },
		Lateness:     n.lateness,
		IsHeld:       n.control.isReplicaHeld,
		Limits:       w.profile.multiraftLimits(),
		Timing:       w.profile.timing(),

		SnapshotLearners: n.control.canHoldReplicas,
	})
	if err != nil {
		w.fail("Assertion", "node %d: cannot open the host: %v", n.num, err)
		return
	}
	n.host = host
	n.states.OnDamage(host.Damaged)
	n.kv.Attach(measuredHost{host, n})
	for _, record := range host.Recorded() {
		if !record.Lost {
			n.startReplica(record.ID, record.First, 0 /* preferred */)
		}
	}
	w.raft.reopened(n)
}

func (n *node) startReplica(key raft.ReplicaKey, firstMembership raft.Membership, preferred raft.NodeID) {
	spec := multiraft.ReplicaSpec{Group: key.Group, Replica: key.Replica, First: firstMembership, Preferred: preferred, HaltOnDamage: true}
	if key.Group == raft.ConfigGroup {
		spec.NewStateMachine = func(r *statestore.Replica) multiraft.StateMachine {
			n.control.machine = shardctrler.NewMachine()
			return watchedMachine{n.control.machine, n, r}
		}
	} else {
		newMachine := n.kv.NewStateMachine(key.Group)
		spec.NewStateMachine = func(r *statestore.Replica) multiraft.StateMachine {
			return watchedMachine{newMachine(r), n, r}
		}
	}
	if err := n.host.Start(spec); err != nil {
		n.w.note("refused", n.num, uint64(key.Group), uint64(key.Replica), err.Error)
	}
}

func (ctl *control) shardCount() int {
	if ctl.shardMap == nil {
		return 0
	}
	return len(ctl.shardMap.Shards)
}

func (ctl *control) isMoveHeld(id uint64) bool {
	return ctl.shardMap != nil && ctl.shardMap.Holds.HasMove(id)
}

func (ctl *control) canHoldReplicas() bool {
	return ctl.shardMap != nil && ctl.shardMap.Level >= protocol.Serving
}

func (ctl *control) isReplicaHeld(key raft.ReplicaKey) bool {
	return ctl.shardMap != nil && ctl.shardMap.Holds.HasReplica(key)
}

func (ctl *control) ownerOf(shard shardmap.ShardID) raft.GroupID {
	if ctl.shardMap == nil {
		return 0
	}
	return ctl.shardMap.Shards[shard].Group
}

func (ctl *control) addressOf(id raft.NodeID) string {
	if ctl.shardMap != nil {
		if node, ok := ctl.shardMap.Node(id); ok {
			return node.Addr
		}
	}
	return ""
}

// hasQuorum reports whether a majority of a group's voters is on nodes that are
// alive, as package node does.
func (n *node) hasQuorum(id raft.GroupID) bool {
	if n.control.shardMap == nil {
		return true
	}
	group, ok := n.control.shardMap.Group(id)
	if !ok {
		return true
	}
	voters, alive := 0, 0
	for _, m := range group.Members {
		if m.Learner {
			continue
		}
		voters++
		if n.Alive(m.Node) {
			alive++
		}
	}
	return alive > voters/2
}

// schedule runs action after d, unless this process has ended by then. If the process is paused, action runs when it
// resumes.
func (n *node) schedule(d time.Duration, action func()) {
	proc := n.process
	var run func()
	run = func() {
		switch {
		case n.process != proc:
		case proc.pausedUntil > n.w.now:
			n.w.after(proc.pausedUntil-n.w.now, run)
		default:
			action()
		}
	}
	n.w.after(d, run)
}

// loop runs action repeatedly while the process lives. The first run comes after a random part of the interval.
func (n *node) loop(interval func() time.Duration, action func()) {
	n.schedule(n.w.upTo(interval()), func() {
		action()
		if n.up() {
			n.repeat(interval, action)
		}
	})
}

// repeat runs action after each interval while the process lives.
func (n *node) repeat(interval func() time.Duration, action func()) {
	n.schedule(interval(), func() {
		proc := n.process
		action()
		if n.process == proc {
			n.repeat(interval, action)
		}
	})
}

// turnsMax limits the turns that one event may cause. More means an endless loop.
const turnsMax = 10_000

// runUntilIdle runs the process until it has no more work that is ready.
func (n *node) runUntilIdle() {
	if !n.up() || n.pausedUntil > n.w.now {
		return
	}
	for turns := 0; ; turns++ {
		if turns == turnsMax {
			n.w.fail("Bounded", "node %d is in an endless loop", n.num)
			return
		}
		n.kv.RunOnce(n.clock())
		if n.pausedUntil > n.w.now {
			// The process has stalled during this turn.
			return
		}
		if n.host == nil {
			break
		}
		if !n.host.RunOnce() && !n.host.Pending() {
			break
		}
	}
	// Run the server twice more. The first call responds to the lookups of the last turn. It can start further lookups,
	// to which the second call responds.
	n.kv.RunOnce(n.clock())
	n.kv.RunOnce(n.clock())
	n.turnWatches()
	n.w.raft.checkCommits()
	// The log store detects every simulated truncation of a log, so the Raft core must never be the first to notice
	// one.
	if errors.Is(n.fatalErr, raft.ErrLogCut) {
		n.w.fail("LogCut", "node %d: %v", n.num, n.fatalErr)
		return
	}
	if errors.Is(n.fatalErr, raft.ErrConflictsCommitted) {
		n.w.fail("Diverged", "node %d: %v", n.num, n.fatalErr)
		return
	}
	if n.fatalErr != nil {
		n.w.note("fatal", n.num, 0, 0, n.fatalErr.Error)
		n.crash()
		n.scheduleRestart()
		return
	}
	n.useDisk()
}

// runUntilIdleFunc returns a function that calls runUntilIdle, unless the process proc has ended by then.
func (n *node) runUntilIdleFunc(proc *process) func() {
	return func() {
		if n.process == proc {
			n.runUntilIdle()
		}
	}
}

// useDisk starts a sync of the queued writes, and a flush if one was requested.
func (n *node) useDisk() {
	w := n.w
	if queued := n.log.Queued(); queued > 0 && !n.syncing {
		n.syncing = true
		n.schedule(w.upTo(w.profile.syncTimeMax)+n.syncDelay, func() {
			n.syncing = false
			if n.diskErr != nil {
				n.log.Fail(n.diskErr)
			} else {
				n.log.Sync(queued)
			}
			n.runUntilIdle()
		})
	}
	if n.states.FlushWanted() && !n.flushing {
		n.flushing = true
		n.schedule(w.upTo(w.profile.flushTimeMax)+n.syncDelay, func() {
			n.flushing = false
			if n.diskErr != nil {
				// The real state store reports this error to its owner.
				n.fatalErr = n.diskErr
				n.runUntilIdle()
				return
			}
			unflushed := n.states.Unflushed()
			if unflushed > 0 && !w.profile.flushAll {
				unflushed = 1 + w.rng.IntN(unflushed)
			}
			n.states.FlushSome(unflushed)
			w.states.compare(n)
			n.runUntilIdle()
		})
	}
}

// crash ends the process as a power failure would: only a random prefix of the
// unsynced writes survives. But if the process stopped because of an error, the
// machine stays up, and the next process also reads writes that have not reached
// the disk.
func (n *node) crash() {
	w := n.w
	keptWrites := w.rng.IntN(n.log.Queued() + 1)
	w.note("crash", n.num, uint64(keptWrites), uint64(n.log.Queued()), nil)
	w.counts.Crashes++
	n.crashes = append(n.crashes, w.now)
	proc := n.process
	n.process = nil
	if unflushed := n.states.Unflushed(); unflushed > 0 && w.chance(30) {
		// Simulate a partly completed flush.
		n.states.FlushSome(w.rng.IntN(unflushed + 1))
	}
	if proc.fatalErr != nil {
		n.log.Restart()
	} else {
		n.log.CrashKeep(keptWrites)
	}
	n.states.Crash()
	n.stopComponents(proc)
}

// These timings of a graceful stop match those of package node.
const (
	handOverEvery   = 20 * time.Millisecond
	handOverTimeout = 5 * time.Second
)

// handOver transfers the node's leaderships and then closes it, as SIGTERM does. The node restarts after a while.
func (n *node) handOver(deadline time.Duration) {
	if n.host != nil {
		stillLed, err := n.host.DrainOnce()
		if err != nil {
			n.w.fail("Assertion", "node %d cannot hand over: %v", n.num, err)
			return
		}
		proc := n.process
		n.runUntilIdle()
		switch {
		case n.process != proc:
			return
		case stillLed > 0 && n.w.now < deadline:
			n.schedule(handOverEvery, func() { n.handOver(deadline) })
			return
		}
	}
	n.close()
	n.scheduleRestart()
}

// close ends the process gracefully. It first syncs all writes, unless the disk is failing.
func (n *node) close() {
	if n.diskErr == nil {
		n.log.SyncAll()
		n.states.Flush()
	}
	n.w.note("close", n.num, uint64(n.log.Queued()), 0, nil)
	proc := n.process
	n.process = nil
	n.log.Crash()
	n.states.Crash()
	n.stopComponents(proc)
}

// stopComponents stops the components of a process.
func (n *node) stopComponents(proc *process) {
	if proc.host != nil {
		n.w.unconfirmedByEnded += proc.host.Stats().UnconfirmedCopies
		proc.host.Close()
	}
	proc.kv.Close()
	n.w.raft.crashed(n)
	// If the machine is still up, it resets the connections of the dead process.
	resetsConnections := n.w.chance(70)
	for _, o := range n.w.nodes {
		if resetsConnections && o.up() {
			o.schedule(n.w.upTo(5*time.Millisecond), func() { o.onConnectionReset(n) })
		}
	}
	for _, c := range n.w.allClients() {
		c.nodeDied(n, resetsConnections)
	}
}

// scheduleRestart restarts the machine after a while.
func (n *node) scheduleRestart() {
	boots := n.boots
	n.w.after(n.w.between(10*time.Millisecond, 1500*time.Millisecond), func() {
		if n.boots == boots {
			n.restartIfDown()
		}
	})
}

// restartIfDown starts a machine that is down, unless it was wiped.
func (n *node) restartIfDown() {
	if !n.up() && !n.wiped {
		// Assume that somebody has freed disk space.
		n.diskErr = nil
		n.w.counts.Restarts++
		n.start()
	}
}

var errCutOff = errors.New("cut off")

// logger returns a logger that writes to the timeline if Options.Logs is set.
func (n *node) logger() *slog.Logger {
	if !n.w.options.Logs || n.w.options.Timeline == nil {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(logWriter{n}, &slog.HandlerOptions{
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey || a.Key == slog.LevelKey {
				return slog.Attr{}
			}
			return a
		},
	}))
}

type logWriter struct{ n *node }

func (o logWriter) Write(line []byte) (int, error) {
	o.n.w.trace.print(o.n.w.now, o.n.num, "log", "", "", strings.TrimSpace(string(line)))
	return len(line), nil
}
