package repair

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// If the leader had a wrong record with a valid checksum, a snapshot would copy it to a second replica, and the two would
// outvote the third. So other replicas, called witnesses, confirm a snapshot while it is sent; see witness.go. This file
// decides what the leader does if that fails:
//
//   - If a witness has other records, the replicas are compared in that range, which finds the wrong one. The range is
//     disputed if no majority agrees, and nothing is sent meanwhile.
//   - If no witness can confirm the snapshot, the leader waits for a while. It then compares all keys at all replicas, and
//     finally sends an unconfirmed copy: both replicas are marked, so that their agreement no longer counts as proof.
//
// A comparison can prevent a snapshot, but it never confirms one, because the state may go wrong afterwards. It is needed
// because it hears the receiver too. A receiver that applies the log accepts no snapshot of an index that it has passed, so
// it cannot be a witness.

const (
	// witnessTries is the number of attempts that may fail because of damaged witnesses. It also limits the transfers that
	// may lose their witnesses on the way.
	witnessTries = 3
	// attemptGapMax is how long a lack of witnesses is assumed to last while no attempt runs.
	attemptGapMax = 5 * time.Minute
	// comparisonReuse extends that time by a multiple of what the comparisons took. Otherwise those of large groups would
	// expire while the groups wait for each other.
	comparisonReuse = 10
	// WitnessGrace is how long a comparison waits for slow replicas after a majority has agreed.
	WitnessGrace = 50 * time.Millisecond
	// offerPause is the pause between two attempts to send a snapshot to a follower.
	offerPause = 500 * time.Millisecond
	// DisputePause is the pause before a disputed range is compared again, unless the dispute may have been settled.
	DisputePause = 30 * time.Second
)

// Plan is what a leader does next for a follower that waits for a snapshot.
type Plan struct {
	Action Action
	// Keys is the range to compare, if the action is CompareNext.
	Keys statestore.KeyRange
	// AwaitsAll is true if that comparison must wait for slow replicas for longer than WitnessGrace.
	AwaitsAll bool
	// Witnesses lists the replicas that check the snapshot while it is sent. They must confirm all of it if the action is
	// Copy. Otherwise they check what they can. Without any, the snapshot needs no checkpoint.
	Witnesses []raft.Member
}

// Comparison is the result of comparing the replicas in one range of keys.
type Comparison struct {
	// Readings and Verdicts have an element for each member. They are empty if the comparison did not take place.
	Readings Readings
	Verdicts []Verdict
	// Next is the key at which the next comparison should start, or nil if this one has reached the end of its range.
	Next []byte
	// Err says why no replica could be read.
	Err error
}

// Offers has an offer for each follower that waits for a snapshot. The zero value is empty.
type Offers struct {
	byFollower map[raft.ReplicaID]*Offer
	// disputed covers the ranges in which the leader's records were last found disputed, or is nil. Each offer compares it
	// first, because in a group of five the one witness may be on the leader's side.
	disputed *statestore.KeyRange
}

// Offer is what a leader has learned in its attempts to send a snapshot to one follower.
type Offer struct {
	follower raft.Member
	// group is the group at the start of the latest step, and steppedAt is when that step began or ended.
	group     Group
	steppedAt time.Time

	// toCompare is the range that must be compared before anything is sent, or nil.
	toCompare *statestore.KeyRange
	// comparesAll is true once toCompare has been set to all keys.
	comparesAll bool
	// comparingTime is how long all comparisons of this offer have taken.
	comparingTime time.Duration
	// knowsDispute is true once toCompare has been set to Offers.disputed, since the latest dispute.
	knowsDispute bool
	// objection is from the last comparison, if that has found the leader's state unfit for a snapshot.
	objection *objection

	// absentSince and absentAt are the beginning and the latest observation of a witness's absence.
	absentSince, absentAt time.Time
	// failures counts the attempts that have failed although no witness was absent. lostTransfers counts those that have
	// lost their witnesses on the way, and mismatches those that a witness has contradicted.
	failures, lostTransfers, mismatches int

	// hasGivenUp is true if the snapshot is sent without confirmation, and hasMarked once the leader has been marked for it.
	hasGivenUp, hasMarked bool
	// lacksCheckpoint is true if the group could not commit a checkpoint for the unconfirmed snapshot.
	lacksCheckpoint bool
}

