package sim

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft"
)

// Options says what to simulate. Everything else is drawn from the seed.
type Options struct {
	Seed uint64
	// Faulty is how long faults happen, in simulated time. 0 means that the seed
	// decides: 3 to 8 s.
	Faulty time.Duration
	// Transactions makes runs small and short: a few nodes, almost only transactions, and shards that
	// move. A seed takes a fraction of the time.
	Transactions bool
	// Races makes runs small and short too. Programs and plain writes use the same one or two keys; see races.go.
	Races bool
	// Standby replaces the clients by a follower, which holds the clock of the cluster.
	Standby bool
	// Unreadable adds damage to the states of replicas; see unreadable.go.
	Unreadable bool
	// Timeline, if set, receives one line per event.
	Timeline func(line string)
	// Logs adds the nodes' log lines to the timeline.
	Logs bool
}

// Result is the result of a run.
type Result struct {
	Hash      uint64 // hash of the trace
	Violation error  // nil if all properties held
	Took      time.Duration
	Profile   string
	Counts    Counts
}

// Counts says how often things happened in a run.
type Counts struct {
	Events, Operations, Unknown, Failed int
	Leaders, Crashes, Restarts, Cuts    int
	Snapshots, Wiped, FullDisks, Pauses int
	Partitions, Jumps, Transfers        int
	Moves, Moved, Cancels               int // shard moves ordered, carried out, and requested to be cancelled
	Joins, Leaves, Drains               int // groups added and removed; drains of nodes started or ended
	Stops, Damaged                      int // graceful stops; snapshots damaged on their way
	Watched, Resets                     int // events that the watch received; shards that it had to read again
	Txns, Steps, Aimed, Vanished        int // transactions and their steps; faults aimed at them; clients that ended
	Installed, Refused, Mismatches      int // nodes that got another release; starts refused because of the files; connections refused because of the releases
	Finishes, Finished                  int // attempts to raise the feature level, and successful ones
	Spread                              int // transactions that were sent as spread requests
	Nearby                              int // local reads that a replica has answered
	Framed, RefusedInFrames             int // commands in frames, and those that were refused
	Raced                               int // racers that were answered
	Backups                             int // that were completed
	Thaws                               int // that were asked for, of frozen groups
	Held                                int // checks of a key that only a held clock has kept
	Unreadable, Halts                   int // replicas that were damaged, and entries that failed because of it
	Unchecked                           int // keys for which the search for a valid order took too long

	// Compared counts the steps of comparisons in which all replicas were equal.
	Compared int
	// AllDamaged counts how often all running voters of a group, and at least three, were damaged.
	AllDamaged int
	// These count the repairs with records of one other replica, with those of several, and with a snapshot.
	Patched, PatchedBySeveral, Replaced int
	// RepairCrashes counts the crashes that were aimed at a repair and have come before its end.
	RepairCrashes int
	// These count the planted wrong records, the verdicts against them, and those that were copied without a witness.
	Wrong, Outvoted, WrongCopied int
	// Decided counts the disputes that the operator has decided.
	Decided int
	// Recordless counts the replicas whose applied record became unreadable.
	Recordless int
	// These count the runs that have ended with a group beyond repair; see repairs.go.
	StuckApart, StuckInDispute int
}

// Add adds the counts of another run.
func (c *Counts) Add(o Counts) {
	c.Events += o.Events
	c.Operations += o.Operations
	c.Unknown += o.Unknown
	c.Failed += o.Failed
	c.Leaders += o.Leaders
	c.Crashes += o.Crashes
	c.Restarts += o.Restarts
	c.Cuts += o.Cuts
	c.Snapshots += o.Snapshots
	c.Wiped += o.Wiped
	c.FullDisks += o.FullDisks
	c.Pauses += o.Pauses
	c.Partitions += o.Partitions
	c.Jumps += o.Jumps
	c.Transfers += o.Transfers
	c.Moves += o.Moves
	c.Moved += o.Moved
	c.Cancels += o.Cancels
	c.Joins += o.Joins
	c.Leaves += o.Leaves
	c.Drains += o.Drains
	c.Stops += o.Stops
	c.Damaged += o.Damaged
	c.Watched += o.Watched
	c.Resets += o.Resets
	c.Txns += o.Txns
	c.Steps += o.Steps
	c.Aimed += o.Aimed
	c.Vanished += o.Vanished
	c.Installed += o.Installed
	c.Finishes += o.Finishes
	c.Finished += o.Finished
	c.Refused += o.Refused
	c.Mismatches += o.Mismatches
	c.Backups += o.Backups
	c.Thaws += o.Thaws
	c.Held += o.Held
	c.Spread += o.Spread
	c.Nearby += o.Nearby
	c.Framed += o.Framed
	c.RefusedInFrames += o.RefusedInFrames
	c.Raced += o.Raced
	c.Unreadable += o.Unreadable
	c.Halts += o.Halts
	c.Unchecked += o.Unchecked
	c.Compared += o.Compared
	c.AllDamaged += o.AllDamaged
	c.Patched += o.Patched
	c.PatchedBySeveral += o.PatchedBySeveral
	c.Replaced += o.Replaced
	c.RepairCrashes += o.RepairCrashes
	c.Wrong += o.Wrong
	c.Outvoted += o.Outvoted
	c.WrongCopied += o.WrongCopied
	c.Decided += o.Decided
	c.Recordless += o.Recordless
	c.StuckApart += o.StuckApart
	c.StuckInDispute += o.StuckInDispute
}

