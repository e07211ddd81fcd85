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
	// next is where the comparison continues, unless it is done.
	next []byte
	done bool
	// leaderFinding is the finding about the leader in the last step.
	leaderFinding Finding
	// failures counts the consecutive attempts in which no witness could be read.
	failures int
	// waitingSince is when a witness was first absent.
	waitingSince time.Time
	// unconfirmed is true if a part of the state had no witness, or one that is marked as unconfirmed.
	unconfirmed bool
}

// blocked reports whether the last step has shown that the leader's state is unfit for a snapshot.
func (w witnessCheck) blocked() bool {
	return w.leaderFinding != Equal && w.leaderFinding != NotChecked
}

// keepsWaiting records that a witness is absent, and returns false once witnessTimeout has passed.
func (w *witnessCheck) keepsWaiting() bool {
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

// mayOverwrite reports whether the leader may send its state to a follower now.
func (r *replica) mayOverwrite(ctx context.Context, s sendRequest) bool {
	h := r.worker.h
	if h.opts.Peers == nil || !r.state.CanBeMarked() {
		return true
	}
	defer h.sends.noteComparing(s)()
	for ctx.Err() == nil {
		var w witnessCheck
		var isWanted, hasWitness, mayCommit bool
		r.worker.run(func() {
			w, isWanted = r.witnessFor(s.to)
			hasWitness = isWanted && r.hasWitness()
			mayCommit = isWanted && r.mayCommitWithout(s.to)
		})
		switch {
		case !isWanted:
			return false
		case w.done && !w.unconfirmed:
			return true
		case w.done || !hasWitness || !mayCommit:
			r.noteUnconfirmedCopy(hasWitness)
			h.log.Info("no other replica can confirm the whole snapshot", "group", r.key.Group, "to", s.to.Replica)
			return true
		}
		advanced := r.witnessStep(ctx, &w, s)
		w.took += h.now().Sub(w.lastUsed)
		w.lastUsed = h.now()
		r.worker.run(func() { r.repair.witnessChecks[s.to.Replica] = w })
		if !advanced {
			break
		}
	}
	return false
}

// witnessStep compares the next range, and returns false if that has to be repeated later.
func (r *replica) witnessStep(ctx context.Context, w *witnessCheck, s sendRequest) (advanced bool) {
	c, readings, err := r.compare(ctx, statestore.KeyRange{Lo: w.next}, witnessGrace, 0)
	w.leaderFinding = NotChecked
	var confirmed, metDamage bool
	if i := slices.IndexFunc(readings, r.isLocal); i >= 0 {
		local := readings[i]
		w.leaderFinding = c.Replicas[i].Finding
		confirmed = slices.ContainsFunc(readings, func(a *reading) bool { return a != local && a.equals(local) })
		w.unconfirmed = w.unconfirmed || local.mayBeCopied(readings) && !local.isUnanimous(readings)
		metDamage = local.complete() && slices.ContainsFunc(c.Replicas, func(v Verdict) bool { return v.Finding == Unreadable })
	}
	// The group may be unable to commit a checkpoint until this follower has its snapshot.
	urgent := !s.forRepair && errors.Is(err, errLags) && slices.Contains(*r.voters.Load(), s.to.Node)
	witnessAbsent := err != nil || slices.ContainsFunc(readings, func(a *reading) bool { return a.isVoter && a.isAbsent() })
	switch {
	case w.blocked():
		return false
	case confirmed:
		w.failures = 0
	case witnessAbsent && !urgent && w.keepsWaiting():
		return false
	case w.failures < witnessTries-1 && !urgent:
		w.failures++
		return false
	case metDamage:
		w.unconfirmed = true
	default:
		w.giveUp()
		return true
	}
	w.next = c.Next
	w.done = c.Next == nil
	return true
}

// hasWitness reports whether another replica may reach a checkpoint. A voter counts even if its node is down. Only the
// worker may call it.
func (r *replica) hasWitness() bool {
	status := r.core.Status()
	return slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool {
		applies := p.State != raft.Snapshot && p.Damage != raft.Halted
		expected := status.Membership.IsVoter(p.Member.Replica) || r.worker.h.alive(p.Member.Node)
		return applies && expected && p.Member.Replica != r.key.Replica
	})
}

// mayCommitWithout returns false if the follower is a voter that needs a snapshot, and the group has no quorum without
// it. Only the worker may call it.
func (r *replica) mayCommitWithout(follower raft.Member) bool {
	if !r.needsSnapshot(follower) {
		return true
	}
	cannotAck := func(m raft.Member) bool { return r.needsSnapshot(m) || !r.worker.h.alive(m.Node) }
	membership := r.core.Membership()
	for _, voters := range [][]raft.Member{membership.Voters, membership.Outgoing} {
		if acking := slices.DeleteFunc(slices.Clone(voters), cannotAck); len(acking) <= len(voters)/2 && slices.Contains(voters, follower) {
			return false
		}
	}
	return true
}

// witnessFor returns the state of the comparison for a follower, and whether that follower still wants a snapshot.
func (r *replica) witnessFor(follower raft.Member) (w witnessCheck, isWanted bool) {
	if r.phase != running {
		return w, false
	}
	progress := r.core.Status().Progress
	wantsSnapshot := func(id raft.ReplicaID) bool {
		return slices.ContainsFunc(progress, func(p raft.ProgressStatus) bool {
			return p.Member.Replica == id && (p.Damage != raft.Whole || p.State == raft.Snapshot)
		})
	}
	maps.DeleteFunc(r.repair.witnessChecks, func(id raft.ReplicaID, _ witnessCheck) bool { return !wantsSnapshot(id) })
	if !wantsSnapshot(follower.Replica) {
		return w, false
	}
	w = r.repair.witnessChecks[follower.Replica]
	now := r.worker.h.now()
	if w.term != r.core.Term() || now.Sub(w.lastUsed) > witnessTTL+witnessTTLFactor*w.took {
		w = witnessCheck{term: r.core.Term()}
	}
	w.lastUsed = now
	if r.repair.witnessChecks == nil {
		r.repair.witnessChecks = make(map[raft.ReplicaID]witnessCheck)
	}
	r.repair.witnessChecks[follower.Replica] = w
	return w, true
}

// nextOffer returns the earliest time for another snapshot to the follower.
func (w witnessCheck) nextOffer() time.Time {
	if w.leaderFinding == Disputed {
		return w.lastUsed.Add(disputePause)
	}
	return w.lastUsed.Add(sendPause / 2)
}