// objection is a comparison in which the leader was outvoted, disputed or unreadable.
type objection struct {
	at         time.Time
	keys       statestore.KeyRange
	isDisputed bool
	// witnessCount is the number of other replicas that were able to take part.
	witnessCount int
}

// Next decides what a leader does next for a follower. After CompareNext, the caller passes the comparison to
// Offer.Compared. After a transfer, it passes the result to Offer.Ended. The offer is nil after Refuse.
func (all *Offers) Next(now time.Time, group Group, follower raft.Member) (*Offer, Plan) {
	maps.DeleteFunc(all.byFollower, func(id raft.ReplicaID, o *Offer) bool {
		// The mark is cleared when all voters were found equal, so there may be witnesses again.
		isCleared := o.hasMarked && !group.IsUnconfirmed
		return !group.wantsSnapshot(id) || o.group.Status.Term != group.Status.Term || isCleared
	})
	if !group.wantsSnapshot(follower.Replica) {
		return nil, Plan{Action: Refuse}
	}
	o := all.byFollower[follower.Replica]
	if o == nil || (o.hasGivenUp && now.Sub(o.steppedAt) > attemptGapMax+comparisonReuse*o.comparingTime) {
		if all.byFollower == nil {
			all.byFollower = make(map[raft.ReplicaID]*Offer)
		}
		o = &Offer{follower: follower}
		all.byFollower[follower.Replica] = o
	}
	if all.disputed != nil && o.toCompare == nil && !o.knowsDispute {
		o.toCompare, o.knowsDispute = new(*all.disputed), true
	}
	o.group, o.steppedAt = group, now
	return o, o.plan()
}

// NextAttempt returns the earliest time for another attempt, and whether the leader's state was found unfit for it.
func (all *Offers) NextAttempt(follower raft.ReplicaID) (notBefore time.Time, isBlocked bool) {
	if o := all.byFollower[follower]; o != nil {
		return o.steppedAt.Add(offerPause), o.objection != nil
	}
	return time.Time{}, false
}

// Forget drops the offer to a follower that has installed its snapshot.
func (all *Offers) Forget(follower raft.ReplicaID) { delete(all.byFollower, follower) }

// IsLeaderUnfit reports whether a recent comparison has shown that the leader's state is unfit for a snapshot.
func (all *Offers) IsLeaderUnfit(now time.Time) bool {
	for _, o := range all.byFollower {
		if o.objection != nil && now.Sub(o.objection.at) < DisputePause {
			return true
		}
	}
	return false
}

// LeaderWasDisputed records that a comparison has found the leader's records disputed in a range.
func (all *Offers) LeaderWasDisputed(keys statestore.KeyRange) {
	d := cmp.Or(all.disputed, &keys)
	if bytes.Compare(d.Lo, keys.Lo) < 0 {
		keys.Lo = d.Lo
	}
	if endsBefore(keys, *d) {
		keys.Hi = d.Hi
	}
	all.disputed = &statestore.KeyRange{Lo: bytes.Clone(keys.Lo), Hi: bytes.Clone(keys.Hi)}
	for _, o := range all.byFollower {
		o.knowsDispute = false
	}
}

func endsBefore(a, b statestore.KeyRange) bool {
	return a.Hi != nil && (b.Hi == nil || bytes.Compare(a.Hi, b.Hi) < 0)
}

// LeaderWasRight records that a comparison has found the leader's records right in a range. That ends a dispute there, and
// its pause.
func (all *Offers) LeaderWasRight(keys statestore.KeyRange) {
	startsBeforeEnd := func(a, b statestore.KeyRange) bool { return b.Hi == nil || bytes.Compare(a.Lo, b.Hi) < 0 }
	if d := all.disputed; d != nil && bytes.Compare(keys.Lo, d.Lo) <= 0 && startsBeforeEnd(*d, keys) {
		d.Lo = bytes.Clone(keys.Hi)
		if !endsBefore(keys, *d) {
			all.disputed = nil
		}
	}
	for _, o := range all.byFollower {
		if o.objection != nil && startsBeforeEnd(keys, o.objection.keys) && startsBeforeEnd(o.objection.keys, keys) {
			o.objection = nil
		}
	}
}

