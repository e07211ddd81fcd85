package repair

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestSnapshots(t *testing.T) {
	checkRows(t, []row{
		{"to a lagging follower", snapshot(right, right, behind), "confirmed"},
		{"to a follower that no longer needs it", snapshot(right, right, right), "refused"},
		{"from an outvoted leader", snapshot(wrong, right, right, right, behind), "refused after 500ms"},
		{"from a leader that cannot read its state", snapshot(unreadable, right, halted), "refused"},
		{"from a leader whose damage is gone", snapshot(right.damaged(), right, behind), "confirmed"},
		{"past a wrong witness that cannot be marked", snapshot(right, wrong, right, behind.learner()), "confirmed after 500ms"},
		{"past a slow witness", snapshot(right, pending, right, behind.learner()), "confirmed"},
		{"past a marked witness", snapshot(right, right.marked(), right, behind.learner()), "confirmed"},
		{"the receiver is no witness", snapshot(right, down, right.damaged()), "unconfirmed after 30s"},
		{"but it is heard", snapshot(wrong, down, right.damaged()), "refused after 30s"},
		{"a learner is a witness", snapshot(right, right.learner(), halted), "confirmed"},
		{"unless its node is down", snapshot(right, down.learner(), halted), "unmarked"},
		{"a slow learner gets only a few tries", snapshot(right, lagging.learner(), halted), "unconfirmed after 21s"},
		{"from the only replica", snapshot(right, behind.learner()), "unmarked"},
	})
}

// offerTo is an offer to the last of some members.
type offerTo struct {
	Offers
	offer *Offer
}

// next describes the plan at some time after the start.
func (o *offerTo) next(after time.Duration, group Group) string {
	var plan Plan
	o.offer, plan = o.Next(start.Add(after), group, group.Status.Progress[len(group.Status.Progress)-1].Member)
	if plan.Action == CompareNext {
		return fmt.Sprintf("comparing %s-%s", plan.Keys.Lo, plan.Keys.Hi)
	}
	return describe(plan.Action, start)
}

// compared reports a comparison that has ended before the key next.
func (o *offerTo) compared(next string, members ...member) *offerTo {
	c := compare(members...)
	c.Next = key(next)
	o.offer.Compared(o.offer.steppedAt, c)
	return o
}

// afterMismatch returns an offer whose witness has differed between c and m.
func afterMismatch(members ...member) *offerTo {
	o := new(offerTo)
	o.next(0, groupOf(members...))
	o.offer.Ended(start, &MismatchError{Keys: span("c", "m")})
	return o
}

func TestOnlyTheRangeOfAMismatchIsCompared(t *testing.T) {
	members := []member{right, right, halted}
	o, group := afterMismatch(members...), groupOf(members...)
	checkRows(t, []row{
		{"first", o.next(0, group), "comparing c-m"},
		{"after a part", o.compared("f", members...).next(0, group), "comparing f-m"},
		{"after the rest", o.compared("", members...).next(0, group), "confirmed"},
	})
}

func TestADisputeIsComparedRarelyUnlessItMayBeSettled(t *testing.T) {
	members := []member{wrong, right, down, halted.learner()}
	plan := func(after time.Duration, change func(*offerTo, *Group)) string {
		o, group := afterMismatch(members...).compared("f", members...), groupOf(members...)
		change(o, &group)
		return o.next(after, group)
	}
	rightIn := func(lo, hi string) func(*offerTo, *Group) {
		return func(o *offerTo, _ *Group) { o.LeaderWasRight(span(lo, hi)) }
	}
	checkRows(t, []row{
		{"in the pause", plan(DisputePause-1, func(*offerTo, *Group) {}), "waiting"},
		{"after the pause", plan(DisputePause, func(*offerTo, *Group) {}), "comparing c-m"},
		{"a third voter is back", plan(0, func(_ *offerTo, g *Group) { g.Alive[3] = true }), "comparing c-m"},
		{"the opponent is down", plan(0, func(_ *offerTo, g *Group) { g.Alive[2] = false }), "waiting"},
		{"in another term", plan(0, func(_ *offerTo, g *Group) { g.Status.Term++ }), "confirmed"},
		{"the leader was right there", plan(0, rightIn("d", "")), "comparing c-m"},
		{"it was right before that range", plan(0, rightIn("", "c")), "waiting"},
		{"it was right after that range", plan(0, rightIn("f", "")), "waiting"},
	})
}

