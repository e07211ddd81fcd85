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
		{"from an outvoted leader", snapshot(wrong, right, right, right, behind), "refused"},
		{"from a leader that cannot read its state", snapshot(unreadable, right, halted), "refused"},
		{"the receiver is a witness too", snapshot(right, down, right.damaged()), "confirmed"},
		{"a learner is a witness", snapshot(right, right.learner(), halted), "confirmed"},
		{"unless its node is down", snapshot(right, down.learner(), halted), "unmarked"},
		{"a slow learner is not waited for", snapshot(right, lagging.learner(), halted), "unconfirmed after 1s"},
		{"from the only replica", snapshot(right, behind.learner()), "unmarked"},
	})
}

// stepOnce compares one range for the last member, at whose end the key next follows.
func stepOnce(checks *SnapshotChecks, now time.Time, took time.Duration, next string, members ...member) SnapshotCheck {
	follower := memberAt(len(members) - 1)
	check, _ := checks.Next(now, groupOf(members...), follower)
	comparison := compare(members...)
	comparison.Next = key(next)
	check.Step(now.Add(took), Follower{IsVoter: true, ForRepair: true}, comparison)
	checks.Put(follower.Replica, check)
	return check
}

func TestAComparisonIsResumedWhileItIsValid(t *testing.T) {
	resumesAt := func(after time.Duration, change func(*SnapshotChecks, *Group)) string {
		var checks SnapshotChecks
		stepOnce(&checks, start, time.Minute, "m", right, right, halted)
		group := groupOf(right, right, halted)
		change(&checks, &group)
		check, _ := checks.Next(start.Add(time.Minute+after), group, memberAt(2))
		return string(check.NextKey())
	}
	nothing := func(*SnapshotChecks, *Group) {}
	newTerm := func(_ *SnapshotChecks, g *Group) { g.Status.Term++ }
	installed := func(cs *SnapshotChecks, _ *Group) { cs.Forget(3) }
	recovers := func(cs *SnapshotChecks, _ *Group) { cs.Next(start, groupOf(right, halted, right), memberAt(1)) }
	checkRows(t, []row{
		{"a long comparison stays valid for longer", resumesAt(15*time.Minute, nothing), "m"},
		{"but it expires", resumesAt(15*time.Minute+1, nothing), ""},
		{"in another term", resumesAt(0, newTerm), ""},
		{"after a snapshot", resumesAt(0, installed), ""},
		{"after the follower was whole", resumesAt(0, recovers), ""},
	})
}

func TestDamageAtAWitnessDoesNotEndTheComparison(t *testing.T) {
	var checks SnapshotChecks
	for range witnessTries {
		stepOnce(&checks, start, 0, "m", right, unreadable, halted)
	}
	if check, action := checks.Next(start, groupOf(right, right, halted), memberAt(2)); action != CompareNext || string(check.NextKey()) != "m" {
		t.Fatalf("the snapshot is %s at the key %q, want a comparison from m", describe(action, start), check.NextKey())
	}
	stepOnce(&checks, start, 0, "", right, right, halted)
	if _, action := checks.Next(start, groupOf(right, right, halted), memberAt(2)); action != CopyUnconfirmed {
		t.Errorf("the snapshot is %s, although a part had no witness", describe(action, start))
	}
}

func TestADisputeIsComparedRarely(t *testing.T) {
	pause := func(members ...member) string {
		return stepOnce(new(SnapshotChecks), start, 0, "", members...).NextOffer().Sub(start).String()
	}
	checkRows(t, []row{
		{"a dispute", pause(wrong, right, halted), "30s"},
		{"an absent witness", pause(right, down, halted), "500ms"},
	})
}

func TestALeaderIsUnfitUntilTheNextComparisonIsDue(t *testing.T) {
	isUnfit := func(after time.Duration, members ...member) string {
		var checks SnapshotChecks
		stepOnce(&checks, start, 0, "", members...)
		return fmt.Sprint(checks.IsLeaderUnfit(start.Add(after)))
	}
	checkRows(t, []row{
		{"in a dispute", isUnfit(DisputePause-1, wrong, right, halted), "true"},
		{"long after a dispute", isUnfit(DisputePause, wrong, right, halted), "false"},
		{"without a witness", isUnfit(0, right, down, halted), "false"},
	})
}

func TestBothMajoritiesOfAJointMembershipCount(t *testing.T) {
	group := groupOf(right, right, right, down, behind)
	group.Status.Membership.Outgoing = []raft.Member{memberAt(0), memberAt(3), memberAt(4)}
	if _, action := new(SnapshotChecks).Next(start, group, memberAt(4)); action != CopyUnconfirmed {
		t.Errorf("the snapshot is %s, although the outgoing voters need its receiver", describe(action, start))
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