// Violation says which property was violated.
type Violation struct {
	Property string
	Detail   string
}

// Error returns the property followed by the detail.
func (v *Violation) Error() string { return v.Property + ": " + v.Detail }

// epoch is the start of a run on every correct clock.
var epoch = time.UnixMilli(1_700_000_000_000).UTC()

// phase is a part of a run.
type phase uint8

const (
	phaseFound phase = iota
	phaseFaulty
	phaseHealed
)

// world is the whole simulation. It runs in one goroutine.
type world struct {
	options  Options
	profile  profile
	rollout  rollout
	txns     txnProfile
	races    raceProfile
	clocks   clockProfile
	machines *machines // nil: nodes report what they have, and no disks
	rng      *rand.Rand
	now      time.Duration
	events   eventQueue
	trace    trace
	counts   Counts
	lives    int // of clients, so far

	phase    phase
	healedAt time.Duration
	done     bool
	err      error

	network     network
	nodes       []*node // includes wiped nodes, which never come back
	clients     []*client
	leap        time.Duration   // how much all correct clocks have jumped
	leaps       []time.Duration // when they jumped
	ahead       time.Duration   // how much the clocks of all nodes are ahead now
	clockFaults []clockFault

	raft     raftChecker
	states   stateChecker
	levels   levelChecker
	history  history
	racers   []*racer
	watcher  *watcher
	follower *follower // nil without Options.Standby

	comparisons comparisons
	plantedDamage

	watch   func()                             // called after each event, if set
	onStep  func(*node, raft.GroupID, txnStep) // called when a leader has applied a step of a transaction, if set
	tasks   []*task                            // waiting tasks, which have to be ended with the simulation
	running *task
}

// Run simulates the cluster of a seed.
func Run(o Options) Result { return newWorld(o).run() }

func newWorld(o Options) *world {
	rng := rand.New(rand.NewPCG(o.Seed, 0x666c6f7469))
	w := &world{options: o, rng: rng, profile: drawProfile(rng), rollout: drawRollout(o.Seed), txns: drawTxns(o.Seed)}
	if o.Transactions {
		w.onlyTransactions()
	}
	if o.Races {
		w.onlyRaces()
	}
	if o.Standby {
		w.onlyStandby()
	}
	if o.Unreadable {
		w.addUnreadable()
	}
	w.clocks = drawClocks(o.Seed, w.rollout, w.profile.sessions)
	w.comparisons = make(comparisons)
	w.trace = trace{line: o.Timeline}
	w.network = newNetwork(w)
	w.raft = newRaftChecker(w)
	w.states = newStateChecker(w)
	w.levels = newLevelChecker(w)
	return w
}

func (w *world) run() Result {
	w.found()
	w.live()
	w.end()
	profile := fmt.Sprintf("%v %+v %+v %+v %+v", w.profile, w.rollout, w.txns, w.races, w.clocks)
	return Result{Hash: w.trace.hash, Violation: w.err, Took: w.now, Profile: profile, Counts: w.counts}
}

// live processes events until the run ends or a property is violated.
func (w *world) live() {
	defer func() {
		if p := recover(); p != nil {
			w.fail("Assertion", "%v\n%s", p, debug.Stack())
		}
	}()
	for w.err == nil && !w.done {
		e, ok := w.events.pop()
		assert.That(ok, "the world has nothing left to do")
		w.now = e.at
		w.counts.Events++
		e.do()
		if w.watch != nil {
			w.watch()
		}
	}
}

// end ends all waiting tasks.
func (w *world) end() {
	for _, t := range w.tasks {
		t.stop()
	}
}

func (w *world) fail(property, format string, args ...any) {
	if w.err == nil {
		w.err = &Violation{Property: property, Detail: fmt.Sprintf("at %d ms: ", w.now.Milliseconds()) + fmt.Sprintf(format, args...)}
	}
}

// after plans do for d from now.
func (w *world) after(d time.Duration, do func()) { w.events.push(w.now+max(d, 0), do) }

// every runs do repeatedly.
func (w *world) every(interval func() time.Duration, do func()) {
	w.after(interval(), func() {
		do()
		w.every(interval, do)
	})
}

// clock returns the correct time.
func (w *world) clock() time.Time { return epoch.Add(w.now + w.leap) }

// upTo returns a random duration in [0, d).
func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(max(d, 1))))
}

// between returns a random duration in [lo, hi).
func (w *world) between(lo, hi time.Duration) time.Duration { return lo + w.upTo(hi-lo) }

// chance returns true with a probability in percent.
func (w *world) chance(percent int) bool { return w.rng.IntN(100) < percent }

// find returns the node with an id, or nil.
func (w *world) find(id raft.NodeID) *node {
	for _, n := range w.nodes {
		if n.id == id && id != 0 && !n.wiped {
			return n
		}
	}
	return nil
}

// leader returns the node that considers itself the leader of a group, in the
// highest term.
func (w *world) leader(g raft.GroupID) (best *node) {
	var term raft.Term
	for _, n := range w.upNodes() {
		if n.host == nil {
			continue
		}
		if st, ok := n.host.Status(g); ok && st.Role == raft.Leader && st.Term > term {
			best, term = n, st.Term
		}
	}
	return best
}

// upNodes returns the running nodes.
func (w *world) upNodes() (up []*node) {
	for _, n := range w.nodes {
		if n.up() {
			up = append(up, n)
		}
	}
	return up
}

func (w *world) anyUp() *node {
	if up := w.upNodes(); len(up) > 0 {
		return up[w.rng.IntN(len(up))]
	}
	return nil
}
