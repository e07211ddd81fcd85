package sim

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft"
)

// Options says what to simulate. Everything else is drawn from the seed.
type Options struct {
	Seed uint64
	// Transactions selects small, short runs with a few nodes, moving shards, and
	// mostly transactions. Such a seed runs much faster than a normal one.
	Transactions bool
	// Races selects small, short runs in which programs and plain writes use the
	// same one or two keys. See races.go.
	Races bool
	// Reads selects small runs in which read-only programs meet the locks of transactions. See readers.go.
	Reads bool
	// Views runs small clusters in which nodes open views beside transactions; see views.go.
	Views bool
	// Shared is like Views, but most writes on several groups are shared transactions.
	Shared bool
	// Standby runs the cluster as a standby, with a held clock and without
	// clients. See standby.go.
	Standby bool
	// Scans replaces the clients by a scanner, which asks for merged pages. See scans.go.
	Scans bool
	// Unreadable adds damage to the states of replicas; see unreadable.go.
	Unreadable bool
	// Timeline, if set, receives one line per event.
	Timeline func(line string)
	// Logs adds the nodes' log lines to the timeline.
	Logs bool
}

// Result is the result of a run.
type Result struct {
	// Hash is the hash of the trace.
	Hash uint64
	// Violation is nil if all properties held.
	Violation error
	// Took is the length of the run in simulated time.
	Took time.Duration
	// Profile describes the settings that the seed has drawn.
	Profile string
	Counts  Counts
}

// Counts says how often things happened in a run.
type Counts struct {
	// Unknown and Failed count the clients' operations with these outcomes.
	Events, Operations, Unknown, Failed int
	// Leaders counts elections that were won, and Cuts counts truncated logs.
	Leaders, Crashes, Restarts, Cuts    int
	Snapshots, Wiped, FullDisks, Pauses int
	// Jumps counts jumps of clocks, and Transfers counts requests to transfer leadership.
	Partitions, Jumps, Transfers int
	// Moves, Moved and Cancels count the requested shard moves, the completed
	// ones, and the cancellations.
	Moves, Moved, Cancels int
	// Joins and Leaves count added and removed groups. Drains counts the commands
	// that start or end a drain.
	Joins, Leaves, Drains int
	// Stops counts graceful stops. Damaged counts the snapshots that were
	// corrupted in transit.
	Stops, Damaged int
	// Watched counts the events that the watcher received. Resets counts the
	// shards that it had to reread.
	Watched, Resets int
	// Txns and Steps count transactions and their steps. Aimed counts the faults
	// aimed at them, and Vanished counts killed clients.
	Txns, Steps, Aimed, Vanished int
	// Installed counts changes of a node's release. Refused counts the starts
	// that failed because the files were too new. Mismatches counts the
	// connections that were refused because of the peer's release.
	Installed, Refused, Mismatches int
	// Finishes counts the attempts to raise the feature level, and Finished
	// counts the successful ones.
	Finishes, Finished int
	// Spread counts the transactions that were sent as one request to one group (a spread request).
	Spread int
	// Forecasts counts the responses to Prepares that had results, and Offers those in which the group offered to decide.
	Forecasts, Offers int
	// Nearby counts the local reads that a replica served.
	Nearby int
	Reads  ReadCounts
	Stale  StaleCounts
	// LeadersFound counts the questions that a leader has answered while calls waited for a silent node.
	LeadersFound int
	// Framed counts the commands in frames, and RefusedInFrames counts the
	// refused ones among them.
	Framed, RefusedInFrames int
	Bundles                 BundleCounts
	// Raced counts the operations of races.go that got a response.
	Raced int
	// Merged counts the merged pages of scans, and MergedKeys their keys.
	Merged, MergedKeys int
	// DeposedScans counts the first scans of locks at leaders that did not know of their successors.
	DeposedScans int
	// Backups counts completed backups, Views the views that were read, and RebuiltViews those compared with a restore.
	Backups, Views, RebuiltViews int
	// CheckedReads counts those that have passed their check, and Seats the transactions whose ranges were empty.
	CheckedReads, Seats int
	// Turns counts the Resolves of shared transactions that name a predecessor.
	Turns int
	// Thaws counts the requests to thaw a frozen group.
	Thaws int
	// Held counts the checks of keys that would have expired without a held
	// clock.
	Held int
	// Unreadable counts the ranges of keys that were made unreadable. Halts counts
	// the entries that could not be applied because of damage.
	Unreadable, Halts int
	// Unchecked counts the keys for which the linearizability search ran out of
	// steps.
	Unchecked int

	// Compared counts the steps of comparisons in which all replicas were equal.
	Compared int
	// AllDamaged counts how often all running voters of a group, and at least three, were damaged.
	AllDamaged int
	// Patched counts the repairs with records of one other replica, and PatchedBySeveral those with records of several.
	// Replaced counts the repairs with a snapshot.
	Patched, PatchedBySeveral, Replaced int
	// RepairCrashes counts the crashes that interrupted a repair.
	RepairCrashes int
	// Wrong counts the planted wrong records, and Outvoted the verdicts against them. WrongCopied counts the wrong
	// records that were copied without a witness.
	Wrong, Outvoted, WrongCopied int
	// Decided counts the disputes that the operator has decided.
	Decided int
	// Recordless counts the replicas whose applied record became unreadable.
	Recordless int
	// StuckApart and StuckInDispute count the runs that ended with a group beyond repair. In the first case its
	// replicas stopped at different indexes. In the second they disagree without a majority.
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
	c.Views += o.Views
	c.RebuiltViews += o.RebuiltViews
	c.CheckedReads += o.CheckedReads
	c.Seats += o.Seats
	c.Turns += o.Turns
	c.Thaws += o.Thaws
	c.Held += o.Held
	c.Spread += o.Spread
	c.Forecasts += o.Forecasts
	c.Offers += o.Offers
	c.Nearby += o.Nearby
	c.Reads.add(o.Reads)
	c.Stale.add(o.Stale)
	c.LeadersFound += o.LeadersFound
	c.Framed += o.Framed
	c.RefusedInFrames += o.RefusedInFrames
	c.Bundles.add(o.Bundles)
	c.Raced += o.Raced
	c.Merged += o.Merged
	c.MergedKeys += o.MergedKeys
	c.DeposedScans += o.DeposedScans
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
	phaseBootstrap phase = iota
	phaseFaulty
	phaseHealed
)

