package repair

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// If the leader had a wrong record with a valid checksum, a snapshot would copy it to a second replica, and the two would
// outvote the third. So before it sends a snapshot, the leader compares its whole state with other replicas, which are
// called witnesses. The comparison proceeds in steps of one key range each, at a log entry called a checkpoint. A range is
// disputed if replicas differ and no majority agrees. If no witness confirms the state, the snapshot may still be sent, but
// the replicas are then marked as unconfirmed: their agreement no longer counts as proof.

const (
	// witnessTTL is how long a comparison stays valid after its last use. It is reused because a snapshot often takes
	// several attempts.
	witnessTTL = 5 * time.Minute
	// witnessTTL is extended by witnessTTLFactor times the duration of the comparison. Otherwise the comparisons of
	// large groups would expire while the groups wait for each other.
	witnessTTLFactor = 10
	// witnessTries is the number of failed attempts at a step after which the leader proceeds without confirmation.
	witnessTries = 3
	// WitnessGrace is how long a step waits for slow replicas after a majority has agreed.
	WitnessGrace = 50 * time.Millisecond
	// offerPause is the pause between two attempts to send a snapshot to a follower.
	offerPause = 500 * time.Millisecond
	// DisputePause is the pause before a disputed range is compared again.
	DisputePause = 30 * time.Second
)

// SnapshotChecks has a check for each follower that waits for a snapshot. The zero value is empty.
type SnapshotChecks struct {
	byFollower map[raft.ReplicaID]SnapshotCheck
}

// Next decides what a leader does next before it sends a snapshot to a follower. It never returns Wait. After
// CompareNext, the caller compares the replicas from the NextKey of the returned check, passes the result to its Step,
// and hands the check back with Put.
func (cs *SnapshotChecks) Next(now time.Time, group Group, follower raft.Member) (SnapshotCheck, Action) {
	maps.DeleteFunc(cs.byFollower, func(id raft.ReplicaID, _ SnapshotCheck) bool { return !group.wantsSnapshot(id) })
	if !group.wantsSnapshot(follower.Replica) {
		return SnapshotCheck{}, Refuse
	}
	check := cs.Of(follower.Replica)
	if check.term != group.Status.Term || now.Sub(check.lastUsed) > witnessTTL+witnessTTLFactor*check.took {
		check = SnapshotCheck{term: group.Status.Term}
	}
	check.lastUsed = now
	cs.Put(follower.Replica, check)
	hasWitness := group.hasWitness()
	switch {
	case check.done && !check.unconfirmed:
		return check, Copy
	case check.done || !hasWitness || !group.mayCommitWithout(follower):
		return check, unwitnessedCopy(hasWitness)
	}
	return check, CompareNext
}

// Of returns the check of a follower, or the zero value.
func (cs *SnapshotChecks) Of(follower raft.ReplicaID) SnapshotCheck { return cs.byFollower[follower] }

// Put stores the check of a follower.
func (cs *SnapshotChecks) Put(follower raft.ReplicaID, check SnapshotCheck) {
	if cs.byFollower == nil {
		cs.byFollower = make(map[raft.ReplicaID]SnapshotCheck)
	}
	cs.byFollower[follower] = check
}

// Forget drops the check of a follower that has installed its snapshot.
func (cs *SnapshotChecks) Forget(follower raft.ReplicaID) { delete(cs.byFollower, follower) }

// IsLeaderUnfit reports whether a recent comparison has shown that the leader's state is unfit for a snapshot.
func (cs *SnapshotChecks) IsLeaderUnfit(now time.Time) bool {
	for _, check := range cs.byFollower {
		if check.IsBlocked() && now.Sub(check.lastUsed) < DisputePause {
			return true
		}
	}
	return false
}

