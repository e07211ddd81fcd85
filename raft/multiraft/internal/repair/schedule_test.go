package repair

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

var (
	follower  = Condition{Damage: raft.Unreadable, KnowsLeader: true}
	patchable = State{CanFetch: true, HasUnreadableRanges: true, IsDamaged: true}
	errFailed = errors.New("failed")
)

// afterAttempts returns the schedule of a replica whose attempts have all ended at the time start, with these errors.
func afterAttempts(took time.Duration, errs ...error) *Schedule {
	s := new(Schedule)
	s.Damaged(start)
	for _, err := range errs {
		s.BeginPatch(start)
		s.EndPatch(start, took, err)
	}
	return s
}

// dueIn returns the time from start until a patch is due.
func dueIn(s *Schedule, c Condition) string {
	for delay := time.Duration(0); delay < 2*time.Minute; delay += 100 * time.Millisecond {
		if s.PatchIsDue(start.Add(delay), c) {
			return delay.String()
		}
	}
	return "never"
}

// with returns the schedule after an event.
func with(s *Schedule, event func(*Schedule)) *Schedule {
	event(s)
	return s
}

func begin(s *Schedule) { s.BeginPatch(start) }

func offer(s *Schedule) { s.SnapshotOffered(start) }

func finish(s *Schedule) { s.Repaired(start) }

func survive(s *Schedule) { s.Recovered(7) }

func TestWhenAPatchIsDue(t *testing.T) {
	often := make([]error, 100)
	for i := range often {
		often[i] = errFailed
	}
	checkRows(t, []row{
		{"at a follower", dueIn(afterAttempts(0), follower), "0s"},
		{"at a leader", dueIn(afterAttempts(0), Condition{Damage: raft.Unreadable, KnowsLeader: true, IsLeader: true}), "1s"},
		{"without damage", dueIn(afterAttempts(0), Condition{KnowsLeader: true}), "never"},
		{"without a leader", dueIn(afterAttempts(0), Condition{Damage: raft.Unreadable}), "never"},
		{"during a snapshot", dueIn(afterAttempts(0), Condition{Damage: raft.Halted, KnowsLeader: true, IsInstalling: true}), "never"},
		{"while suspended", dueIn(afterAttempts(0), Condition{Damage: raft.Halted, KnowsLeader: true, IsSuspended: true}), "never"},
		{"during a patch", dueIn(with(afterAttempts(0), begin), follower), "never"},
		{"during a patch that has repaired the replica", dueIn(with(with(afterAttempts(0), begin), finish), follower), "never"},
		{"after the offer of a snapshot", dueIn(with(afterAttempts(0), offer), follower), "3s"},
		{"after a failure", dueIn(afterAttempts(0, errFailed), follower), "200ms"},
		{"after a slow failure", dueIn(afterAttempts(time.Second, errFailed), follower), "4.2s"},
		{"after three failures", dueIn(afterAttempts(0, often[:3]...), follower), "800ms"},
		{"after many failures", dueIn(afterAttempts(0, often...), follower), "1m0s"},
		{"after a wait for a witness", dueIn(afterAttempts(time.Second, ErrAwaitsWitness), follower), "4.5s"},
		{"on a full disk", dueIn(afterAttempts(0, statestore.ErrNoRoom), follower), "1m0s"},
		{"after a halt", dueIn(with(afterAttempts(0, often...), (*Schedule).Halted), follower), "0s"},
		{"after a recovery", dueIn(with(afterAttempts(0, often...), survive), follower), "0s"},
		{"after a repair", dueIn(with(with(afterAttempts(0, often...), offer), finish), follower), "0s"},
	})
}