func (o *Offer) plan() Plan {
	g := o.group
	if o.awaitsSettlement() {
		return Plan{Action: Wait}
	}
	applying := g.applying(raft.Unreadable)
	if len(applying) == 0 || !g.mayCommitWithout(o.follower) {
		return Plan{Action: unwitnessedCopy(len(applying) > 0)}
	}
	if g.Damage != raft.Whole && !o.comparesAll {
		// A transfer would fail at the damage again and again, whereas a comparison continues from there.
		o.compareAll()
	}
	if o.toCompare == nil && !o.hasGivenUp {
		witnesses := o.witnesses(raft.Whole)
		if len(witnesses) > 0 && !g.IsUnconfirmed && o.lostTransfers < witnessTries {
			return Plan{Action: Copy, Witnesses: witnesses}
		}
		lack := NoWitnessError{Since: o.steppedAt, IsAbsent: slices.ContainsFunc(applying, g.isDown), IsMarked: g.IsUnconfirmed}
		if o.lacksWitness(&lack) == Wait {
			return Plan{Action: Wait}
		}
	}
	if o.toCompare != nil {
		// A wrong witness that lags would miss each comparison, and then stop the next transfer too.
		return Plan{Action: CompareNext, Keys: *o.toCompare, AwaitsAll: o.mismatches > 1 && !o.comparesAll}
	}
	o.hasMarked = true
	if o.lacksCheckpoint {
		return Plan{Action: CopyUnconfirmed}
	}
	return Plan{Action: CopyUnconfirmed, Witnesses: o.witnesses(raft.Unreadable)}
}

// awaitsSettlement reports whether a dispute is recent, and no further replica has come that could break the tie.
func (o *Offer) awaitsSettlement() bool {
	x := o.objection
	return x != nil && x.isDisputed && o.steppedAt.Sub(x.at) < DisputePause && len(o.group.witnesses(raft.Unreadable)) <= x.witnessCount
}

// witnesses returns the replicas that can check the snapshot, and have at most the given damage. Another one begins after
// each mismatch, because a wrong witness keeps answering if it cannot be marked.
func (o *Offer) witnesses(damageMax raft.Damage) []raft.Member {
	witnesses := slices.DeleteFunc(o.group.witnesses(damageMax), func(m raft.Member) bool { return m == o.follower })
	first := o.mismatches % max(1, len(witnesses))
	return slices.Concat(witnesses[first:], witnesses[:first])
}

func (o *Offer) compareAll() {
	o.toCompare = new(statestore.KeyRange)
	o.comparesAll = true
}

// Ended takes the result of a transfer, which is a *MismatchError or *NoWitnessError if the witnesses have stopped it. It
// returns CompareNext if Offers.Next should be asked again at once, and otherwise Wait.
func (o *Offer) Ended(now time.Time, err error) Action {
	o.steppedAt = now
	if e, ok := errors.AsType[*NoWitnessError](err); ok {
		return o.lacksWitness(e)
	}
	if e, ok := errors.AsType[*MismatchError](err); ok {
		o.toCompare = &e.Keys
		o.mismatches++
		o.absentSince = time.Time{}
	}
	return Wait
}

