package rsm

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// startOnlyMember starts node 1 as the only member of the group, and node 2 without a replica.
func (w *world) startOnlyMember() {
	w.t.Helper()
	w.founders = []raft.NodeID{1}
	w.start(1, 2)
	w.wantAdd(2, 1)
	time.Sleep(2 * stampEvery)
}

func TestAnOlderCopyOfAnOnlyMemberStops(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startOnlyMember()
		oldDisk := w.copyDisk(1)
		w.wantAdd(1, 2)
		time.Sleep(2 * stampEvery)
		w.kill(1)
		w.swapDisk(1, oldDisk)
		w.wantStop(w.options(1), "older copy")
	})
}

func TestACopyOfARunningOnlyMemberStops(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startOnlyMember()
		w.wantStop(w.twinOf(1), "is already running")
		w.wantAdd(2, 2)
	})
}

func TestAStreamOfADeadProcessIsNotMistakenForADuplicateNode(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startOnlyMember()
		w.isolate(2)
		w.kill(2)
		w.tune = func(_ raft.NodeID, o *Options) {
			o.Addr = addrOf(22)
			o.Network = w.net.Host(ipOf(22))
		}
		w.start(2)
		w.wantAdd(2, 2)
	})
}

// TestAnEmptyMajorityWaitsForAPortThatOpensLate restarts two of three nodes with empty disks, shortly before the third.
// They must not form a new group meanwhile, but wait for the third node, which shows that their directories are wrong.
func TestAnEmptyMajorityWaitsForAPortThatOpensLate(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		for _, node := range w.founders {
			w.must(w.node(node).Close())
		}
		w.swapDisk(1, vfs.NewCrashableMem())
		w.swapDisk(2, vfs.NewCrashableMem())
		w.start(1, 2)
		time.Sleep(startWait / 2)
		w.start(3)
		for _, node := range []raft.NodeID{1, 2} {
			_, err := add(w.timeout(callMax), w.groupAt(node), "k")
			wantError(t, err, "with another directory", ErrClosed)
		}
	})
}

func TestForgottenNodesAreFoundAfterAPartition(t *testing.T) {
	for _, cutFrom := range [][]raft.NodeID{{1, 2, 3}, {2, 3}} {
		inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
			w.tune = func(node raft.NodeID, o *Options) {
				listOnlyNodeOne(node, o)
				o.forgetAfter = 5 * time.Second
			}
			w.startAndMeet()
			w.start(4)
			w.wantAdd(4, 2)
			for _, node := range cutFrom {
				w.net.Cut(ipOf(4), ipOf(node))
				w.net.Cut(ipOf(node), ipOf(4))
			}
			for range 4 { // Unanswered pings make both sides close their streams.
				for _, node := range cutFrom {
					w.node(4).transport.Ask(node)
					w.node(node).transport.Ask(4)
				}
				time.Sleep(time.Second)
			}
			time.Sleep(2 * greetingWait)
			if !w.node(4).stores.identity.lacksAddrs() {
				t.Fatal("node 4 has forgotten no address")
			}
			w.net.HealAll()
			_, err := add(w.timeout(time.Minute), w.groupAt(4), "k")
			w.must(err)
		})
	}
}

func TestABanSettlesADisagreementAboutAThirdNode(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		w.kill(1)
		w.kill(3)
		identity := &w.node(2).stores.identity
		identity.mu.Lock()
		// Make node 2's directory look like one of release 0.4.0, which has no records of other nodes.
		identity.roster.drop([]raft.NodeID{1, 3})
		err := identity.saveLocked()
		identity.mu.Unlock()
		w.must(err)
		w.kill(2)
		w.swapDisk(3, vfs.NewCrashableMem())
		w.start(2, 3)
		_, err = add(w.timeout(2*callMax), w.groupAt(2), "k")
		w.must(err)
		w.start(1)
		w.wantProblem(1, callMax, "put [3] into option Banned")

		w.tune = func(_ raft.NodeID, o *Options) { o.Banned = []raft.NodeID{3} }
		for _, node := range []raft.NodeID{1, 2} {
			w.kill(node)
			w.start(node)
		}
		w.must(w.groupAt(1).RemoveMember(w.timeout(2*callMax), 3))
		w.wantAdd(1, 3)
		wait.WithinPromise(t, callMax, w.groupAt(1).Err)
		w.wantNoService(3, "has node 3 in its option Banned")
		w.kill(3)
		w.wantStop(w.options(3), "is in option Banned")
	})
}