func TestAnOfferComparesWhatIsKnownToBeDisputed(t *testing.T) {
	members := []member{right, right, halted}
	o, group := new(offerTo), groupOf(members...)
	after := func(note func(statestore.KeyRange), lo, hi string) string {
		note(span(lo, hi))
		o.Forget(memberAt(2).Replica)
		return o.next(0, group)
	}
	checkRows(t, []row{
		{"a dispute", after(o.LeaderWasDisputed, "f", "h"), "comparing f-h"},
		{"an earlier one", after(o.LeaderWasDisputed, "c", "d"), "comparing c-h"},
		{"a later one", after(o.LeaderWasDisputed, "k", ""), "comparing c-"},
		{"right before them", after(o.LeaderWasRight, "", "b"), "comparing c-"},
		{"right in the last one", after(o.LeaderWasRight, "k", ""), "comparing c-"},
		{"right in the first one", after(o.LeaderWasRight, "", "f"), "comparing f-"},
		{"right in the rest", after(o.LeaderWasRight, "f", ""), "confirmed"},
	})
	for range 2 {
		o.LeaderWasDisputed(span("c", "d"))
		checkRows(t, []row{
			{"an offer that is older than the dispute", o.next(0, group), "comparing c-d"},
			{"after its comparison", o.compared("", members...).next(0, group), "confirmed"},
		})
	}
}

func TestALeaderIsUnfitUntilTheNextComparisonIsDue(t *testing.T) {
	isUnfit := func(after time.Duration, members ...member) string {
		return fmt.Sprint(afterMismatch(members...).compared("", members...).IsLeaderUnfit(start.Add(after)))
	}
	checkRows(t, []row{
		{"in a dispute", isUnfit(DisputePause-1, wrong, right, halted), "true"},
		{"long after a dispute", isUnfit(DisputePause, wrong, right, halted), "false"},
		{"without a witness", isUnfit(0, right, down, halted), "false"},
	})
}

func TestDamageAtAWitnessDoesNotEndTheComparison(t *testing.T) {
	members := []member{right, unreadable, halted}
	o, group := new(offerTo), groupOf(members...)
	checkRows(t, []row{
		{"the first try", o.next(0, group), "waiting"},
		{"the second", o.next(0, group), "waiting"},
		{"the third", o.next(0, group), "comparing -"},
		{"after the damaged range", o.compared("m", members...).next(0, group), "comparing m-"},
		{"a comparison confirms nothing", o.compared("", right, right, halted).next(0, group), "unconfirmed"},
	})
}

func TestASlowReceiverIsHeardBeforeItIsOverwritten(t *testing.T) {
	o, group := new(offerTo), groupOf(wrong.marked(), wrong.marked(), right.damaged())
	o.next(0, group)
	checkRows(t, []row{
		{"it lags", o.compared("", wrong.marked(), wrong.marked(), lagging).next(WitnessTimeout, group), "comparing -"},
		{"it still lags", o.compared("", wrong.marked(), wrong.marked(), lagging).next(WitnessTimeout, group), "unconfirmed"},
	})
}

func TestEachAbsenceOfAWitnessIsWaitedFor(t *testing.T) {
	o, group := new(offerTo), groupOf(right, down, halted)
	checkRows(t, []row{
		{"the first absence", o.next(0, group), "waiting"},
		{"one much later", o.next(time.Hour, group), "waiting"},
		{"its end", o.next(time.Hour+WitnessTimeout, group), "comparing -"},
	})
}

func TestTransfersDoNotLoseTheirWitnessesForEver(t *testing.T) {
	o, group := new(offerTo), groupOf(right, right, halted)
	for i := range witnessTries {
		now := time.Duration(i) * time.Minute
		if plan := o.next(now, group); plan != "confirmed" {
			t.Fatalf("attempt %d is %s", i, plan)
		}
		if o.offer.Ended(start.Add(now), &NoWitnessError{Since: start.Add(now), IsAbsent: true, HasRead: true}) != Wait {
			t.Fatalf("attempt %d does not wait for its witness", i)
		}
	}
	for range witnessTries {
		o.next(time.Hour, group)
	}
	checkRows(t, []row{{"the last attempt", o.compared("", right, right, halted).next(time.Hour, group), "unconfirmed"}})
}

func TestALongTransferBeginsAgainAfterItsWitnessHasRestarted(t *testing.T) {
	afterLosses := func(losses int, isMarked bool) string {
		o, group := new(offerTo), groupOf(right, right, halted)
		for range losses {
			o.next(0, group)
			o.offer.Ended(start.Add(WitnessTimeout), &NoWitnessError{Since: start, IsAbsent: true, HasRead: true, IsMarked: isMarked})
		}
		return o.next(WitnessTimeout, group)
	}
	checkRows(t, []row{
		{"once", afterLosses(1, false), "confirmed"},
		{"twice", afterLosses(2, false), "confirmed"},
		{"too often", afterLosses(witnessTries, false), "comparing -"},
		{"another witness is marked", afterLosses(1, true), "comparing -"},
	})
}

