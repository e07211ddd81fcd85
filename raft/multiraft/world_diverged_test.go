package multiraft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// forkedWorld is a group of three in which node 2 starts on an old copy of its disk. Together with node 3, it loses the
// writes that only node 1 still has.
type forkedWorld struct {
	*world
	draw *rand.Rand
	// stops has the error of each host that has stopped by itself.
	stops map[raft.NodeID]error
}

const forkedGroup raft.GroupID = 2

// newForkedWorld runs a seed up to the time at which node 2's disk is copied. Node 3 is down.
func newForkedWorld(t *testing.T, seed uint64) *forkedWorld {
	w := &forkedWorld{draw: rand.New(rand.NewPCG(seed, 0)), stops: make(map[raft.NodeID]error)}
	w.world = newWorld(t, 3, func(o *Options) {
		self := o.Self
		o.OnFatal = func(err error) { w.stops[self] = err }
		o.Rand = rand.New(rand.NewPCG(w.draw.Uint64(), 0))
	})
	w.group(forkedGroup, raft.NodeID(1+w.draw.IntN(3)), 1, 2, 3)
	w.work("shared", 1+w.draw.IntN(3))
	w.idle(time.Duration(w.draw.IntN(2)) * 15 * time.Second) // The logs may be compacted.
	w.stop(3)
	w.work("shared later", w.draw.IntN(2))
	return w
}

// work commits writes. Between them the leader may change.
func (w *forkedWorld) work(name string, writes int) {
	for i := range writes {
		w.mustPropose(forkedGroup, fmt.Sprint(name, i))
		if w.draw.IntN(4) == 0 {
			leader := w.leader(forkedGroup)
			w.stop(leader)
			w.startNode(leader)
		}
	}
	w.leader(forkedGroup)
	w.run(200 * time.Millisecond)
}

// stop ends a node in order, so that it remembers which entries are committed.
func (w *forkedWorld) stop(id raft.NodeID) {
	w.nodes[id].states.Flush()
	w.crash(id)
}

// read returns the state that a linearizable read at a node sees. ok is false if the read fails.
func (w *forkedWorld) read(id raft.NodeID) (hash uint64, ok bool) {
	isAnswered := false
	w.nodes[id].host.ReadIndex(forkedGroup, ReadOptions{Follower: true}, func(_ raft.Index, err error) {
		isAnswered, ok, hash = true, err == nil, w.nodes[id].machines[forkedGroup].hash
	})
	w.until("the read is answered", func() bool { return isAnswered })
	return hash, ok
}

// The two histories may have the same terms or others, and either may be the longer one.
func TestAReplicaWithAnotherHistoryStops(t *testing.T) {
	outcomes := make(map[string]int)
	for seed := range uint64(200) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { outcomes[rejoinAfterAFork(t, seed)]++ })
	}
	t.Log(outcomes)
	if outcomes["node 1 stops"] < outcomes["its followers stop"] || outcomes["its followers stop"] == 0 {
		t.Errorf("want some seeds in which node 1 is elected, and more in which it stops: %v", outcomes)
	}
}

func rejoinAfterAFork(t *testing.T, seed uint64) (outcome string) {
	// The seed decides everything, so a second run has a copy of the disk.
	w, twin := newForkedWorld(t, seed), newForkedWorld(t, seed)
	twin.stop(2)
	if w.draw.IntN(2) == 0 {
		w.stop(2)
		w.startNode(2)
	}
	w.work("lost", 1+w.draw.IntN(3))
	lostHash := w.nodes[1].machines[forkedGroup].hash
	w.stop(1)
	w.stop(2)

	w.nodes[2].log, w.nodes[2].states = twin.nodes[2].log, twin.nodes[2].states
	w.startNode(2)
	w.startNode(3)
	w.work("later", w.draw.IntN(5))
	laterHash := w.nodes[2].machines[forkedGroup].hash
	if w.draw.IntN(3) == 0 {
		w.idle(30 * time.Second) // The leader compacts its log.
	}

	w.startNode(1)
	w.run(5 * time.Second)
	hashes := make(map[uint64]bool)
	for _, id := range w.nodeIDs {
		if hash, ok := w.read(id); ok {
			hashes[hash] = true
		}
	}
	if len(hashes) > 1 {
		t.Fatal("reads see two histories")
	}
	for id, err := range w.stops {
		if !errors.Is(err, raft.ErrConflictsCommitted) {
			t.Fatalf("node %d has stopped with %v", id, err)
		}
		hash := w.nodes[id].machines[forkedGroup].hash
		if want := map[bool]uint64{true: lostHash, false: laterHash}[id == 1]; hash != want || w.nodes[id].store.Replicas()[0].Suspect {
			t.Errorf("node %d has stopped, but has not kept its history as it was", id)
		}
	}
	switch {
	case w.stops[1] != nil:
		return "node 1 stops"
	case len(w.stops) > 0:
		return "its followers stop"
	case hashes[lostHash]:
		return "node 1 is elected, and the others had written nothing"
	}
	w.dump()
	t.Fatal("no node has stopped")
	return ""
}
