package multiraft

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// If the leader had a wrong record with a valid checksum, a snapshot would copy it to a second replica, and the two
// would outvote the third. So before it sends a snapshot, the leader compares its whole state with other replicas,
// which are called witnesses. The comparison proceeds in steps of one key range each.

const (
	// witnessTTL is how long a comparison stays valid after its last use. It is reused because a snapshot often takes
	// several attempts.
	witnessTTL = 5 * time.Minute
	// witnessTTL is extended by witnessTTLFactor times the duration of the comparison. Otherwise the comparisons of
	// large groups would expire while the groups wait for each other.
	witnessTTLFactor = 10
	// witnessTries is the number of failed attempts at a step after which the leader proceeds without confirmation.
	witnessTries = 3
	// witnessTimeout is how long a snapshot or a patch waits for a witness that is down or slow. It is long enough for
	// a restart, but no longer, because the group depends on a single undamaged replica meanwhile.
	witnessTimeout = 30 * time.Second
	// witnessPause is the pause between the attempts of a patch that waits for a witness.
	witnessPause = 500 * time.Millisecond
	// witnessGrace is how long a step waits for slow replicas after a majority has agreed.
	witnessGrace = 50 * time.Millisecond
	// disputePause is the pause before a disputed range is compared again.
	disputePause = 30 * time.Second
)

// witnessCheck tracks the comparison that precedes a snapshot for one follower.
type witnessCheck struct {
	term     raft.Term
	lastUsed time.Time
	// took is the total duration of the steps so far.
	took time.Duration
	// nextKey is where the comparison continues. It has no meaning once done is true.
	nextKey []byte
	done    bool
	// leaderFinding is the finding about the leader in the last step.
	leaderFinding Finding
	// failures counts the consecutive attempts in which no witness could be read.
	failures int
	// waitingSince is when a witness was first absent.
	waitingSince time.Time
	// unconfirmed is true if a part of the state had no witness, or one that is marked as unconfirmed.
	unconfirmed bool
}

// isBlocked reports whether the last step has shown that the leader's state is unfit for a snapshot.
func (w witnessCheck) isBlocked() bool {
	return w.leaderFinding != Equal && w.leaderFinding != NotChecked
}

// noteAbsentWitness records that a witness is absent. It returns true as long as the leader should wait for the
// witness, which is until witnessTimeout has passed.
func (w *witnessCheck) noteAbsentWitness() bool {
	if w.waitingSince.IsZero() {
		w.waitingSince = w.lastUsed
	}
	return w.lastUsed.Sub(w.waitingSince) < witnessTimeout
}

// giveUp ends the comparison without confirmation. If no other replica can be read, the leader's state is the best
// available.
func (w *witnessCheck) giveUp() {
	w.done = true
	w.unconfirmed = true
}

// mayOverwrite reports whether the leader may send its state to a follower now, and whether witnesses have confirmed
// all of it.
func (r *replica) mayOverwrite(ctx context.Context, request sendRequest) (isAllowed, isWitnessed bool) {
	h := r.worker.h
	if h.opts.Peers == nil || !r.state.CanBeMarked() {
		return true, false
	}
	defer h.snapshotSender.noteComparing(request)()
	for ctx.Err() == nil {
		var check witnessCheck
		var isWanted, hasWitness, mayCommit bool
		r.worker.run(func() {
			check, isWanted = r.witnessFor(request.to)
			hasWitness = isWanted && r.hasWitness()
			mayCommit = isWanted && r.mayCommitWithout(request.to)
		})
		switch {
		case !isWanted:
			return false, false
		case check.done && !check.unconfirmed:
			return true, true
		case check.done || !hasWitness || !mayCommit:
			r.noteUnconfirmedCopy(hasWitness)
			h.log.Info("no other replica can confirm the whole snapshot", "group", r.key.Group, "to", request.to.Replica)
			return true, false
		}
		advanced := r.witnessStep(ctx, &check, request)
		check.took += h.now().Sub(check.lastUsed)
		check.lastUsed = h.now()
		r.worker.run(func() { r.repair.witnessChecks[request.to.Replica] = check })
		if !advanced {
			break
		}
	}
	return false, false
}

