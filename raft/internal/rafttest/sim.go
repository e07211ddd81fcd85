package rafttest

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/raft"
)

// SimOptions says what to simulate. Everything else is drawn from the seed.
type SimOptions struct {
	Seed uint64
	// Duration is how long faults happen, in virtual milliseconds. 0 means 1500.
	// Then all faults end, and the group must make progress.
	Duration int64
	// Trace, if set, receives one line per event.
	Trace func(line string)
}

// SimResult is the result of a run.
type SimResult struct {
	// Hash is the hash of the trace. Equal seeds give equal hashes.
	Hash uint64
	Err  error

	Profile   string
	Events    int
	Committed raft.Index
	// Writes and Reads count the completed operations.
	Writes    int
	Reads     int
	Leaders   int
	Crashes   int
	Cuts      int
	Snapshots int
	// Changes counts the proposed membership changes.
	Changes   int
	Transfers int
	Sleeps    int
}

// Timings in virtual milliseconds.
const (
	tickEvery = 10
	// progressDeadline is the time after the end of the faults within which the group must make progress.
	progressDeadline = 4000
)

// Sim simulates one group.
type Sim struct {
	timeline
	network network
	rng     *rand.Rand
	options raft.Options
	profile profile
	trace   func(string)
	result  SimResult

	checker *Checker
	// replicas is sorted by id, and includes removed replicas.
	replicas    []*simReplica
	lastID      raft.ReplicaID
	ops         operations
	faultsEnded bool
	// marker is an entry that is proposed after the faults have ended, to check for progress.
	marker position
	done   bool
	err    error
}

// simReplica is a replica and its process.
type simReplica struct {
	*Replica
	// incarnation grows with each start and crash. Events that were scheduled for an earlier incarnation are ignored.
	incarnation int
	// nextTick is the time of the replica's next tick.
	nextTick int64
	// leaderTerm is the last term in which the replica was seen as leader.
	leaderTerm raft.Term
	// pausedUntil is the time until which the replica's process is paused.
	pausedUntil int64
	// retired is true once the replica has been removed from the group and stopped permanently.
	retired bool
	// syncing and applying are true while a sync or an apply is scheduled.
	syncing  bool
	applying bool
}

// RunSim simulates one group from a seed. It reports a panic as an error, so that
// the seed is not lost.
func RunSim(o SimOptions) SimResult {
	o.Duration = cmp.Or(o.Duration, 1500)
	rng := rand.New(rand.NewPCG(o.Seed, 0x666c6f74696c6c61))
	s := &Sim{rng: rng, checker: NewChecker(), trace: o.Trace}
	s.checker.rules = newRules()
	s.profile = drawProfile(rng)
	s.profile.detours = o.Seed%4 == 0
	s.options = s.profile.options()
	s.network = s.profile.network(rng)
	s.result.Profile = s.profile.String()
	s.ops.pendingReads = map[uint64]*operation{}

	s.run(o.Duration)
	s.result.Err = s.err
	s.result.Committed = s.checker.Committed()
	s.result.Leaders = len(s.checker.terms)
	s.result.Cuts = s.checker.Cuts
	return s.result
}

// run processes one event after the other.
func (s *Sim) run(duration int64) {
	defer func() {
		if p := recover(); p != nil {
			s.err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
		}
	}()
	s.bootstrap()
	s.plan(duration)
	for s.err == nil && !s.done {
		e, ok := s.next()
		if !ok {
			break
		}
		s.now = e.time
		s.result.Events++
		e.action()
	}
}

// bootstrap creates the first members.
func (s *Sim) bootstrap() {
	initial := raft.Membership{Epoch: 1}
	for i := 1; i <= s.profile.voters; i++ {
		initial.Voters = append(initial.Voters, raft.Member{Replica: raft.ReplicaID(i), Node: raft.NodeID(i)})
	}
	for _, m := range initial.Voters {
		s.create(m, initial)
	}
}

func (s *Sim) create(m raft.Member, initial raft.Membership) *simReplica {
	r := &simReplica{Replica: NewReplica(m, initial, s.checker)}
	s.lastID = max(s.lastID, m.Replica)
	s.checker.Watch(r.Replica)
	s.replicas = append(s.replicas, r)
	s.start(r)
	return r
}

// plan schedules the periodic events and the end of the faults.
func (s *Sim) plan(duration int64) {
	s.every(func() int64 { return 1 + s.rng.Int64N(s.profile.opEvery) }, s.startOperation)
	s.every(func() int64 { return 5 + s.rng.Int64N(s.profile.flushEvery) }, s.flushSomeReplica)
	s.every(func() int64 { return 5 + s.rng.Int64N(s.profile.faultEvery) }, s.injectFault)
	s.every(func() int64 { return tickEvery }, s.trySleep)
	s.after(duration, s.endFaults)
	s.after(duration+progressDeadline, func() {
		if !s.done {
			s.fail(newViolation("Liveness", "no progress %d ms after the faults ended: %s", int64(progressDeadline), s.describe()))
		}
	})
}