// SnapshotCheck tracks the comparison that precedes a snapshot for one follower.
type SnapshotCheck struct {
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

// Follower describes the replica that waits for a snapshot.
type Follower struct {
	IsVoter bool
	// ForRepair is true if the follower needs the snapshot only because it is damaged.
	ForRepair bool
}

// Comparison is the result of comparing the replicas in one range of keys.
type Comparison struct {
	// Readings and Verdicts have an element for each member. They are empty if the comparison did not take place.
	Readings Readings
	Verdicts []Verdict
	// Next is the key at which the next comparison should start, or nil if this one has reached the last key.
	Next []byte
	// Err says why no replica could be read.
	Err error
}

// NextKey returns the key at which the comparison continues.
func (c SnapshotCheck) NextKey() []byte { return c.nextKey }

// IsBlocked reports whether the last step has shown that the leader's state is unfit for a snapshot.
func (c SnapshotCheck) IsBlocked() bool {
	return c.leaderFinding != Equal && c.leaderFinding != NotChecked
}

// NextOffer returns the earliest time for another snapshot to the follower.
func (c SnapshotCheck) NextOffer() time.Time {
	if c.leaderFinding == Disputed {
		return c.lastUsed.Add(DisputePause)
	}
	return c.lastUsed.Add(offerPause)
}

// Step takes the comparison of the range at NextKey. It returns CompareNext if SnapshotChecks.Next should be asked
// again at once. After Wait or Refuse, the range has to be compared again at NextOffer.
func (c *SnapshotCheck) Step(now time.Time, follower Follower, comparison Comparison) Action {
	action := c.advance(follower, comparison)
	c.took += now.Sub(c.lastUsed)
	c.lastUsed = now
	return action
}

// advance moves on to the next range if a witness has confirmed this one. Otherwise it waits for an absent witness, and
// then retries a few times. After that it skips a range in which a witness is damaged, or ends the whole comparison.
func (c *SnapshotCheck) advance(follower Follower, comparison Comparison) Action {
	e := comparison.evidence()
	c.leaderFinding = e.leaderFinding
	c.unconfirmed = c.unconfirmed || e.mayBeCopied
	// The snapshot is urgent if the group may be unable to commit a checkpoint until this follower has it.
	isUrgent := !follower.ForRepair && errors.Is(comparison.Err, ErrLags) && follower.IsVoter
	switch {
	case c.IsBlocked():
		return Refuse
	case e.isConfirmed:
		c.failures = 0
	case e.witnessAbsent && !isUrgent && c.noteAbsentWitness():
		return Wait
	case c.failures < witnessTries-1 && !isUrgent:
		c.failures++
		return Wait
	case e.metDamage:
		c.unconfirmed = true
	default:
		c.giveUp()
		return CompareNext
	}
	c.nextKey = comparison.Next
	c.done = comparison.Next == nil
	return CompareNext
}

// noteAbsentWitness records that a witness is absent. It returns true as long as the leader should wait for the
// witness, which is until WitnessTimeout has passed.
func (c *SnapshotCheck) noteAbsentWitness() bool {
	if c.waitingSince.IsZero() {
		c.waitingSince = c.lastUsed
	}
	return c.lastUsed.Sub(c.waitingSince) < WitnessTimeout
}

// giveUp ends the comparison without confirmation. If no other replica can be read, the leader's state is the best
// available.
func (c *SnapshotCheck) giveUp() {
	c.done = true
	c.unconfirmed = true
}

// evidence is what one comparison says about the leader's records.
type evidence struct {
	leaderFinding Finding
	// isConfirmed is true if another replica has the same records.
	isConfirmed bool
	// mayBeCopied is true if one of the replicas with these records is marked as unconfirmed, and not all voters have them.
	mayBeCopied bool
	// metDamage is true if the leader could read the range, and another replica met damage in it.
	metDamage bool
	// witnessAbsent is true if a voter has not answered, but may answer later.
	witnessAbsent bool
}

func (c Comparison) evidence() (e evidence) {
	readings := c.Readings
	e.witnessAbsent = c.Err != nil || slices.ContainsFunc(readings, func(a *Reading) bool { return a.IsVoter && a.isAbsent() })
	i := readings.Local()
	if i < 0 {
		return e
	}
	local := readings[i]
	e.leaderFinding = c.Verdicts[i].Finding
	e.isConfirmed = slices.ContainsFunc(readings, func(a *Reading) bool { return a != local && a.equals(local) })
	e.mayBeCopied = local.mayBeCopied(readings) && !local.isUnanimous(readings)
	e.metDamage = local.IsComplete() && slices.ContainsFunc(c.Verdicts, func(v Verdict) bool { return v.Finding == Unreadable })
	return e
}
