package rsm

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// outdatedAt returns state machines with which the given nodes reject the command "new KEY" with err.
func outdatedAt(err error, nodes ...raft.NodeID) map[raft.NodeID]ApplyFunc {
	applyFuncs := make(map[raft.NodeID]ApplyFunc)
	for _, node := range nodes {
		applyFuncs[node] = func(s *State, command []byte) ([]byte, error) {
			if strings.HasPrefix(string(command), "new") {
				return nil, fmt.Errorf("%q: %w", command, err)
			}
			return counters(s, command)
		}
	}
	return applyFuncs
}

// proposeNew proposes a command that the state machines from outdatedAt do not know. All other state machines
// treat it as an increment.
func (w *world) proposeNew(node raft.NodeID) error {
	_, err := w.groupAt(node).Propose(w.timeout(callMax), []byte("new k"))
	return err
}

func TestAnUnknownCommandHaltsOnlyItsReplica(t *testing.T) {
	inWorld(t, 2 /* groups */, func(t *testing.T, w *world) {
		w.applyFuncs = outdatedAt(ErrUnknownCommand, 2)
		w.startAndMeet()
		w.must(w.proposeNew(2))
		time.Sleep(2 * upkeepEvery)
		leaderChanges := w.node(2).raft.Stats().LeaderChanges
		time.Sleep(2 * upkeepEvery)
		if s := w.node(2).raft.Stats(); s.LeaderChanges != leaderChanges || s.SnapshotsInstalled > 0 {
			t.Errorf("the halted replica has tried to lead, or has skipped the command: %+v", s)
		}
		_, err := read(t.Context(), w.groupAt(2), "k")
		wantError(t, err, `"new k"`, ErrUnknownCommand)
		wantError(t, w.groupAt(2).Err(), "halted", ErrUnknownCommand)
		_, err = read(w.timeout(callMax), w.node(2).groups[2], "k")
		w.must(err)
		w.kill(3)
		w.wantAdd(2, 3) // The halted replica still counts for the majority.

		w.applyFuncs = nil
		w.kill(2)
		w.start(2)
		w.wantRead(2, 3)
		w.must(w.groupAt(2).Err())
	})
}

func TestAGroupWaitsForOneNodeThatKnowsACommand(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.applyFuncs = outdatedAt(ErrUnknownCommand, 1, 2, 3)
		w.startAndMeet()
		wantError(t, w.proposeNew(1), "does not know the command", ErrUnknownOutcome)
		w.applyFuncs = nil
		w.kill(3)
		w.start(3)
		w.wantAdd(1, 3)
	})
}

func TestANodeThatWasUpgradedTooLateIsRepaired(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.applyFuncs = outdatedAt(errRefused, 3)
		w.tune = trimEarly
		w.startAndMeet()
		time.Sleep(comparePoll)
		w.must(w.proposeNew(1))
		w.wantRead(3, 1)
		time.Sleep(3 * time.Second) // The wrong state reaches the disk.
		w.applyFuncs = nil
		w.kill(3)
		w.start(3)
		w.wantRead(3, 1)
		time.Sleep(comparePoll)
		w.wantRead(3, 2)
		if healthyLevel, repairedLevel := w.node(1).stores.states.ForNode.Level(), w.node(3).stores.states.ForNode.Level(); healthyLevel != 1 || repairedLevel != 5 {
			t.Errorf("the healthy store has feature level %d and the repaired one %d, want 1 and 5: only a store in which a replica was marked as different must refuse release 0.4.0", healthyLevel, repairedLevel)
		}
	})
}

func TestTwoReplicasThatDifferAreReported(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1, 2}
		w.applyFuncs = outdatedAt(errRefused, 1)
		w.startAndMeet()
		w.must(w.proposeNew(2))
		w.wantProblem(2, 2*comparePoll, "replicas differ")
		w.must(w.groupAt(2).RemoveMember(w.timeout(callMax), 1))
		w.wantProblem(2, 2*comparePoll, "<nil>") // The error must go away.
	})
}

func TestCommandsThatHangStopOnlyTheirGroups(t *testing.T) {
	const hangingGroups = 3 // This exceeds the number of appliers.
	inWorld(t, hangingGroups+1, func(t *testing.T, w *world) {
		released := make(chan struct{})
		release := sync.OnceFunc(func() { close(released) })
		defer release()
		apply := func(s *State, command []byte) ([]byte, error) {
			if strings.HasPrefix(string(command), "hang") {
				<-released
			}
			return counters(s, command)
		}
		w.applyFuncs = map[raft.NodeID]ApplyFunc{1: apply, 2: apply, 3: apply}
		w.tune = func(_ raft.NodeID, o *Options) { o.appliers = hangingGroups - 1 }
		w.startAndMeet()
		for id := range raft.GroupID(hangingGroups) {
			_, err := w.node(1).groups[id+1].Propose(w.timeout(time.Second), []byte("hang k"))
			wantError(t, err, "", ErrUnknownOutcome)
		}
		for range 4 {
			_, err := add(w.timeout(callMax), w.node(1).groups[hangingGroups+1], "k")
			w.must(err)
			time.Sleep(5 * time.Second)
		}
		w.wantNoService(1, "has not returned")
		release()
		w.wantAdd(1, 3)
		w.wantRead(1, 3)
		w.must(w.groupAt(1).Err())
	})
}