// witnessStep compares the next range, and returns false if that has to be repeated later.
func (r *replica) witnessStep(ctx context.Context, check *witnessCheck, request sendRequest) (advanced bool) {
	c, readings, err := r.compare(ctx, statestore.KeyRange{Lo: check.nextKey}, witnessGrace, 0 /* trust no node */)
	check.leaderFinding = NotChecked
	var isConfirmed, metDamage bool
	if i := slices.IndexFunc(readings, r.isLocal); i >= 0 {
		local := readings[i]
		check.leaderFinding = c.Replicas[i].Finding
		isConfirmed = slices.ContainsFunc(readings, func(a *reading) bool { return a != local && a.equals(local) })
		check.unconfirmed = check.unconfirmed || local.mayBeCopied(readings) && !local.isUnanimous(readings)
		metDamage = local.isComplete() && slices.ContainsFunc(c.Replicas, func(v Verdict) bool { return v.Finding == Unreadable })
	}
	// The snapshot is urgent if the group may be unable to commit a checkpoint until this follower has it.
	isUrgent := !request.forRepair && errors.Is(err, errLags) && slices.Contains(*r.voters.Load(), request.to.Node)
	witnessAbsent := err != nil || slices.ContainsFunc(readings, func(a *reading) bool { return a.isVoter && a.isAbsent() })
	switch {
	case check.isBlocked():
		return false
	case isConfirmed:
		check.failures = 0
	case witnessAbsent && !isUrgent && check.noteAbsentWitness():
		return false
	case check.failures < witnessTries-1 && !isUrgent:
		check.failures++
		return false
	case metDamage:
		check.unconfirmed = true
	default:
		check.giveUp()
		return true
	}
	check.nextKey = c.Next
	check.done = c.Next == nil
	return true
}

// hasWitness reports whether another replica may reach a checkpoint. A voter counts even if its node is down. Only the
// worker may call it.
func (r *replica) hasWitness() bool {
	status := r.core.Status()
	return slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool {
		canApply := p.State != raft.Snapshot && p.Damage != raft.Halted
		isExpected := status.Membership.IsVoter(p.Member.Replica) || r.worker.h.alive(p.Member.Node)
		return canApply && isExpected && p.Member.Replica != r.key.Replica
	})
}

// mayCommitWithout reports whether the group may be able to commit before the follower has its snapshot. It returns
// false only if the follower is a voter that needs a snapshot, and the other voters are too few for a quorum. Only the
// worker may call it.
func (r *replica) mayCommitWithout(follower raft.Member) bool {
	if !r.needsSnapshot(follower) {
		return true
	}
	cannotAck := func(m raft.Member) bool { return r.needsSnapshot(m) || !r.worker.h.alive(m.Node) }
	membership := r.core.Membership()
	for _, voters := range [][]raft.Member{membership.Voters, membership.Outgoing} {
		if ackingVoters := slices.DeleteFunc(slices.Clone(voters), cannotAck); len(ackingVoters) <= len(voters)/2 && slices.Contains(voters, follower) {
			return false
		}
	}
	return true
}

// witnessFor returns the state of the comparison for a follower, and whether that follower still wants a snapshot.
func (r *replica) witnessFor(follower raft.Member) (check witnessCheck, isWanted bool) {
	if r.phase != running {
		return check, false
	}
	progress := r.core.Status().Progress
	wantsSnapshot := func(id raft.ReplicaID) bool {
		return slices.ContainsFunc(progress, func(p raft.ProgressStatus) bool {
			return p.Member.Replica == id && (p.Damage != raft.Whole || p.State == raft.Snapshot)
		})
	}
	maps.DeleteFunc(r.repair.witnessChecks, func(id raft.ReplicaID, _ witnessCheck) bool { return !wantsSnapshot(id) })
	if !wantsSnapshot(follower.Replica) {
		return check, false
	}
	check = r.repair.witnessChecks[follower.Replica]
	now := r.worker.h.now()
	if check.term != r.core.Term() || now.Sub(check.lastUsed) > witnessTTL+witnessTTLFactor*check.took {
		check = witnessCheck{term: r.core.Term()}
	}
	check.lastUsed = now
	if r.repair.witnessChecks == nil {
		r.repair.witnessChecks = make(map[raft.ReplicaID]witnessCheck)
	}
	r.repair.witnessChecks[follower.Replica] = check
	return check, true
}

// nextOffer returns the earliest time for another snapshot to the follower.
func (w witnessCheck) nextOffer() time.Time {
	if w.leaderFinding == Disputed {
		return w.lastUsed.Add(disputePause)
	}
	return w.lastUsed.Add(sendPause / 2)
}