// world is the whole simulation. It runs in one goroutine.
type world struct {
	options Options
	profile profile
	rollout rollout
	txns    txnProfile
	races   raceProfile
	clocks  clockProfile
	// hardware is set only in growth tests. Without it, nodes report their real
	// sizes and no disks.
	hardware *fakeHardware
	rng      *rand.Rand
	now      time.Duration
	events   eventQueue
	trace    trace
	counts   Counts
	// clientStarts counts the client processes that were started so far.
	clientStarts int

	phase    phase
	healedAt time.Duration
	done     bool
	err      error

	network network
	// nodes includes wiped nodes, which never come back.
	nodes   []*node
	clients []*client
	// leap is how far the true time has jumped in total.
	leap time.Duration

	// clocksAhead is how far the clocks of all nodes are currently ahead of the true
	// time.
	clocksAhead time.Duration
	clockLog    clockLog

	raft           raftChecker
	states         stateChecker
	levels         levelChecker
	history        history
	txnBuilder     txnBuilder
	historyChecker historyChecker
	racers         []*racer
	watcher        *watcher
	// standby is nil without Options.Standby.
	standby *standbyWriter

	comparisons comparisons
	plantedDamage

	// afterEvent, if set, is called after each event.
	afterEvent func()
	// onStep, if set, is called when a leader has applied a step of a
	// transaction.
	onStep func(*node, raft.GroupID, txnStep)
	// onMoveEntry and onBallot, if set, are called when a leader has applied an entry of a move, and when a voter has
	// answered in a vote.
	onMoveEntry func(*node, raft.GroupID, moveEntry)
	onBallot    func(*node, *flotillav1.Ballot)
	// onPulled, if set, is called when the target of a move gets a response, which may be nil.
	onPulled func(*flotillav1.PullRequest, *flotillav1.PullResponse)
	// tasks lists the waiting tasks, which must be stopped when the simulation
	// ends.
	tasks       []*task
	runningTask *task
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
	if o.Reads {
		onlyReads(w)
	}
	if o.Views || o.Shared {
		onlyViews(w)
	}
	if o.Standby {
		w.onlyStandby()
	}
	if o.Unreadable {
		w.addUnreadable()
	}
	if o.Scans {
		w.profile.onlyScans(rng.IntN)
		w.rollout = rollout{release: newRelease, level: newRelease}
		w.txns = txnProfile{}
	}
	w.clocks = drawClocks(o.Seed, w.profile.sessionsMax)
	w.comparisons = make(comparisons)
	w.trace = trace{printLine: o.Timeline}
	w.network = newNetwork(w)
	w.raft = newRaftChecker(w)
	w.states = newStateChecker(w)
	w.levels = newLevelChecker(w)
	w.txnBuilder = txnBuilder{rng: rng, history: &w.history, profile: &w.profile, txns: &w.txns}
	w.historyChecker = historyChecker{history: &w.history, profile: &w.profile, txns: &w.txns, clocks: &w.clocks,
		clockLog: &w.clockLog, counts: &w.counts, fail: w.fail}
	return w
}

func (w *world) run() Result {
	w.bootstrap()
	w.runEvents()
	w.end()
	profile := fmt.Sprintf("%v %+v %+v %+v %+v", w.profile, w.rollout, w.txns, w.races, w.clocks)
	return Result{Hash: w.trace.hash, Violation: w.err, Took: w.now, Profile: profile, Counts: w.counts}
}

// runEvents processes events until the run ends or a property is violated.
func (w *world) runEvents() {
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
		e.action()
		if w.afterEvent != nil {
			w.afterEvent()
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

// after schedules action to run after d.
func (w *world) after(d time.Duration, action func()) { w.events.push(w.now+max(d, 0), action) }

// every runs action repeatedly. It calls interval for the length of each pause.
func (w *world) every(interval func() time.Duration, action func()) {
	w.after(interval(), func() {
		action()
		w.every(interval, action)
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

// find returns the node with the given ID. It returns nil if there is none, or if that node was wiped.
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
func (w *world) leader(g raft.GroupID) (leader *node) {
	var term raft.Term
	for _, n := range w.upNodes() {
		if n.host == nil {
			continue
		}
		if status, ok := n.host.Status(g); ok && status.Role == raft.Leader && status.Term > term {
			leader = n
			term = status.Term
		}
	}
	return leader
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
