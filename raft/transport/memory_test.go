package transport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// memoryWorld is a Memory with a clock and recorders.
type memoryWorld struct {
	*Memory
	clock     time.Time
	node      map[raft.NodeID]*MemoryNode
	recorders map[raft.NodeID]*recorder
}

func newMemoryWorld(seed uint64, ids ...raft.NodeID) *memoryWorld {
	w := &memoryWorld{clock: timeAt(0), node: make(map[raft.NodeID]*MemoryNode), recorders: make(map[raft.NodeID]*recorder)}
	w.Memory = NewMemory(func() time.Time { return w.clock }, rand.New(rand.NewPCG(seed, 0)), Timing{})
	for _, id := range ids {
		w.boot(id, 1 /* boot */)
	}
	return w
}

func (w *memoryWorld) boot(id raft.NodeID, boot uint64) {
	w.node[id] = w.Join(Identity{ClusterID: "c", Self: id, Boot: boot})
	w.recorders[id] = newRecorder()
	w.node[id].Start(w.recorders[id])
}

// run advances the clock by d, from one event to the next.
func (w *memoryWorld) run(d time.Duration) {
	for end := w.clock.Add(d); w.clock.Before(end); {
		w.Turn()
		next := w.Next()
		if !next.After(w.clock) {
			next = w.clock.Add(ms)
		}
		w.clock = next
		if w.clock.After(end) {
			w.clock = end
		}
	}
	w.Turn()
}

// receivedTerms returns the terms of the messages that have arrived. numberedMessage stores its number in the term.
func (w *memoryWorld) receivedTerms(to, from raft.NodeID) (terms []int) {
	for _, m := range w.recorders[to].messagesFrom(from) {
		terms = append(terms, int(m.Term))
	}
	return terms
}

func TestMemoryLiveness(t *testing.T) {
	w := newMemoryWorld(1 /* seed */, 1, 2, 3)
	w.run(time.Second)
	for _, id := range []raft.NodeID{1, 2, 3} {
		if !w.node[1].Alive(id) || len(w.node[id].Clocks()) != 3 {
			t.Fatalf("node %d is alive: %v, and knows the clocks %v; want it alive, with three clocks", id, w.node[1].Alive(id), w.node[id].Clocks())
		}
	}
	// Node 1 receives nothing from node 2. Node 2 notices because its pings are no longer echoed.
	w.SetFaults(2, 1, Faults{Cut: true})
	w.run(2 * time.Second)
	if w.node[1].Alive(2) || w.node[2].Alive(1) || !w.node[3].Alive(2) {
		t.Error("with one direction cut, want nodes 1 and 2 down for each other, and all other pairs up")
	}
	w.Heal()
	w.run(time.Second)
	w.Crash(2)
	if w.node[1].Alive(2) {
		t.Error("node 2 is still alive right after its crash")
	}
	w.boot(2 /* id */, 2 /* boot */)
	w.run(time.Second)
	if got := w.recorders[1].eventLine(); got != "up 2/1, up 3/1, down 2, up 2/1, down 2, up 2/2" {
		t.Errorf("node 1 saw the events %q, want node 2 to go down and come up twice, the second time with boot number 2", got)
	}
	w.Partition([]raft.NodeID{1, 3}, []raft.NodeID{2})
	w.run(time.Second)
	if w.node[1].Alive(2) || !w.node[1].Alive(3) {
		t.Error("after the partition, want node 2 down and node 3 up for node 1")
	}
}