func (s *Sim) every(interval func() int64, action func()) {
	s.after(interval(), func() {
		action()
		s.every(interval, action)
	})
}

// traceEvent adds an event to the trace and to its hash. The arguments a and b
// are two numbers whose meaning depends on the event. The hash includes the
// length and the first letter of the event's name, so renaming an event can
// change the hash.
func (s *Sim) traceEvent(name string, id raft.ReplicaID, a, b uint64) {
	h := s.result.Hash
	for _, v := range [...]uint64{uint64(s.now), uint64(len(name)), uint64(name[0]), uint64(id), a, b} {
		h = (h ^ v) * 0x100000001B3
		h ^= h >> 31
	}
	s.result.Hash = h
	if s.trace != nil {
		s.trace(fmt.Sprintf("%6d  %-10s %3d  %s", s.now, name, id, s.detail(id, a, b)))
	}
}

func (s *Sim) detail(id raft.ReplicaID, a, b uint64) string {
	line := fmt.Sprintf("%-6d %-6d", a, b)
	if r := s.find(id); r != nil && r.Up() {
		st := r.Core.Status()
		line += fmt.Sprintf("  %-13s term %-3d lead %-2d last %-4d durable %-4d commit %-4d applied %-4d", st.Role, st.Term, st.Leader, st.Last, st.Durable, st.Commit, st.Applied)
	}
	return line
}

func (s *Sim) fail(err error) {
	if s.err == nil && err != nil {
		s.err = fmt.Errorf("at %d ms: %w", s.now, err)
	}
}

func (s *Sim) find(id raft.ReplicaID) *simReplica {
	for _, r := range s.replicas {
		if r.Member.Replica == id {
			return r
		}
	}
	return nil
}

// afterOnReplica schedules a function for the current incarnation of a replica. The call is skipped if the replica crashes or
// restarts first, and is postponed while its process is paused.
func (s *Sim) afterOnReplica(r *simReplica, delay int64, action func()) {
	incarnation := r.incarnation
	var run func()
	run = func() {
		switch {
		case r.incarnation != incarnation:
		case r.pausedUntil > s.now:
			s.after(r.pausedUntil-s.now, run)
		default:
			action()
		}
	}
	s.after(delay, run)
}

func (s *Sim) start(r *simReplica) {
	r.incarnation++
	r.syncing, r.applying = false, false
	if err := r.Start(s.options, s.rng.IntN); err != nil {
		s.fail(err)
		return
	}
	s.traceEvent("start", r.Member.Replica, uint64(r.Disk.LastIndex()), uint64(r.Disk.Flushed.Applied))
	r.nextTick = s.now + 1 + s.rng.Int64N(tickEvery)
	s.planTick(r)
	s.runTurn(r)
}

func (s *Sim) planTick(r *simReplica) {
	s.afterOnReplica(r, max(0, r.nextTick-s.now), func() {
		r.nextTick += tickEvery
		r.Core.Tick()
		s.planTick(r)
		s.runTurn(r)
	})
}

func (s *Sim) crash(r *simReplica) {
	keep := s.rng.IntN(r.Unsynced() + 1)
	s.traceEvent("crash", r.Member.Replica, uint64(keep), uint64(r.Unsynced()))
	r.incarnation++
	r.pausedUntil = 0
	r.Crash(keep)
	s.result.Crashes++
	s.ops.forget(r.Member.Replica)
}

// runTurn processes everything that the core has ready, as a real driver would, and dispatches the output.
func (s *Sim) runTurn(r *simReplica) {
	if err := r.Turn(); err != nil {
		s.fail(err)
		return
	}
	s.dispatch(r)
	s.maybeCrashLeader(r)
}

// dispatch handles the output of a replica's turn: it sends messages and
// snapshots, completes reads, and schedules syncs and applies.
func (s *Sim) dispatch(r *simReplica) {
	out := r.Outbox
	r.Outbox = nil
	for _, m := range out {
		s.transmit(m)
	}
	for _, to := range r.Snapshots {
		s.stream(r, to)
	}
	r.Snapshots = nil
	if len(r.Reads) > 0 {
		s.handleReadStates(r)
	}
	if r.Unsynced() > 0 && !r.syncing {
		r.syncing = true
		s.afterOnReplica(r, 1+s.rng.Int64N(s.profile.syncTimeMax), func() { s.sync(r) })
	}
	if r.Unapplied() > 0 && !r.applying {
		r.applying = true
		s.afterOnReplica(r, s.rng.Int64N(3), func() { s.apply(r) })
	}
}

func (s *Sim) transmit(m raft.Message) {
	for _, delay := range s.network.deliveryDelays(m.From, m.To) {
		s.after(delay, func() { s.arrive(m) })
	}
}

