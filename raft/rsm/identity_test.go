package rsm

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// copyDisk returns a copy of a node's disk, like a volume snapshot.
func (w *world) copyDisk(node raft.NodeID) *vfs.MemFS {
	synctest.Wait()
	return w.node(node).disk.CrashClone(vfs.CrashCloneCfg{})
}

// swapDisk gives a stopped node another disk, and returns the one that it had.
func (w *world) swapDisk(node raft.NodeID, disk *vfs.MemFS) *vfs.MemFS {
	old := w.node(node).disk
	w.node(node).disk = disk
	return old
}

// wantStop opens a host with the given options. The host must fail with an error that contains text, before it serves a
// call.
func (w *world) wantStop(o Options, text string) {
	w.t.Helper()
	h, err := Open(o)
	if err != nil {
		wantError(w.t, err, text)
		return
	}
	defer h.Close()
	g, err := h.Group(1, w.founders, counters)
	if err == nil {
		_, err = add(w.timeout(4*callMax), g, "k")
		wantError(w.t, err, "", ErrClosed)
	}
	wantError(w.t, err, text)
}

// wantProblem waits until group 1 reports an error at a node.
func (w *world) wantProblem(node raft.NodeID, limit time.Duration, text string) {
	w.t.Helper()
	wait.WithinPromise(w.t, limit, func() error {
		if err := w.groupAt(node).Err(); !strings.Contains(fmt.Sprint(err), text) {
			return fmt.Errorf("node %d reports %v, want %q", node, err, text)
		}
		return nil
	})
}

// wantNoService checks that a read, a proposal and Group.Err at a node all return an error that contains the given
// text.
func (w *world) wantNoService(node raft.NodeID, text string) {
	w.t.Helper()
	_, err := read(w.timeout(callMax), w.groupAt(node), "k")
	wantError(w.t, err, text)
	_, err = add(w.timeout(time.Second), w.groupAt(node), "k")
	wantError(w.t, err, text)
	wantError(w.t, w.groupAt(node).Err(), text)
}

// startAndMeet starts the founders, and returns when each knows the directories of the others.
func (w *world) startAndMeet() {
	w.t.Helper()
	w.start(w.founders...)
	w.roles()
	w.wantAdd(1, 1)
	time.Sleep(time.Second)
}

func TestANodeOfAnEarlierClusterIsRefused(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		w.wantAdd(3, 2)
		for _, node := range w.founders {
			w.kill(node)
		}
		w.swapDisk(1, vfs.NewCrashableMem())
		w.swapDisk(2, vfs.NewCrashableMem())
		w.start(1, 2)
		w.wantAdd(1, 1)
		w.start(3)
		w.wantNoService(3, "belong to different clusters")
		w.wantAdd(2, 2)
		w.wantProblem(1, callMax, "belong to different clusters")
		w.wantProblem(2, callMax, "belong to different clusters")

		// The foreign node has left no trace, so its ID is still free.
		w.kill(3)
		w.swapDisk(3, vfs.NewCrashableMem())
		w.start(3)
		w.wantRead(3, 2)
		wait.WithinPromise(t, callMax, w.groupAt(1).Err)
	})
}

func TestANodeThatHasLostCommandsDoesNotVote(t *testing.T) {
	for wantText, wrongDisk := range map[string]func(*world) *vfs.MemFS{
		"node 1 knows node 3 with another directory": func(*world) *vfs.MemFS { return vfs.NewCrashableMem() },
		"the directory is an older copy":             func(w *world) *vfs.MemFS { return w.copyDisk(3) },
	} {
		inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
			w.startAndMeet()
			disk := wrongDisk(w)
			w.wantAdd(3, 2)
			time.Sleep(3 * stampEvery)
			w.kill(1)
			w.wantAdd(3, 3) // Only nodes 2 and 3 have this command.
			w.kill(2)
			w.kill(3)
			w.start(1)
			w.swapDisk(3, disk)
			w.wantStop(w.options(3), wantText)
			if strings.Contains(wantText, "older") {
				w.start(3)
				w.wantNoService(3, "has lost log entries")
			}
			w.start(2)
			w.wantRead(1, 3)
			if strings.Contains(wantText, "older") {
				w.wantRead(3, 3)
				time.Sleep(time.Second)
				w.kill(2)
				w.wantAdd(3, 4)
			}
		})
	}
}

