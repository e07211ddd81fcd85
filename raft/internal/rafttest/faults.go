package rafttest

import (
	"fmt"
	"math/rand/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// profile holds the parameters of a simulation, which are drawn from its seed.
// Some profiles have rare faults of many kinds, and others frequent faults of
// a few kinds, so that different seeds test really different situations. The
// times are upper bounds, in virtual milliseconds. opEvery, flushEvery and
// faultEvery bound the intervals between client operations, flushes and
// faults.
type profile struct {
	voters int
	// dropRate, repeatRate and lateRate are the shares of messages, in thousandths, that are lost, duplicated, or
	// delayed by up to lateDelayMax more than usual.
	dropRate      int
	repeatRate    int
	lateRate      int
	lateDelayMax  int64
	delayMax      int64
	syncTimeMax   int64
	streamTimeMax int64
	opEvery       int64
	flushEvery    int64
	faultEvery    int64
	// burstMax is the largest number of writes that a client proposes at once.
	burstMax int
	// leaderCrashes is the percentage of new leaders that crash soon after their election.
	leaderCrashes int
	// sleeping lets idle leaders fall asleep.
	sleeping bool
	// smallLimits selects small in-flight windows and messages.
	smallLimits bool
	// singleEntries limits each message to one entry.
	singleEntries bool
	// memberChanges enables membership changes. If it is false, another fault is enabled instead: logs lose durable
	// entries (see cutLog).
	memberChanges bool
	// lateCommits sets raft.Options.LateCommits.
	lateCommits bool
	// detours lets heartbeats and votes pass some entries, as the transport does with large ones.
	detours bool
}

func drawProfile(rng *rand.Rand) profile {
	pick := func(list ...int) int { return list[rng.IntN(len(list))] }
	p := profile{
		voters:        pick(1, 2, 3, 3, 3, 3, 4, 5),
		dropRate:      pick(0, 0, 10, 100, 250),
		repeatRate:    pick(0, 20, 200),
		lateRate:      pick(0, 20, 200),
		lateDelayMax:  int64(pick(10, 60, 400)),
		delayMax:      int64(pick(1, 3, 8)),
		syncTimeMax:   int64(pick(1, 3, 15)),
		streamTimeMax: int64(pick(3, 40)),
		opEvery:       int64(pick(2, 8, 30)),
		flushEvery:    int64(pick(10, 40, 200)),
		faultEvery:    int64(pick(20, 60, 200)),
		burstMax:      pick(1, 1, 5),
		leaderCrashes: pick(0, 0, 20, 60),
		sleeping:      rng.IntN(3) == 0,
		smallLimits:   rng.IntN(2) == 0,
		memberChanges: rng.IntN(2) == 0,
	}
	if rng.IntN(6) == 0 {
		p.useShortLeaderships(pick(3, 3, 5))
	}
	p.lateCommits = rng.IntN(2) == 0
	return p
}

// useShortLeaderships creates the situation of figure 8 of the paper: leaders that
// crash soon after their election, with entries on some disks and not on others,
// and messages with a single entry.
func (p *profile) useShortLeaderships(voters int) {
	p.voters = voters
	p.leaderCrashes = 70
	p.smallLimits = true
	p.singleEntries = true
	p.dropRate = 0
	p.repeatRate = 0
	p.lateRate = 0
	p.sleeping = false
	p.memberChanges = true
	p.opEvery = 2
	p.burstMax = 5
	p.syncTimeMax = 3
	p.faultEvery = 60
}

// String returns the drawn values.
func (p profile) String() string {
	// plain has no String method, so Sprintf does not recurse.
	type plain profile
	return fmt.Sprintf("%+v", plain(p))
}

func (p profile) options() raft.Options {
	o := raft.Options{HeartbeatTicks: 1, ElectionTicks: 6, LateCommits: p.lateCommits}
	if p.smallLimits {
		o.MaxAppendBytes = 120
		o.MaxInflightMessages = 3
		o.MaxInflightBytes = 300
		o.MaxApplyBytes = 200
		o.MaxUnappliedBytes = 400
		o.MaxUncommittedBytes = 2000
		o.MaxPendingReads = 4
	}
	if p.singleEntries {
		o.MaxAppendBytes = 1
	}
	return o
}

func (p profile) network(rng *rand.Rand) network {
	return network{
		rng: rng, dropRate: p.dropRate, repeatRate: p.repeatRate, lateRate: p.lateRate, lateDelayMax: p.lateDelayMax, delayMax: p.delayMax,
		blocked: map[direction]bool{}, mergers: map[direction]*detour.Merger{},
	}
}

// injectFault causes one fault, or ends one.
func (s *Sim) injectFault() {
	if s.faultsEnded {
		return
	}
	r := s.pickRunningReplica()
	if r == nil {
		return
	}
	switch s.rng.IntN(13) {
	case 0, 1, 2:
		s.crash(r)
		s.planRestart(r)
	case 3:
		s.partition(r)
	case 4, 5:
		s.traceEvent("heal", 0, 0, 0)
		s.network.heal()
		s.planFailureDetection()
	case 6:
		s.transfer(s.preferLeader(r))
	case 7, 8:
		s.changeMembers(s.preferLeader(r))
	case 9:
		s.traceEvent("pause", r.Member.Replica, 0, 0)
		r.pausedUntil = s.now + 20 + s.rng.Int64N(200)
	case 10:
		s.cutLog(r)
	case 11:
		s.traceEvent("campaign", r.Member.Replica, 0, 0)
		r.Core.Campaign()
		s.runTurn(r)
	case 12:
		for _, other := range s.replicas {
			r.Core.Unreachable(other.Member.Replica)
		}
		s.runTurn(r)
	}
}

// preferLeader usually returns the leader, and otherwise the given replica.
// Many operations work only at the leader.
func (s *Sim) preferLeader(r *simReplica) *simReplica {
	if l := s.currentLeader(); l != nil && l.pausedUntil <= s.now && s.rng.IntN(4) > 0 {
		return l
	}
	return r
}

// maybeCrashLeader makes some leaders crash soon after their election, so that their
// entries are on some disks and not on others.
func (s *Sim) maybeCrashLeader(r *simReplica) {
	if r.Core.Role() != raft.Leader || r.Core.Term() == r.leaderTerm {
		return
	}
	r.leaderTerm = r.Core.Term()
	if s.faultsEnded || s.rng.IntN(100) >= s.profile.leaderCrashes {
		return
	}
	s.afterOnReplica(r, s.rng.Int64N(2*(s.profile.delayMax+s.profile.syncTimeMax)), func() {
		if !s.faultsEnded {
			s.crash(r)
			s.planRestart(r)
		}
	})
}

func (s *Sim) planRestart(r *simReplica) {
	incarnation := r.incarnation
	s.after(10+s.rng.Int64N(250), func() {
		if r.incarnation == incarnation && !r.retired && !r.Up() {
			s.start(r)
			s.planFailureDetection()
		}
	})
	s.planFailureDetection()
}

// partition blocks some directions: it isolates one replica, separates two sides,
// blocks only one direction, or leaves one replica connected to both sides.
func (s *Sim) partition(r *simReplica) {
	var a, b []raft.ReplicaID
	isolateOne := s.rng.IntN(2) == 0
	for _, other := range s.replicas {
		if id := other.Member.Replica; id == r.Member.Replica || (!isolateOne && s.rng.IntN(2) == 0) {
			a = append(a, id)
		} else {
			b = append(b, id)
		}
	}
	s.traceEvent("partition", r.Member.Replica, uint64(len(a)), uint64(len(b)))
	s.network.split(a, b, s.rng.IntN(3) == 0 /* oneWay */)
	// Sometimes one replica stays connected to both sides.
	if len(b) > 1 && s.rng.IntN(3) == 0 {
		for _, id := range a {
			delete(s.network.blocked, direction{id, b[0]})
			delete(s.network.blocked, direction{b[0], id})
		}
	}
	s.planFailureDetection()
}

// considersAlive reports whether node a considers node b alive: b is running and both
// directions are open.
func (s *Sim) considersAlive(a, b raft.ReplicaID) bool {
	r := s.find(b)
	return r != nil && r.Up() && !s.network.blocked[direction{a, b}] && !s.network.blocked[direction{b, a}]
}

// planFailureDetection schedules a simulated round of failure detection. Replicas that cannot reach their leader get
// LeaderLost. All others are woken, in case a follower is reachable again.
func (s *Sim) planFailureDetection() {
	s.after(20+s.rng.Int64N(60), func() {
		for _, r := range s.replicas {
			if !r.Up() || r.pausedUntil > s.now {
				continue
			}
			leader := r.Core.Leader()
			if leader != 0 && leader != r.Member.Replica && !s.considersAlive(r.Member.Replica, leader) {
				r.Core.LeaderLost()
			} else {
				r.Core.Wake()
			}
			s.runTurn(r)
		}
	})
}

// trySleep lets idle leaders try to fall asleep.
func (s *Sim) trySleep() {
	if !s.profile.sleeping || s.faultsEnded {
		return
	}
	for _, r := range s.replicas {
		if !r.Up() || r.pausedUntil > s.now || r.Core.Role() != raft.Leader || r.Core.Asleep() {
			continue
		}
		if r.Core.Sleep(func(n raft.NodeID) bool { return s.considersAlive(r.Member.Replica, raft.ReplicaID(n)) }) {
			s.result.Sleeps++
			s.traceEvent("sleep", r.Member.Replica, 0, 0)
		}
		s.runTurn(r)
	}
}

func (s *Sim) transfer(r *simReplica) {
	voters := r.Core.Membership().Voters
	if len(voters) == 0 {
		return
	}
	to := voters[s.rng.IntN(len(voters))].Replica
	if r.Core.TransferLeadership(to) == nil {
		s.traceEvent("transfer", r.Member.Replica, uint64(to), 0)
		s.result.Transfers++
	}
	s.runTurn(r)
}

// changeMembers proposes a membership change: add a learner, promote learners to
// voters, or remove a member.
func (s *Sim) changeMembers(r *simReplica) {
	if !s.profile.memberChanges || r.Core.Role() != raft.Leader {
		return
	}
	m := r.Core.Membership()
	voters := append([]raft.Member(nil), m.Voters...)
	learners := append([]raft.Member(nil), m.Learners...)
	var added *raft.Member
	switch k := s.rng.IntN(4); {
	case k == 0 && len(voters)+len(learners) < 6:
		added = &raft.Member{Replica: s.lastID + 1, Node: raft.NodeID(s.lastID + 1)}
		learners = append(learners, *added)
	case k <= 1 && len(learners) > 0:
		voters = append(voters, learners...)
		learners = nil
	case k == 2 && len(learners) > 0:
		learners = learners[1:]
	case len(voters) > 1:
		i := s.rng.IntN(len(voters))
		removed := voters[i]
		voters = append(voters[:i], voters[i+1:]...)
		if s.rng.IntN(3) == 0 {
			learners = append(learners, removed)
		}
	}
	index, term, err := r.Core.ProposeMembership(voters, learners)
	if err == nil {
		s.traceEvent("members", r.Member.Replica, uint64(index), uint64(term))
		s.result.Changes++
		if added != nil {
			if s.ops.addedInEpoch == nil {
				s.ops.addedInEpoch = map[raft.ReplicaID]uint64{}
			}
			s.ops.addedInEpoch[added.Replica] = r.Core.Membership().Epoch
			s.create(*added, raft.Membership{})
		}
	}
	s.runTurn(r)
}

// cutLog crashes a replica and removes entries from the end of its durable
// log. It affects only one replica at a time, because the group survives this
// fault only if it hits a minority of the replicas.
func (s *Sim) cutLog(r *simReplica) {
	if s.profile.memberChanges || s.profile.voters < 3 {
		return
	}
	for _, other := range s.replicas {
		if other.Suspect {
			return
		}
	}
	s.crash(r)
	n := 1 + s.rng.IntN(20)
	s.traceEvent("cut", r.Member.Replica, uint64(n), uint64(r.Disk.LastIndex()))
	r.Disk.Cut(n)
	r.Suspect = true
	r.Owed = s.checker.Committed()
	s.checker.Cuts++
	s.planRestart(r)
}

// flushSomeReplica flushes a state machine and sometimes compacts its log.
func (s *Sim) flushSomeReplica() {
	r := s.pickRunningReplica()
	if r == nil {
		return
	}
	r.Flush()
	if s.rng.IntN(3) > 0 {
		r.Disk.Compact(r.Disk.Flushed.Applied - min(r.Disk.Flushed.Applied, raft.Index(s.rng.IntN(8))))
	}
	s.traceEvent("flush", r.Member.Replica, uint64(r.Disk.Flushed.Applied), uint64(r.Disk.FirstIndex()))
}

// endFaults ends all faults. From then on the group must make progress.
func (s *Sim) endFaults() {
	s.traceEvent("healed", 0, 0, 0)
	s.faultsEnded = true
	s.network.stopFaults()
	for _, r := range s.replicas {
		r.pausedUntil = min(r.pausedUntil, s.now)
		if !r.Up() && !r.retired {
			s.start(r)
		}
	}
	s.planFailureDetection()
	s.every(func() int64 { return tickEvery }, s.lookForProgress)
}

// lookForProgress is called periodically after the faults have ended. It
// proposes a marker entry. It ends the simulation once all members have
// applied that entry, no membership change is in progress, and no replica is
// suspect.
func (s *Sim) lookForProgress() {
	if s.done || s.err != nil {
		return
	}
	leader := s.currentLeader()
	if leader == nil {
		return
	}
	if s.marker.term != leader.Core.Term() {
		if i, t, err := leader.Core.Propose([]byte("marker")); err == nil {
			s.marker = position{i, t}
			s.runTurn(leader)
		}
		return
	}
	m := leader.Core.Membership()
	if m.Joint() || s.checker.DecidedTerm(s.marker.index) != s.marker.term {
		return
	}
	for _, x := range m.All() {
		r := s.find(x.Replica)
		if !r.Up() || r.Machine.Applied < s.marker.index || r.Suspect {
			return
		}
	}
	s.traceEvent("done", leader.Member.Replica, uint64(s.marker.index), 0)
	s.done = true
}

// currentLeader returns the leader of the latest term, or nil.
func (s *Sim) currentLeader() *simReplica {
	var leader *simReplica
	for _, r := range s.replicas {
		if r.Up() && r.Core.Role() == raft.Leader && (leader == nil || r.Core.Term() > leader.Core.Term()) {
			leader = r
		}
	}
	return leader
}