func TestWitnessesAreAskedAgainAfterALongBreak(t *testing.T) {
	// The group commits no checkpoint, and the unconfirmed transfer breaks after an hour.
	afterBreak := func(length time.Duration) string {
		o, group := new(offerTo), groupOf(right, right, behind)
		o.next(0, group)
		o.offer.Ended(start, &NoWitnessError{Since: start, CheckpointErr: ErrLags})
		o.next(0, group)
		group.IsUnconfirmed = true
		o.offer.Ended(start.Add(time.Hour), errDown)
		return o.next(time.Hour+length, group)
	}
	checkRows(t, []row{
		{"a short break", afterBreak(attemptGapMax), "unconfirmed"},
		{"a long break", afterBreak(attemptGapMax + 1), "comparing -"},
	})
}

func TestALongComparisonIsKeptThroughALongerBreak(t *testing.T) {
	members := []member{right.marked(), right, halted}
	afterBreak := func(length time.Duration) string {
		o, group := new(offerTo), groupOf(members...)
		o.next(0, group)
		o.offer.Compared(start.Add(time.Hour), compare(members...))
		o.next(time.Hour, group)
		return o.next(time.Hour+length, group)
	}
	checkRows(t, []row{
		{"ten times as long", afterBreak(10 * time.Hour), "unconfirmed"},
		{"eleven times", afterBreak(11 * time.Hour), "comparing -"},
	})
}

func TestRepeatedMismatchesAreComparedWithSlowReplicasToo(t *testing.T) {
	members := []member{right, right, lagging, behind.learner()}
	o, group := new(offerTo), groupOf(members...)
	for _, want := range []bool{false, true} {
		o.next(0, group)
		o.offer.Ended(start, &MismatchError{Keys: span("c", "m")})
		if _, plan := o.Next(start, group, memberAt(3)); plan.Action != CompareNext || plan.AwaitsAll != want {
			t.Errorf("after %d mismatches, the plan is %+v; want a comparison with AwaitsAll %v", o.offer.mismatches, plan, want)
		}
		o.compared("", members...)
	}
}

func TestWitnessesAreAskedAgainOnceTheLeadersMarkIsCleared(t *testing.T) {
	members := []member{right.marked(), right, halted}
	o := new(offerTo)
	o.next(0, groupOf(members...))
	checkRows(t, []row{
		{"with the mark", o.compared("", members...).next(0, groupOf(members...)), "unconfirmed"},
		{"without it", o.next(0, groupOf(right, right, halted)), "confirmed"},
	})
}

func TestBothMajoritiesOfAJointMembershipCount(t *testing.T) {
	group := groupOf(right, right, right, down, behind)
	group.Status.Membership.Outgoing = []raft.Member{memberAt(0), memberAt(3), memberAt(4)}
	if plan := new(offerTo).next(0, group); plan != "unconfirmed" {
		t.Errorf("the snapshot is %s, although the outgoing voters need its receiver", plan)
	}
}

func TestASnapshotMarksItsReceiver(t *testing.T) {
	marks := func(s Snapshot, unreadable ...statestore.KeyRange) string {
		return fmt.Sprint(s.MarksReceiver(unreadable))
	}
	checkRows(t, []row{
		{"from a marked sender", marks(Snapshot{SenderIsMarked: true, IsWitnessed: true}), "true"},
		{"without a witness, if it can read nothing", marks(Snapshot{}, span("", "")), "true"},
		{"with a witness", marks(Snapshot{IsWitnessed: true}, span("", "")), "false"},
		{"if it can read the first keys", marks(Snapshot{}, span("a", "")), "false"},
		{"if it can read the last keys", marks(Snapshot{}, span("", "x")), "false"},
	})
}

func TestAHealthyVoterRemains(t *testing.T) {
	// removeLast says whether the removal of the last member is refused.
	removeLast := func(g Group) string {
		voters := g.Status.Membership.Voters
		return fmt.Sprint(g.LosesHealthyVoters(voters[:len(voters)-1]))
	}
	silent := groupOf(halted, right, right)
	silent.Status.Progress[0].Match = 0
	damaged := groupOf(halted, halted)
	checkRows(t, []row{
		{"a whole leader remains", removeLast(groupOf(right, halted, right)), "false"},
		{"a whole follower remains", removeLast(groupOf(halted, right, right)), "false"},
		{"only damaged voters remain", removeLast(groupOf(halted, unreadable, right)), "true"},
		{"the other voter is down", removeLast(groupOf(halted, down, right)), "true"},
		{"the other voter has not replied yet", removeLast(silent), "true"},
		{"no voter is removed", fmt.Sprint(damaged.LosesHealthyVoters(damaged.Status.Membership.Voters)), "false"},
	})
}