func (s *Sim) deliver(m raft.Message) {
	r := s.find(m.To)
	if r == nil || !r.Up() {
		return
	}
	if r.pausedUntil > s.now {
		s.after(r.pausedUntil-s.now, func() { s.deliver(m) })
		return
	}
	err := r.Core.Step(m)
	// cutLog always marks the replica as suspect, so the core must never discover a loss by itself. And no
	// correct history makes a replica diverge.
	if errors.Is(err, raft.ErrLogCut) || errors.Is(err, raft.ErrConflictsCommitted) {
		s.fail(err)
	}
	if s.trace != nil {
		refused := ""
		if err != nil {
			refused = "  refused: " + err.Error()
		}
		s.trace(fmt.Sprintf("%6d  %-10s %3d  %s%s", s.now, "deliver", m.To, Describe(&m), refused))
	}
	s.traceEvent("step", m.To, uint64(m.From), uint64(m.Term))
	s.runTurn(r)
}

func (s *Sim) sync(r *simReplica) {
	r.syncing = false
	n := 1 + s.rng.IntN(r.Unsynced())
	s.traceEvent("sync", r.Member.Replica, uint64(n), uint64(r.Unsynced()))
	if err := r.Persist(n); err != nil {
		s.fail(err)
		return
	}
	s.dispatch(r)
}

func (s *Sim) apply(r *simReplica) {
	r.applying = false
	if r.Unapplied() == 0 {
		return
	}
	entries, err := r.Apply(1 + s.rng.IntN(r.Unapplied()))
	if err != nil {
		s.fail(err)
		return
	}
	s.traceEvent("apply", r.Member.Replica, uint64(r.Machine.Applied), r.Machine.Chain)
	s.afterApply(r, entries)
	s.dispatch(r)
	s.maybeRetire(r)
}

// maybeRetire stops a replica whose applied state says that it was removed.
func (s *Sim) maybeRetire(r *simReplica) {
	m := r.Machine.Membership
	if _, isMember := m.Member(r.Member.Replica); !isMember && m.Epoch > 0 && !m.Joint() && s.addedBefore(r.Member.Replica, m.Epoch) {
		s.retire(r)
	}
}

// addedBefore reports whether the replica was added before the membership with
// the given epoch. Only then does its absence from that membership mean that
// it was removed.
func (s *Sim) addedBefore(id raft.ReplicaID, epoch uint64) bool {
	return epoch > s.ops.addedInEpoch[id]
}

func (s *Sim) retire(r *simReplica) {
	s.traceEvent("retire", r.Member.Replica, 0, 0)
	r.incarnation++
	r.retired = true
	r.Crash(r.Unsynced())
}

// stream sends a snapshot of the leader's applied state.
func (s *Sim) stream(leader *simReplica, to raft.Member) {
	from := leader.Member.Replica
	snapshot, m := leader.Stream(to.Replica)
	s.result.Snapshots++
	s.traceEvent("stream", from, uint64(to.Replica), uint64(snapshot.Applied))
	installed := false
	transferTime := 3 + s.rng.Int64N(s.profile.streamTimeMax)
	if len(s.network.deliveryDelays(from, to.Replica)) > 0 && snapshot.Applied > 0 {
		s.after(transferTime, func() { installed = s.install(m, snapshot) })
	}
	s.afterOnReplica(leader, transferTime+2, func() {
		leader.Core.SnapshotDone(to.Replica, snapshot.Applied, installed)
		s.runTurn(leader)
	})
}

func (s *Sim) install(m raft.Message, snapshot *Machine) bool {
	r := s.find(m.To)
	if r == nil || !r.Up() || r.pausedUntil > s.now {
		return false
	}
	crash := !s.faultsEnded && s.rng.IntN(10) == 0
	s.traceEvent("install", m.To, uint64(snapshot.Applied), uint64(m.Term))
	if err := r.Install(m, snapshot, crash); err != nil {
		s.fail(err)
		return false
	}
	if !r.Up() {
		r.incarnation++
		s.ops.forget(m.To)
		s.planRestart(r)
		return false
	}
	s.completeReads(r)
	s.dispatch(r)
	return true
}

// describe returns the state of every replica.
func (s *Sim) describe() string {
	text := ""
	for _, r := range s.replicas {
		if r.Up() {
			st := r.Core.Status()
			text += fmt.Sprintf("\n  replica %d %v of term %d, leader %d, last %d commit %d applied %d, membership %+v at %d, asleep %v suspect %v",
				r.Member.Replica, st.Role, st.Term, st.Leader, st.Last, st.Commit, st.Applied, st.Membership, st.MembershipIndex, st.Asleep, st.Suspect)
			for _, p := range st.Progress {
				text += fmt.Sprintf("\n      %+v", p)
			}
		} else {
			text += fmt.Sprintf("\n  replica %d down, retired %v", r.Member.Replica, r.retired)
		}
	}
	return text
}