// TestAnEmptyMajorityAsksBeforeItServes restarts two of three nodes with empty disks. They must wait for the slow
// response of the third node, which shows that their directories are wrong.
func TestAnEmptyMajorityAsksBeforeItServes(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		for _, node := range []raft.NodeID{1, 2} {
			w.kill(node)
			w.swapDisk(node, vfs.NewCrashableMem())
			w.net.SetDelay(ipOf(3), ipOf(node), startWait/5)
		}
		w.start(1)
		w.wantStop(w.options(2), "knows node 2 with another directory")
	})
}

func TestACopyOfARunningNodeStops(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = listOnlyNodeOne
		w.startAndMeet()
		w.wantStop(w.twinOf(3), "is already running")
		w.kill(1)
		w.wantAdd(3, 2)
	})
}

// twinOf returns the options of a second process, on a copy of a node's disk.
func (w *world) twinOf(node raft.NodeID) Options {
	o := w.options(node)
	o.fs = w.copyDisk(node)
	o.Addr = addrOf(99)
	o.Network = w.net.Host(ipOf(99))
	return o
}

// withHalfOf returns the options of a stopped node, with a copy of its disk in which the directory dir ("log" or
// "state") comes from otherDisk. If otherDisk is nil, that directory is missing.
func (w *world) withHalfOf(node raft.NodeID, dir string, otherDisk *vfs.MemFS) Options {
	o := w.options(node)
	o.fs = w.copyDisk(node)
	w.must(o.fs.RemoveAll("data/" + dir))
	if otherDisk != nil {
		_, err := vfs.Clone(otherDisk, o.fs, "data/"+dir, "data/"+dir)
		w.must(err)
	}
	return o
}

func TestTheLogAndTheStateBelongTogether(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = trimEarly
		w.startAndMeet()
		time.Sleep(3 * time.Second)
		w.kill(3)
		w.wantStop(w.withHalfOf(3, "log", nil), "the directory log beside it is empty")
		w.wantStop(w.withHalfOf(3, "state", w.copyDisk(1)), "belong to different nodes")
		w.wantStop(w.withHalfOf(3, "state", nil), "the entries between them are missing")
	})
}

// listOnlyNodeOne makes node 1 the only peer in the options.
func listOnlyNodeOne(node raft.NodeID, o *Options) {
	o.Addr = addrOf(node)
	o.Peers = map[raft.NodeID]string{1: addrOf(1)}
}

func TestNodesLearnAndKeepAddresses(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = listOnlyNodeOne
		w.founders = []raft.NodeID{1}
		w.start(1, 2, 3)
		w.must(w.groupAt(2).AddMember(w.timeout(callMax), 2))
		w.must(w.groupAt(3).AddMember(w.timeout(callMax), 3))
		w.kill(1)
		w.wantAdd(2, 1)
		w.kill(2)
		w.kill(3)
		w.start(2)
		w.tune = func(node raft.NodeID, o *Options) {
			listOnlyNodeOne(33, o) // Node 3 moves to a new address.
			o.Network = w.net.Host(ipOf(33))
		}
		w.start(3)
		w.wantAdd(3, 2)

		// An empty node 1 knows no peers. It stops when the others find it, and at later starts it asks them before it
		// serves.
		w.tune = listOnlyNodeOne
		w.swapDisk(1, vfs.NewCrashableMem())
		h, err := Open(w.options(1))
		w.must(err)
		time.Sleep(callMax)
		wantError(t, errors.Join(h.Err(), h.Close()), "another directory")
		w.wantStop(w.options(1), "another directory")
	})
}

func TestOnlyUnneededNodesAreForgotten(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = func(node raft.NodeID, o *Options) {
			listOnlyNodeOne(node, o)
			o.forgetAfter = 5 * time.Second
		}
		w.startAndMeet()
		w.start(4)
		w.wantAdd(4, 2)
		w.kill(3)
		w.kill(4)
		time.Sleep(2 * greetingWait)
		w.kill(1)
		w.start(1)
		w.wantAdd(1, 3)
		if got := w.node(1).peers.nodes(); !slices.Equal(got, []raft.NodeID{2, 3}) {
			t.Errorf("node 1 connects to %v, want only the other members, 2 and 3", got)
		}
		w.start(4)
		w.wantAdd(4, 4)
	})
}

