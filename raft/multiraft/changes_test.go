package multiraft

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// mirror tracks the groups that a host leads, using only the results of Host.Changes.
type mirror struct {
	ledGroups    map[raft.GroupID]GroupStatus
	replicaCount int
	// reportedCount counts the groups in all results of Changes.
	reportedCount int
}

func (m *mirror) update(t *testing.T, h *Host) {
	t.Helper()
	c, ok := h.Changes(m.ledGroups == nil)
	if !ok {
		t.Fatal("Changes failed, although it was called recently")
	}
	if m.ledGroups == nil {
		m.ledGroups = make(map[raft.GroupID]GroupStatus)
	}
	for _, s := range c.Led {
		m.ledGroups[s.Key.Group] = s
	}
	for _, g := range c.Others {
		delete(m.ledGroups, g)
	}
	m.replicaCount = c.Running
	m.reportedCount += len(c.Led) + len(c.Others)
}

// compare fails unless the mirror has what Statuses returns.
func (m *mirror) compare(t *testing.T, h *Host, phase string) {
	t.Helper()
	statuses := h.Statuses()
	ledGroups := make(map[raft.GroupID]GroupStatus)
	for _, s := range statuses {
		if s.Role == raft.Leader {
			ledGroups[s.Key.Group] = s
		}
	}
	for g, s := range ledGroups {
		mirrored := m.ledGroups[g]
		mirrored.Applied = s.Applied // Changes does not track the applied index.
		if !reflect.DeepEqual(mirrored, s) {
			t.Fatalf("%s: group %d is\n%+v according to Statuses, but according to Changes it is\n%+v", phase, g, s, mirrored)
		}
	}
	if len(ledGroups) != len(m.ledGroups) || len(statuses) != m.replicaCount {
		t.Fatalf("%s: the node leads %d groups of %d, but according to Changes %d of %d", phase, len(ledGroups), len(statuses), len(m.ledGroups), m.replicaCount)
	}
}

// The results of Host.Changes, applied one after the other, must add up to what Host.Statuses returns.
func TestChangesLeadToTheStatuses(t *testing.T) {
	const groups = 20
	w := newWorld(t, 3, func(o *Options) { o.Timing.SleepAfter = 500 * time.Millisecond })
	for g := raft.GroupID(2); g < 2+groups; g++ {
		w.group(g, raft.NodeID(1+g%3), 1, 2, 3)
	}
	mirrors := map[raft.NodeID]*mirror{1: {}, 2: {}, 3: {}}
	if _, ok := w.nodes[1].host.Changes(false /* includeAll */); ok {
		t.Error("the first call returned incremental changes")
	}
	runAndCompare := func(phase string, d time.Duration) {
		for end := w.now.Add(d); w.now.Before(end); {
			w.run(70 * time.Millisecond)
			for id, m := range mirrors {
				if h := w.nodes[id].host; h != nil {
					m.update(t, h)
					m.compare(t, h, fmt.Sprintf("%s, node %d", phase, id))
				}
			}
		}
	}
	runAndCompare("after the start", 5*time.Second)
	for _, m := range mirrors {
		m.reportedCount = 0
	}
	runAndCompare("asleep", time.Second)
	for id, m := range mirrors {
		if m.reportedCount > 0 {
			t.Errorf("node %d reported %d groups while all slept", id, m.reportedCount)
		}
	}
	w.mustPropose(5, "a")
	runAndCompare("after a command", time.Second)
	w.crash(3)
	runAndCompare("without node 3", 3*time.Second)
	mirrors[3] = new(mirror)
	w.startNode(3)
	runAndCompare("with node 3 again", 3*time.Second)
	w.isolate(1)
	runAndCompare("with node 1 alone", 3*time.Second)
	w.heal(1)
	runAndCompare("with all again", 3*time.Second)
	if err := w.nodes[2].host.Remove(raft.ReplicaKey{Group: 7, Replica: 2}); err != nil {
		t.Fatal(err)
	}
	runAndCompare("without a replica", time.Second)
}

// Removed replicas must not stay in memory just because Changes was called once.
func TestTrackingStopsIfChangesIsNotCalled(t *testing.T) {
	w := newWorld(t, 1, nil)
	w.group(2, 1 /* preferred */, 1)
	w.group(3, 1 /* preferred */, 1)
	h := w.nodes[1].host
	if _, ok := h.Changes(true /* includeAll */); !ok {
		t.Fatal("the first call of Changes(true) failed")
	}
	w.run(2 * trackingTimeout)
	// Each worker has one of these groups.
	for _, g := range []raft.GroupID{2, 3} {
		if err := h.Remove(raft.ReplicaKey{Group: g, Replica: 1}); err != nil {
			t.Fatal(err)
		}
	}
	for _, worker := range h.workers {
		if n := len(worker.tracker.replicas); n > 0 {
			t.Errorf("a worker still knows %d replicas", n)
		}
	}
	if _, ok := h.Changes(false /* includeAll */); ok {
		t.Error("Changes succeeded after a long pause, although its result cannot be complete")
	}
}