func TestMemoryMessages(t *testing.T) {
	w := newMemoryWorld(7 /* seed */, 1, 2)
	faults := Faults{DelayMax: 50 * time.Millisecond}
	w.SetFaults(1, 2, faults)
	want := make([]int, 200)
	for i := range want {
		want[i] = i + 1
		w.node[1].Send(2, []raft.Message{numberedMessage(i + 1)})
		w.run(ms)
	}
	w.run(time.Second)
	if got := w.receivedTerms(2 /* to */, 1 /* from */); !slices.Equal(got, want) {
		t.Errorf("the messages arrived as %v, want all of them in order", got)
	}
	faults.Reorder = true
	faults.Drop = 0.3
	faults.Duplicate = 0.3
	w.SetFaults(1, 2, faults)
	w.boot(2 /* id */, 2 /* boot */)
	for i := range want {
		w.node[1].Send(2, []raft.Message{numberedMessage(i + 1)})
		w.run(ms)
	}
	w.run(time.Second)
	got := w.receivedTerms(2 /* to */, 1 /* from */)
	if slices.IsSorted(got) {
		t.Error("no message was reordered")
	}
	slices.Sort(got)
	distinct := slices.Compact(slices.Clone(got))
	if len(distinct) > 180 || len(distinct) < 100 || len(got) == len(distinct) {
		t.Errorf("%d of 200 messages arrived, or %d including duplicates; want about 140, and some duplicates", len(distinct), len(got))
	}
}

// A packet shares no memory with its sender, and is dropped if its receiver restarts.
func TestMemoryPacketsAreCopiedAndDroppedOnRestart(t *testing.T) {
	w := newMemoryWorld(1 /* seed */, 1, 2)
	w.SetFaults(1, 2, Faults{DelayMin: 10 * ms, DelayMax: 11 * ms})
	m := largeMessage(1, 3 /* bytes */)
	w.node[1].Send(2, []raft.Message{m})
	m.Body.(*raft.AppendEntries).Entries[0].Data[0] = 9
	w.run(20 * ms)
	if got := w.recorders[2].messagesFrom(1)[0].Body.(*raft.AppendEntries).Entries[0].Data[0]; got != 0 {
		t.Error("sender and receiver share memory")
	}
	w.node[1].Send(2, []raft.Message{numberedMessage(2)})
	w.boot(2 /* id */, 2 /* boot */)
	w.run(time.Second)
	if w.recorders[2].messageCount(1) != 0 {
		t.Error("a message to the old process reached the new one")
	}
}

// TestMemoryReplays checks that the seed alone determines the history of a faulty network.
func TestMemoryReplays(t *testing.T) {
	history := func(seed uint64) string {
		w := newMemoryWorld(seed, 1, 2, 3)
		for _, a := range []raft.NodeID{1, 2, 3} {
			for _, b := range []raft.NodeID{1, 2, 3} {
				w.SetFaults(a, b, Faults{Drop: 0.2, Duplicate: 0.1, DelayMax: 30 * ms, Reorder: true})
			}
		}
		for i := range 100 {
			w.node[raft.NodeID(i%3+1)].Send(raft.NodeID((i+1)%3+1), []raft.Message{numberedMessage(i + 1)})
			w.run(5 * ms)
		}
		return fmt.Sprint(w.receivedTerms(2, 1), w.receivedTerms(3, 2), w.receivedTerms(1, 3), w.recorders[1].eventLine(), w.Dropped())
	}
	if a, b := history(5), history(5); a != b {
		t.Errorf("the same seed gave different histories:\n%s\n%s", a, b)
	}
	if history(5) == history(6) {
		t.Error("different seeds gave the same history")
	}
}

func TestMemorySnapshot(t *testing.T) {
	w := newMemoryWorld(1 /* seed */, 1, 2)
	var got []byte
	w.recorders[2].onSnapshot(readInto(&got))
	next, want := chunkSource(5 /* count */, 100 /* size */)
	if err := w.node[1].SendSnapshot(t.Context(), 2, testHeader(), next); err != nil || string(got) != string(want) {
		t.Errorf("SendSnapshot returned %v and delivered %d of %d bytes, want all of them", err, len(got), len(want))
	}
	next, _ = chunkSource(50 /* count */, 100 /* size */)
	calls := 0
	err := w.node[1].SendSnapshot(t.Context(), 2, testHeader(), func() ([]byte, error) {
		calls++
		if calls == 10 {
			w.SetFaults(1, 2, Faults{Cut: true})
		}
		return next()
	})
	if !errors.Is(err, ErrSnapshotBroken) {
		t.Errorf("SendSnapshot returned %v after the network was cut, want ErrSnapshotBroken", err)
	}
}
