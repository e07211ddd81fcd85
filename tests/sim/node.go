package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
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
	place int
	name  string
	// randomID is the random ID in the node's data directory.
	random string
	addr   string

	largestCommand int64

	log    *logstore.Model
	states *statestore.Model
	// wiped is true if the machine and its disks are gone permanently.
	wiped bool

	// diskErr is the error that every sync returns, or nil if the disk works.
	broken error
	// syncDelay is added to the duration of each sync.
	slow time.Duration
	// drift is how much too fast the clock runs, in thousandths.
	rate int64
	// skew is how far the wall clock is ahead.
	skew time.Duration
	// wobble is added to skew, but is too small to count as a wrong clock.
	wobble time.Duration
	// correctedAt is the time at which the clock was last corrected, or 0 if it was
	// never wrong.
	wrongAt time.Duration

	// release is the installed release.
	release uint32
	// filesLevel is the feature level that the node's files are prepared for.
	files uint32

	// process is nil while the node is down.
	*process
	boots   uint64
	crashes []time.Duration
	// id is the ID stored on the node's disk, or 0 before the node is registered.
	id raft.NodeID

	// zoneForgotten is true if the node does not tell the cluster its zone.
	zoneForgotten bool
}

// process is a running process of a node.
type process struct {
	boot  uint64
	since time.Duration
	until time.Duration
	store *logstore.ModelStore
	data  *statestore.Store
	// host is nil until the node has an ID.
	host   *multiraft.Host
	kv     *shardkv.Server
	levels *protocol.Levels
	// admitted holds the boot number of each peer whose connection was accepted.
	admitted map[raft.NodeID]uint64
	lives    map[raft.NodeID]*transport.Liveness
	syncing  bool
	flush    bool
	// failed is the fatal error that makes the process stop.
	failed error
	// silent is true if the process sends no more responses, because it is about to
	// crash.
	silent    bool
	removed   []raft.ReplicaKey
	control   control
	own       *client
	suppliers map[raft.GroupID]suppliers
	watches   []*shardkv.DirectWatch
	// sources caches the leaders of the groups from which the node pulls shards.
	sources map[raft.GroupID]raft.NodeID
}

func (n *node) up() bool { return n.process != nil }

// clock is the monotonic clock that drives the node's ticks. It runs at the
// node's rate.
func (n *node) clock() time.Time {
	return epoch.Add(n.w.now + n.w.now*time.Duration(n.rate)/1000)
}

// wall returns the node's wall clock in Unix milliseconds.
func (n *node) wall() int64 {
	return n.clock().Add(n.w.leap + n.w.ahead + n.skew + n.wobble).UnixMilli()
}

// newNode creates a machine with empty disks.
func (w *world) newNode() *node {
	place := len(w.nodes) + 1
	n := &node{
		w: w, place: place, name: fmt.Sprintf("n%d", place), random: fmt.Sprintf("random-%d", place),
		addr: fmt.Sprintf("10.0.0.%d:7000", place), log: logstore.NewModel(), states: statestore.NewModel(),
		release: w.rollout.release, files: protocol.Lowest,
	}
	if d := int64(w.profile.drift); d > 0 {
		n.rate = w.rng.Int64N(2*d+1) - d
	}
	w.nodes = append(w.nodes, n)
	return n
}

// start starts the process.
func (n *node) start() {
	w := n.w
	life := &process{boot: n.boots + 1, since: w.now, lives: make(map[raft.NodeID]*transport.Liveness), sources: make(map[raft.GroupID]raft.NodeID)}
	if err := n.openLevels(life); err != nil {
		n.refuse(err)
		return
	}
	store, err := n.log.Open()
	if err != nil {
		w.fail("Assertion", "node %d: cannot open the log: %v", n.place, err)
		return
	}
	n.boots++
	life.suppliers = make(map[raft.GroupID]suppliers)
	life.store, n.process = store, life
	n.own = n.newOwnClient()
	n.kv = shardkv.NewServer(shardkv.Options{
		ClusterID: func() string { return clusterID },
		Self:      func() raft.NodeID { return n.id },
		Shards:    n.shards,
		Level:     n.groupsLevel,
		Address:   n.addressOf,
		HasQuorum: n.hasQuorum,
		Pull:      n.pull,
		Compare: func(ctx context.Context, id raft.GroupID, keys statestore.KeyRange) (multiraft.Comparison, error) {
			return life.host.CompareRange(ctx, id, keys)
		},
		Go:     func(f func()) { w.begin(f, n.settleLife(life)) },
		Send:   n.request,
		Owner:  n.ownerOf,
		Logger: n.logger(),
		Random: rand.New(rand.NewPCG(w.options.Seed, uint64(n.place)<<32|n.boot)).Uint64,
		Manual: true,
		Limits: w.profile.shardLimits(),
	})
	w.note("start", n.place, n.boot, uint64(n.id), nil)
	w.raft.restarted(n)
	if identity, ok := store.Identity(); ok {
		n.id = identity.Node
		n.openHost()
	}
	n.loop(func() time.Duration { return n.slower(tickEvery) }, n.settle)
	n.loop(func() time.Duration { return pingEvery }, n.ping)
	n.loop(func() time.Duration { return controlEvery }, n.controlTurn)
	n.settle()
}

