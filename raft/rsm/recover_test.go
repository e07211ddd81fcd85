package rsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// startAndAddOne starts nodes, and waits until all founders have applied one command.
func (w *world) startAndAddOne(nodes ...raft.NodeID) {
	w.t.Helper()
	w.start(nodes...)
	w.roles()
	w.wantAdd(1, 1)
	for _, node := range w.founders {
		w.wantRead(node, 1)
	}
}

func (w *world) recoverAt(node raft.NodeID) Loss {
	w.t.Helper()
	loss, err := w.groupAt(node).PlanRecovery(w.timeout(time.Minute))
	w.must(err)
	w.must(w.groupAt(node).Recover(w.timeout(time.Minute), loss.Token))
	return loss
}

func (w *world) wantNoRecovery(node raft.NodeID, reason string) {
	w.t.Helper()
	_, err := w.groupAt(node).PlanRecovery(w.timeout(time.Minute))
	wantError(w.t, err, reason)
}

// awaitNoReplica waits until the nodes have no replica of group 1 on their disks.
func (w *world) awaitNoReplica(nodes ...raft.NodeID) {
	w.t.Helper()
	wait.WithinPromise(w.t, time.Minute, func() error {
		for _, node := range nodes {
			if records := w.node(node).raft.Recorded(); len(records) > 0 && records[0].ID.Group == 1 {
				return fmt.Errorf("node %d has a replica", node)
			}
		}
		return nil
	})
}

func TestLostReplicasThatReturnFormNoSecondGroup(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		w.kill(1)
		w.kill(2)
		wantError(t, w.groupAt(3).Recover(w.timeout(time.Minute), "yes"), "does not accept the loss of the nodes [1 2]")
		loss := w.recoverAt(3)
		w.wantAdd(3, 2)
		w.kill(3)
		w.start(3)

		// The lost nodes elect a leader long before they hear from the survivor.
		w.net.SetDelay(ipOf(3), ipOf(1), 300*time.Millisecond)
		w.net.SetDelay(ipOf(3), ipOf(2), 300*time.Millisecond)
		w.start(1, 2)
		if got, err := add(w.timeout(time.Minute), w.groupAt(2), "k"); got != 3 || err != nil {
			t.Fatalf("an addition at a lost node returned %d and error %v, want 3 from the survivor", got, err)
		}
		_, err := read(w.timeout(callMax), w.groupAt(1), "k")
		wantError(t, err, "", ErrNotMember)
		w.net.SetDelay(ipOf(3), ipOf(1), 0)
		w.net.SetDelay(ipOf(3), ipOf(2), 0)
		w.awaitNoReplica(1, 2)
		w.must(w.groupAt(1).AddMember(w.timeout(time.Minute), 1))
		w.must(w.groupAt(1).AddMember(w.timeout(time.Minute), 2))
		w.wantRead(2, 3)

		w.kill(1)
		w.kill(2)
		wantError(t, w.groupAt(3).Recover(w.timeout(time.Minute), loss.Token), "does not accept")
	})
}

func TestNeedlessRecoveriesAreRefused(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3, 4)
		w.wantNoRecovery(4, "not a member")
		w.kill(1)
		w.wantNoRecovery(3, "needs no recovery")
		w.net.Cut(ipOf(2), ipOf(3))
		w.net.Cut(ipOf(3), ipOf(2))
		w.wantNoRecovery(3, "node 2 is not lost: it answers the pings of node 4")
		w.net.HealAll()
		w.kill(2)
		w.groups = 0 // Node 2 starts, but does not open the group.
		w.start(2)
		w.wantNoRecovery(3, "node 2 has a replica that does not run")
	})
}

func TestOnlyTheBestSurvivorRecovers(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1, 2, 3, 4, 5}
		w.startAndAddOne(w.founders...)
		w.kill(4)
		w.wantAdd(1, 2)
		w.wantRead(5, 2)
		w.kill(1)
		w.kill(3)
		w.kill(2)
		w.start(4)
		w.wantNoRecovery(4, "node 5 has the best replica")
		if loss := w.recoverAt(5); !slices.Equal(loss.Nodes, []raft.NodeID{1, 2, 3}) {
			t.Errorf("the lost nodes are %v, want 1, 2 and 3", loss.Nodes)
		}
		w.must(w.groupAt(5).AddMember(w.timeout(time.Minute), 4))
		w.wantRead(4, 2)
	})
}

func TestFencedReplicasAreKeptIfTheSurvivorIsLostToo(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3, 4)
		w.kill(1)
		w.kill(2)
		w.recoverAt(3)
		w.kill(3)
		w.start(1, 2) // Only node 4 can tell them about the recovery.
		_, err := add(w.timeout(5*time.Second), w.groupAt(2), "k")
		wantError(t, err, "")
		w.wantNoRecovery(2, "node 1 has the best replica")
		w.recoverAt(1)
		w.wantAdd(2, 2)
	})
}

func TestTwoRecoveriesStopBothSides(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		w.kill(2)
		w.isolate(3)
		w.recoverAt(1)
		w.recoverAt(3)
		w.wantAdd(3, 2)
		w.net.HealAll()
		wait.For(t, "both survivors know of the two recoveries", func() bool { return w.groupAt(1).fate().isSplit && w.groupAt(3).fate().isSplit })
		_, err := add(w.timeout(callMax), w.groupAt(1), "k")
		wantError(t, err, "recovered at two nodes")
		_, err = read(w.timeout(callMax), w.groupAt(3), "k")
		wantError(t, err, "recovered at two nodes")
		w.recoverAt(3)
		w.awaitNoReplica(1)
		w.wantAdd(1, 3)
	})
}