func TestWrongFoundersAreExplainedAndCorrected(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2)
		w.wantAdd(1, 1)
		for _, wrongFounders := range [][]raft.NodeID{{1, 2, 3, 4}, {3}, {1, 3}, {3}, {2, 3}, {1, 2}} {
			w.founders = wrongFounders
			w.start(3)
			// The timeout includes startWait, because node 3 waits for node 4 if the list names it.
			_, err := add(w.timeout(startWait+time.Second), w.groupAt(3), "k")
			wantError(t, err, fmt.Sprint("other founders: [1 2 3], and this node with ", wrongFounders))
			w.kill(3)
		}
		w.founders = []raft.NodeID{1, 2, 3}
		w.start(3)
		w.wantRead(3, 1)
		w.kill(1)
		w.kill(3)
		w.start(3)
		w.wantAdd(3, 2)
	})
}

// TestFoundersOfAGroupThatHasRunStay checks that a node refuses another list of founders once the group has applied a
// command, even if the log has been compacted since.
func TestFoundersOfAGroupThatHasRunStay(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
			w.tune = trimEarly
			w.founders = []raft.NodeID{1}
			w.start(1)
			w.wantAdd(1, 1)
			if compacted {
				time.Sleep(5 * time.Second)
			}
			w.kill(1)
			w.founders = []raft.NodeID{1, 2}
			w.wantStop(w.options(1), "has run with those: [1]")
		})
	}
}

func TestOnlyAdmittedProcessesAreHeard(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		h := w.node(1)
		h.stores.identity.mu.Lock()
		h.stores.identity.roster.Nodes[3] = nodeRecord{Dir: "another"}
		h.stores.identity.mu.Unlock()
		h.peers.regreet([]raft.NodeID{3})
		time.Sleep(time.Second)
		if h.transport.Alive(3) {
			t.Error("the streams of a refused node stay open")
		}
	})
}

func TestMalformedGreetingsAreRefused(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1)
		for name, corrupt := range map[string]func(*greeting){
			"no nodes":      func(g *greeting) { g.Roster.Nodes = nil },
			"node 0":        func(g *greeting) { g.Roster.Nodes[0] = nodeRecord{} },
			"a huge stamp":  func(g *greeting) { g.Roster.Nodes[1] = nodeRecord{Stamp: 1 << 63} },
			"too many gaps": func(g *greeting) { g.Roster.Gaps = make([]gap, gapsMax+1) },
			"another node":  func(g *greeting) { g.To = 3 },
		} {
			sender := roster{Self: 2, Nodes: map[raft.NodeID]nodeRecord{2: {Dir: "d", Boot: 1}}}
			g := &greeting{Cluster: []byte(clusterDefault), To: 1, Roster: sender}
			corrupt(g)
			request, err := json.Marshal(g)
			w.must(err)
			if _, err := w.node(1).serveGreeting(request); err == nil {
				t.Errorf("a greeting with %s was accepted", name)
			}
		}
		w.start(2)
		w.wantAdd(2, 1)
	})
}

func TestNothingIsSentToAnAddressThatWasNotGreeted(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2)
		w.wantAdd(1, 1)
		for _, node := range []raft.NodeID{1, 2} {
			if third := w.node(node).transport.Peers()[1]; third.QueueMessages > 0 {
				t.Errorf("node %d has messages for the unknown listener at %s", node, third.Addr)
			}
		}
	})
}

func TestAFounderThatHasLeftNeverFoundsAgain(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndMeet()
		w.must(w.groupAt(3).RemoveMember(w.timeout(callMax), 3))
		w.wantNoReplica(3, 2*upkeepEvery)
		for _, w.founders = range [][]raft.NodeID{{3}, {1, 3}, {2, 3}, {1, 2, 3, 4}, {1, 2, 3}} {
			w.kill(3)
			w.start(3)
			w.wantNoReplica(3, 0 /* limit */)
		}
	})
}