// lacksWitness waits for a witness as long as that may help. It then turns to the comparison of all keys, and gives up if
// there is no witness after that either.
func (o *Offer) lacksWitness(e *NoWitnessError) Action {
	if e.HasRead {
		// The witnesses may be back by now, and have only lost their views.
		o.absentSince = time.Time{}
		if o.lostTransfers++; o.lostTransfers < witnessTries && !e.IsMarked {
			return Wait
		}
	}
	if e.CheckpointErr != nil && (o.hasGivenUp || o.isUrgent(e.CheckpointErr)) {
		o.hasGivenUp, o.lacksCheckpoint = true, true
		return CompareNext
	}
	// Only voters are waited for.
	isOtherVoter := func(m raft.Member) bool { return m != o.follower && o.group.isVoter(m) }
	switch {
	case e.IsMarked:
		// Only a comparison clears the mark.
	case e.CheckpointErr != nil, e.IsAbsent && slices.ContainsFunc(o.group.applying(raft.Unreadable), isOtherVoter):
		if o.waitsForAbsent(e.Since) {
			return Wait
		}
	default:
		// A damaged replica usually repairs itself within a moment.
		if o.failures++; o.failures < witnessTries {
			return Wait
		}
	}
	if o.comparesAll {
		o.hasGivenUp = true
	} else {
		o.compareAll()
	}
	return CompareNext
}

// isUrgent reports whether a checkpoint has failed, and the group may be unable to commit one until the follower has its
// snapshot.
func (o *Offer) isUrgent(err error) bool {
	return errors.Is(err, ErrLags) && NeedsSnapshot(o.group.Status, o.follower) && o.group.isVoter(o.follower)
}

// waitsForAbsent records that a replica has not answered since the given time. It returns true until WitnessTimeout has
// passed.
func (o *Offer) waitsForAbsent(since time.Time) bool {
	if o.absentSince.IsZero() || since.Sub(o.absentAt) > attemptGapMax {
		o.absentSince = since
	}
	o.absentAt = o.steppedAt
	return o.steppedAt.Sub(o.absentSince) < WitnessTimeout
}

// Compared takes the comparison that a plan has asked for. It returns CompareNext if Offers.Next should be asked again at
// once. Otherwise the attempt ends.
func (o *Offer) Compared(now time.Time, c Comparison) Action {
	o.comparingTime += now.Sub(o.steppedAt)
	o.steppedAt = now
	o.objection = nil
	e := c.evidence(o.follower)
	switch {
	case e.leaderFinding != Equal && e.leaderFinding != NotChecked:
		o.objection = &objection{
			at: now, keys: UpTo(*o.toCompare, c.Next), isDisputed: e.leaderFinding == Disputed,
			witnessCount: len(o.group.witnesses(raft.Unreadable)),
		}
		o.absentSince = time.Time{}
		return Refuse
	case o.isUrgent(c.Err):
		o.toCompare = nil
		o.hasGivenUp, o.lacksCheckpoint = true, true
	case e.missesVoice && o.waitsForAbsent(now):
		return Wait
	case !e.isCompared:
		// If no other replica can be read, the leader's state is the best available.
		o.toCompare = nil
		o.hasGivenUp = o.comparesAll
	case IsStrictlyInside(c.Next, *o.toCompare):
		o.toCompare.Lo = c.Next
	default:
		o.toCompare = nil
	}
	return CompareNext
}

// evidence is what one comparison says about the leader's records.
type evidence struct {
	leaderFinding Finding
	// isCompared is true if the leader has read the range, and another replica at least a part of it.
	isCompared bool
	// missesVoice is true if a replica that may answer later is worth waiting for. That is the receiver, whose records are
	// about to be overwritten, or any voter if nobody has agreed with the leader.
	missesVoice bool
}

func (c Comparison) evidence(receiver raft.Member) evidence {
	i := c.Readings.Local()
	if i < 0 {
		return evidence{missesVoice: true}
	}
	local := c.Readings[i]
	hasAgreement := slices.ContainsFunc(c.Readings, func(a *Reading) bool { return a != local && a.equals(local) })
	isMissed := func(a *Reading) bool { return a.isAbsent() && (a.Member == receiver || (a.IsVoter && !hasAgreement)) }
	return evidence{
		leaderFinding: c.Verdicts[i].Finding,
		isCompared:    local.IsComplete() && slices.ContainsFunc(c.Readings, func(a *Reading) bool { return a != local && a.Err == nil }),
		missesVoice:   c.Err != nil || slices.ContainsFunc(c.Readings, isMissed),
	}
}