// slower converts a duration on the node's clock to simulated time.
func (n *node) slower(d time.Duration) time.Duration { return d * 1000 / time.Duration(1000+n.rate) }

// openHost starts the replicas in the log store.
func (n *node) openHost() {
	w, life := n.w, n.process
	life.data = statestore.OpenModel(n.states, func() {
		if n.process == life && life.host != nil {
			life.host.Flushed()
		}
	})
	host, err := multiraft.Open(multiraft.Options{
		Self: n.id, Log: watchedLog{n.store, n}, States: life.data, Transport: n, Manual: true, Workers: 2,
		Clock: n.clock, Wall: n.wall, Sleep: caller{n, life}.sleep, Peers: caller{n, life}.peer,
		Go:           func(f func()) { w.begin(f, n.settleLife(life)) },
		Rand:         rand.New(rand.NewPCG(uint64(n.place), n.boot)),
		Logger:       n.logger(),
		OnLeader:     n.leaderChanged,
		OnRemoved:    func(key raft.ReplicaKey) { life.removed = append(life.removed, key) },
		OnDifference: w.foundDifference,
		OnRepair:     n.repaired,
		OnFatal:      func(err error) { life.failed = err },
		Lateness:     n.lateness,
		Limits:       w.profile.limits(),
		Timing:       w.profile.timing(),
	})
	if err != nil {
		w.fail("Assertion", "node %d: cannot open the host: %v", n.place, err)
		return
	}
	n.host = host
	n.states.OnDamage(host.Damaged)
	n.kv.Attach(measuredHost{host, n})
	for _, record := range host.Recorded() {
		if !record.Lost {
			n.startReplica(record.ID, record.First, 0)
		}
	}
	w.raft.reopened(n)
}

func (n *node) startReplica(key raft.ReplicaKey, first raft.Membership, preferred raft.NodeID) {
	spec := multiraft.ReplicaSpec{Group: key.Group, Replica: key.Replica, First: first, Preferred: preferred, HaltOnDamage: true}
	if key.Group == raft.ConfigGroup {
		spec.NewStateMachine = func(r *statestore.Replica) multiraft.StateMachine {
			n.control.machine = shardctrler.NewMachine()
			return watchedMachine{n.control.machine, n, r}
		}
	} else {
		spec.LeaseReads = n.w.profile.leases
		made := n.kv.NewStateMachine(key.Group)
		spec.NewStateMachine = func(r *statestore.Replica) multiraft.StateMachine {
			return watchedMachine{made(r), n, r}
		}
	}
	if err := n.host.Start(spec); err != nil {
		n.w.note("refused", n.place, uint64(key.Group), uint64(key.Replica), err.Error)
	}
}

func (n *node) shards() int {
	if n.control.current == nil {
		return 0
	}
	return len(n.control.current.Shards)
}

func (n *node) ownerOf(shard shardmap.ShardID) raft.GroupID {
	if n.control.current == nil {
		return 0
	}
	return n.control.current.Shards[shard].Group
}

func (n *node) addressOf(id raft.NodeID) string {
	if n.control.current != nil {
		if node, ok := n.control.current.Node(id); ok {
			return node.Addr
		}
	}
	return ""
}