func TestACrashInARecoveryLeavesTheGroupFenced(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		w.kill(2)
		w.kill(3)
		_, recovery, err := w.groupAt(1).planRecovery(w.timeout(time.Minute))
		w.must(err)
		w.must(w.node(1).ledger.add(recovery))
		w.kill(1)
		w.start(1, 3)
		_, err = add(w.timeout(5*time.Second), w.groupAt(1), "k")
		wantError(t, err, "if it was interrupted, repeat it")
		w.recoverAt(1)
		w.wantAdd(3, 2)
	})
}

func TestTheOldMajorityCannotHarmARecoveredGroup(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		w.isolate(3)
		w.recoverAt(3)
		w.must(w.groupAt(1).RemoveMember(w.timeout(time.Minute), 3))
		w.must(w.groupAt(1).Delete(w.timeout(time.Minute)))
		w.net.HealAll()
		wait.For(t, "the survivor knows of the deletion", func() bool {
			decisions, _ := w.node(3).ledger.decisionsAfter(0)
			return len(decisions) == 2
		})
		wantError(t, w.groupAt(3).join(w.groupAt(3).founders.member(9 /* epoch */, 3 /* node */).Replica), "recovered without")
		w.wantAdd(3, 2)
	})
}

func TestADeletedGroupStaysDeleted(t *testing.T) {
	inWorld(t, 2 /* groups */, func(t *testing.T, w *world) {
		// wantGroups checks which groups a node lists.
		wantGroups := func(node raft.NodeID, want ...raft.GroupID) {
			t.Helper()
			if got := w.node(node).Groups(); !slices.Equal(got, want) {
				t.Fatalf("node %d has the groups %v, want %v", node, got, want)
			}
		}
		w.startAndAddOne(1, 2, 3, 4)
		wantGroups(4, 1, 2)
		w.kill(3)
		w.must(w.groupAt(4).Delete(w.timeout(time.Minute)))
		wantGroups(4, 2)
		_, err := add(w.timeout(callMax), w.groupAt(4), "k")
		wantError(t, err, "", ErrDeleted)
		_, err = read(w.timeout(callMax), w.groupAt(1), "k")
		wantError(t, err, "", ErrDeleted)
		w.must(w.groupAt(2).Delete(w.timeout(time.Minute)))
		w.awaitNoReplica(1, 2)

		w.kill(1)
		w.kill(2)
		w.kill(4)
		w.groups = 0 // From now on, nodes start without opening any group.
		w.start(3)
		wantGroups(3, 1, 2)
		w.start(4)
		w.awaitNoReplica(3)
		wantGroups(3, 2)
		_, err = w.node(3).Group(1, w.founders, counters)
		wantError(t, err, "", ErrDeleted)

		w.must(disk.WriteFile(w.node(1).disk, "data/"+datadir.DecisionsFile, []byte("damaged")))
		_, err = Open(w.options(1))
		wantError(t, err, "copy the file from another node")
	})
}

func TestAHaltedSurvivorIsNotPassedOver(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1, 2, 3, 4, 5}
		w.applyFuncs = outdatedAt(ErrUnknownCommand, 5)
		w.startAndAddOne(w.founders...)
		w.kill(4)
		w.must(w.proposeNew(2))
		w.wantProblem(5, time.Minute, "halted")
		w.kill(1)
		w.kill(3)
		w.kill(2)
		w.start(4)
		w.wantNoRecovery(4, "node 5 has a replica that applies no commands")
	})
}

func TestAGroupRecoversFromOlderCopies(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		// Mark each log as suspect, as a host does when it finds an older copy of its directory.
		for _, node := range w.founders {
			w.must(w.node(node).stores.log.MarkSuspect())
			w.kill(node)
		}
		w.start(1, 2, 3)
		w.recoverAt(1)
		w.wantAdd(1, 2)
		w.kill(1)
		w.start(1)
		w.must(w.groupAt(2).AddMember(w.timeout(time.Minute), 2))
		w.wantRead(2, 2)
	})
}

func TestDecisionsStayInTheirCluster(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		for _, node := range w.founders {
			w.kill(node)
		}
		w.node(1).disk = vfs.NewCrashableMem()
		w.node(2).disk = vfs.NewCrashableMem()
		w.start(1, 2)
		w.must(w.groupAt(1).Delete(w.timeout(time.Minute)))
		w.start(3)
		w.recoverAt(3)
		w.wantAdd(3, 2)
		wantError(t, w.groupAt(1).Err(), "", ErrDeleted)
	})
}

func TestAHostWaitsForDecisionsThatAreUnderWay(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		w.kill(1)
		w.kill(2)
		// Many decisions and a slow link make the recovery reach nodes 1 and 2 late.
		var deletions []decision
		for id := range raft.GroupID(5000) {
			deletions = append(deletions, decision{group: groupName{id: 100 + id}})
		}
		w.must(w.node(3).ledger.add(deletions...))
		w.recoverAt(3)
		w.wantAdd(3, 2)
		w.net.SetRateLimit(ipOf(3), ipOf(1), 40_000)
		w.net.SetRateLimit(ipOf(3), ipOf(2), 40_000)
		w.start(1, 2)
		_, err := read(w.timeout(time.Minute), w.groupAt(2), "k")
		wantError(t, err, "", ErrNotMember)
	})
}
