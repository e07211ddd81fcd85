package multiraft

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// deadAfter is how long a node must be silent before the others consider it dead.
const deadAfter = 500 * time.Millisecond

// detectSilence simulates the failure detector. It tells a node and its peers when the node has stopped sending pings,
// and when it resumes.
func (w *world) detectSilence(id raft.NodeID) {
	n := w.nodes[id]
	stuck := n.host.Stuck() != ""
	switch {
	case !stuck && n.consideredDead:
		n.consideredDead = false
		n.silentSince = time.Time{}
		for _, other := range w.nodeIDs {
			if other != id && w.linked(id, other) {
				w.connect(id, other)
			}
		}
	case !stuck:
		n.silentSince = time.Time{}
	case n.silentSince.IsZero():
		n.silentSince = w.now
	case !n.consideredDead && w.now.Sub(n.silentSince) >= deadAfter:
		for _, other := range w.nodeIDs {
			if other != id && w.linked(id, other) {
				w.nodes[other].host.PeerDown(id)
				n.host.PeerDown(other)
			}
		}
		n.consideredDead = true
	}
}

// stallWorker blocks a group's worker until the returned function is called.
func (n *worldNode) stallWorker(g raft.GroupID) (resume func()) {
	w := n.host.workerOf(g)
	w.activity.markBusy()
	w.activity.replica.Store(w.groups[g])
	n.stalledWorker = w
	return func() {
		n.stalledWorker = nil
		w.activity.markIdle()
	}
}

// runOnce runs one turn of the host, skipping a stalled worker.
func (n *worldNode) runOnce() bool {
	h := n.host
	if n.stalledWorker == nil {
		return h.RunOnce()
	}
	others := slices.DeleteFunc(slices.Clone(h.workers), func(w *worker) bool { return w == n.stalledWorker })
	for _, w := range others {
		w.turn()
	}
	for r := h.appliers.next(false /* block */); r != nil; r = h.appliers.next(false /* block */) {
		h.appliers.applyNext(r, &h.scratch, &h.appliers.activities[0])
	}
	h.watchdog.checkManual()
	return slices.ContainsFunc(others, func(w *worker) bool { return w.inbox.hasInput() || len(w.touched) > 0 })
}

// TestAStuckWorkerLosesItsGroups checks that other nodes take over the sleeping groups of a stuck worker. Followers
// expect no messages from a sleeping leader, so only the silence of the leader's node reveals the problem.
func TestAStuckWorkerLosesItsGroups(t *testing.T) {
	w := newWorld(t, 3, nil)
	const groups = 4 // Each worker gets two groups.
	for g := raft.GroupID(2); g < 2+groups; g++ {
		w.group(g, 1 /* preferred */, 1, 2, 3)
		w.mustPropose(g, "a")
	}
	w.until("all groups sleep", func() bool { return w.nodes[1].host.Stats().Awake == 0 })
	if leader := w.leader(2); leader != 1 {
		t.Fatalf("node %d leads, want the preferred node 1", leader)
	}
	othersLead := func() bool {
		for g := raft.GroupID(2); g < 2+groups; g++ {
			if m, _, ok := w.nodes[2].host.Leader(g); !ok || m.Node == 1 {
				return false
			}
		}
		return true
	}

	resume := w.nodes[1].stallWorker(2)
	w.run(4 * time.Second)
	if part := w.nodes[1].host.Stuck(); part != "" {
		t.Fatalf("%s is stuck after four seconds, which is before StuckAfter", part)
	}
	start := w.now
	w.until("others lead", othersLead)
	if took := w.now.Sub(start); took > 4*time.Second {
		t.Errorf("after the first four seconds, it took another %v until other nodes led", took)
	}
	if part := w.nodes[1].host.Stuck(); part != "worker 0 (group 2)" {
		t.Errorf("Stuck returned %q, want worker 0 with group 2", part)
	}
	if logCount := strings.Count(strings.Join(w.trace, "\n"), "a part of this node is stuck"); logCount != 1 {
		t.Errorf("the stall was logged %d times, want once", logCount)
	}
	for g := raft.GroupID(2); g < 2+groups; g++ {
		var res *Result
		leader, _, _ := w.nodes[2].host.Leader(g)
		w.nodes[leader.Node].host.Propose(g, []byte("b"), func(r Result) { res = &r })
		w.until("the proposal is answered", func() bool { return res != nil })
		if res.Err != nil {
			t.Errorf("group %d: %v", g, res.Err)
		}
	}

	resume()
	w.until("the node is back", func() bool { return w.nodes[1].host.Stuck() == "" && w.linked(1, 2) })
	for g := raft.GroupID(2); g < 2+groups; g++ {
		w.waitForAgreement(g, 2)
	}
}

// TestSlowDisksAreNotMistakenForDeadNodes checks that a sync of one second does not count as a stall. If the disks of
// all nodes have long pauses again and again, each node goes silent only once, because its time limits then grow.
func TestSlowDisksAreNotMistakenForDeadNodes(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	// load proposes commands for the given time, and returns the highest number of times that any node has gone silent.
	load := func(d time.Duration) (silences uint64) {
		for end := w.now.Add(d); w.now.Before(end); w.run(50 * time.Millisecond) {
			for _, id := range w.nodeIDs {
				w.nodes[id].host.Propose(2, []byte("x"), func(Result) {})
			}
		}
		for _, id := range w.nodeIDs {
			silences = max(silences, w.nodes[id].host.stats.standstills.Load())
		}
		return silences
	}
	for _, id := range w.nodeIDs {
		w.nodes[id].syncTime = time.Second
	}
	if n := load(30 * time.Second); n != 0 {
		t.Errorf("a node was silent %d times for syncs of a second", n)
	}
	for _, id := range w.nodeIDs {
		w.nodes[id].syncTime = time.Minute
		w.nodes[id].host.NoRoom(true)
	}
	if n := load(50 * time.Second); n != 0 {
		t.Errorf("a node was silent %d times while its log waited for room", n)
	}
	for _, id := range w.nodeIDs {
		w.nodes[id].syncTime = 20 * time.Second
		w.nodes[id].host.NoRoom(false)
		w.nodes[id].host.SpareRoom(true) // Unlike a full disk, a nearly full one does not excuse a stall.
	}
	if n := load(5 * time.Minute); n != 1 {
		t.Errorf("a node was silent %d times in 15 pauses of 20 s, want once", n)
	}
	for _, id := range w.nodeIDs {
		w.nodes[id].syncTime = 0
	}
	w.mustPropose(2, "b")
}