// hasQuorum reports whether a majority of a group's voters is on nodes that are
// alive, as package node does.
func (n *node) hasQuorum(id raft.GroupID) bool {
	if n.control.current == nil {
		return true
	}
	group, ok := n.control.current.Group(id)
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

// forLife runs do after d, unless this process has ended by then. If the process
// is paused, do runs when it resumes.
func (n *node) forLife(d time.Duration, do func()) {
	life := n.process
	var run func()
	run = func() {
		switch {
		case n.process != life:
		case life.until > n.w.now:
			n.w.after(life.until-n.w.now, run)
		default:
			do()
		}
	}
	n.w.after(d, run)
}

// loop runs do repeatedly while the process lives.
func (n *node) loop(interval func() time.Duration, do func()) {
	n.forLife(n.w.upTo(interval()), func() {
		do()
		if n.up() {
			n.again(interval, do)
		}
	})
}

func (n *node) again(interval func() time.Duration, do func()) {
	n.forLife(interval(), func() {
		life := n.process
		do()
		if n.process == life {
			n.again(interval, do)
		}
	})
}

// turnsMax limits the turns that one event may cause. More means an endless loop.
const turnsMax = 10_000

// settle runs the process until it has no more work that is ready.
func (n *node) settle() {
	if !n.up() || n.until > n.w.now {
		return
	}
	for turns := 0; ; turns++ {
		if turns == turnsMax {
			n.w.fail("Bounded", "node %d is in an endless loop", n.place)
			return
		}
		n.kv.RunOnce(n.clock())
		if n.until > n.w.now {
			// The process has stalled during this turn.
			return
		}
		if n.host == nil || !n.host.RunOnce() && !n.host.Pending() {
			break
		}
	}
	// The first call responds to the lookups of the last turn, and the second to
	// those that the first has started.
	n.kv.RunOnce(n.clock())
	n.kv.RunOnce(n.clock())
	n.turnWatches()
	n.w.raft.counted()
	// The log store detects every simulated cut, so Raft must never be the one to
	// find it.
	if errors.Is(n.failed, raft.ErrLogCut) {
		n.w.fail("LogCut", "node %d: %v", n.place, n.failed)
		return
	}
	if n.failed != nil {
		n.w.note("fatal", n.place, 0, 0, n.failed.Error)
		n.crash()
		n.planRestart()
		return
	}
	n.useDisk()
}

// settleFunc returns a function that calls settle, unless the given process has
// ended.
func (n *node) settleLife(life *process) func() {
	return func() {
		if n.process == life {
			n.settle()
		}
	}
}

// useDisk starts a sync of the queued writes, and a flush if one was requested.
func (n *node) useDisk() {
	w := n.w
	if queued := n.log.Queued(); queued > 0 && !n.syncing {
		n.syncing = true
		n.forLife(w.upTo(w.profile.sync)+n.slow, func() {
			n.syncing = false
			if n.broken != nil {
				n.log.Fail(n.broken)
			} else {
				n.log.Sync(queued)
			}
			n.settle()
		})
	}
	if n.states.FlushWanted() && !n.flush {
		n.flush = true
		n.forLife(w.upTo(w.profile.flush)+n.slow, func() {
			n.flush = false
			if n.broken != nil {
				// The real state store reports this error to its owner.
				n.failed = n.broken
				n.settle()
				return
			}
			many := n.states.Unflushed()
			if many > 0 && !w.profile.flushAll {
				many = 1 + w.rng.IntN(many)
			}
			n.states.FlushSome(many)
			w.states.compare(n)
			n.settle()
		})
	}
}

// crash ends the process as a power failure would: only a random prefix of the
// unsynced writes survives. But if the process stopped because of an error, the
// machine stays up, and the next process also reads writes that have not reached
// the disk.
func (n *node) crash() {
	w := n.w
	keep := w.rng.IntN(n.log.Queued() + 1)
	w.note("crash", n.place, uint64(keep), uint64(n.log.Queued()), nil)
	w.counts.Crashes++
	n.crashes = append(n.crashes, w.now)
	life := n.process
	n.process = nil
	if many := n.states.Unflushed(); many > 0 && w.chance(30) {
		// Simulate a partly completed flush.
		n.states.FlushSome(w.rng.IntN(many + 1))
	}
	if life.failed != nil {
		n.log.Restart()
	} else {
		n.log.CrashKeep(keep)
	}
	n.states.Crash()
	n.end(life)
}

// These timings of a graceful stop match those of package node.
const (
	handOverEvery = 20 * time.Millisecond
	handOverMost  = 5 * time.Second
)

// handOver transfers the node's leaderships and then closes it, as SIGTERM does.
func (n *node) handOver(until time.Duration) {
	if n.host != nil {
		left, err := n.host.DrainOnce()
		if err != nil {
			n.w.fail("Assertion", "node %d cannot hand over: %v", n.place, err)
			return
		}
		life := n.process
		n.settle()
		switch {
		case n.process != life:
			return
		case left > 0 && n.w.now < until:
			n.forLife(handOverEvery, func() { n.handOver(until) })
			return
		}
	}
	n.close()
	n.planRestart()
}

// close ends the process after everything has been written to its disks.
func (n *node) close() {
	if n.broken == nil {
		n.log.SyncAll()
		n.states.Flush()
	}
	n.w.note("close", n.place, uint64(n.log.Queued()), 0, nil)
	life := n.process
	n.process = nil
	n.log.Crash()
	n.states.Crash()
	n.end(life)
}

// end stops the components of a process.
func (n *node) end(life *process) {
	if life.host != nil {
		n.w.unconfirmedByEnded += life.host.Stats().UnconfirmedCopies
		life.host.Close()
	}
	life.kv.Close()
	n.w.raft.crashed(n)
	// If the machine is still up, it resets the connections of the dead process.
	reset := n.w.chance(70)
	for _, o := range n.w.nodes {
		if reset && o.up() {
			o.forLife(n.w.upTo(5*time.Millisecond), func() { o.reset(n) })
		}
	}
	for _, c := range n.w.allClients() {
		c.nodeDied(n, reset)
	}
}

// planRestart restarts the machine after a while.
func (n *node) planRestart() {
	boots := n.boots
	n.w.after(n.w.between(10*time.Millisecond, 1500*time.Millisecond), func() {
		if n.boots == boots {
			n.revive()
		}
	})
}

// revive starts a machine that is down, unless it was wiped.
func (n *node) revive() {
	if !n.up() && !n.wiped {
		// Assume that somebody has freed disk space.
		n.broken = nil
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
	o.n.w.print(o.n.place, "log", "", "", strings.TrimSpace(string(line)))
	return len(line), nil
}