func TestWhatAPatchCanRepair(t *testing.T) {
	helps := func(s State) string { return fmt.Sprint(new(Schedule).PatchMayHelp(s)) }
	checkRows(t, []row{
		{"known ranges", helps(patchable), "true"},
		{"a halt whose damage is gone", helps(State{CanFetch: true, HasHalted: true}), "true"},
		{"damage that is not located", helps(State{CanFetch: true, HasHalted: true, IsDamaged: true}), "false"},
		{"wrong records", helps(State{CanFetch: true, HasUnreadableRanges: true, IsDifferent: true}), "false"},
		{"an unknown index", helps(State{CanFetch: true, HasUnreadableRanges: true, AppliedUnreadable: true}), "false"},
		{"a host without peers", helps(State{HasUnreadableRanges: true}), "false"},
	})
}

func TestASurvivorAcceptsItsDamageOnce(t *testing.T) {
	s := with(afterAttempts(0), survive)
	if !s.PatchMayHelp(State{IsDifferent: true}) {
		t.Error("a survivor with wrong records makes no attempt")
	}
	if first := s.BeginPatch(start); !first.AcceptsDamage || first.RecoveredAt != 7 {
		t.Errorf("the first attempt is %+v, want one that accepts the damage at index 7", first)
	}
	s.EndPatch(start, 0, errFailed)
	if s.BeginPatch(start).AcceptsDamage {
		t.Error("the second attempt accepts the damage too")
	}
}

func TestWhenAPatchIsPreferredToASnapshot(t *testing.T) {
	prefers := func(s *Schedule, c Condition, state State) string { return fmt.Sprint(s.PrefersPatch(c, state)) }
	stopped := Condition{Damage: raft.Halted}
	checkRows(t, []row{
		{"after two failures", prefers(afterAttempts(0, errFailed, errFailed), follower, patchable), "true"},
		{"after three failures", prefers(afterAttempts(0, errFailed, errFailed, errFailed), follower, patchable), "false"},
		{"a wait is no failure", prefers(afterAttempts(0, errFailed, errFailed, ErrAwaitsWitness), follower, patchable), "true"},
		{"if a patch cannot help", prefers(afterAttempts(0), follower, State{}), "false"},
		{"at a halted replica", prefers(afterAttempts(0), stopped, patchable), "false"},
		{"while its patch runs", prefers(with(afterAttempts(0), begin), stopped, patchable), "true"},
	})
}

func TestADamagedReplicaHoldsEntriesForASnapshot(t *testing.T) {
	holds := func(s *Schedule, after time.Duration, c Condition) string {
		return fmt.Sprint(s.HoldsEntries(start.Add(after), c))
	}
	offered := with(afterAttempts(0), offer)
	failed := with(with(afterAttempts(0), offer), func(s *Schedule) { s.SnapshotEnded(start, raft.Unreadable, errFailed) })
	checkRows(t, []row{
		{"before an offer", holds(afterAttempts(0), 0, follower), "false"},
		{"after an offer", holds(offered, repairHold-1, follower), "true"},
		{"if no snapshot follows", holds(offered, repairHold, follower), "false"},
		{"during the snapshot", holds(offered, time.Hour, Condition{Damage: raft.Unreadable, IsInstalling: true}), "true"},
		{"after it has failed", holds(failed, 0, follower), "false"},
		{"without damage", holds(offered, 0, Condition{IsInstalling: true}), "false"},
	})
}

func TestARepairThatDidNotFitIsNotRepeatedSoon(t *testing.T) {
	awaitsRoom := func(damage raft.Damage, err error, after time.Duration) string {
		var s Schedule
		s.SnapshotEnded(start, damage, err)
		return fmt.Sprint(s.AwaitsRoom(start.Add(after)))
	}
	checkRows(t, []row{
		{"the disk was full", awaitsRoom(raft.Halted, statestore.ErrNoRoom, 15*time.Minute-1), "true"},
		{"15 minutes later", awaitsRoom(raft.Halted, statestore.ErrNoRoom, 15*time.Minute), "false"},
		{"another failure", awaitsRoom(raft.Halted, errFailed, 0), "false"},
		{"the snapshot was no repair", awaitsRoom(raft.Whole, statestore.ErrNoRoom, 0), "false"},
	})
}
