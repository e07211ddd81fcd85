package rsm

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestMistakes(t *testing.T) { runMistakes(t, 1 /* seed */, 1 /* rounds */) }

// runMistakes has three nodes increment and read a counter, while an operator makes each mistake the given number of
// times, in random order and together with crashes and partitions. One node that can detect the mistake stays
// reachable. Each mistake must cause a clear error, and the history must be linearizable.
func runMistakes(t *testing.T, seed uint64, rounds int) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		m := mistakes{faults: faults{world: w, random: rand.New(rand.NewPCG(seed, 0))}}
		m.runOtherCluster()
		w.start(1, 2, 3)
		var h history
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		for _, node := range w.founders {
			random := rand.New(rand.NewPCG(seed, uint64(node)))
			clients.Go(func() {
				for ctx.Err() == nil {
					h.call(ctx, t, w.groupAt(node), random)
					time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)
				}
			})
		}
		allMistakes := []func(){m.wipeDisk, m.runCopy, m.mixUpDisks, m.restoreOld, m.useWrongFounders, m.useWrongPeers, m.runSecondCluster}
		for range rounds {
			for _, i := range m.random.Perm(len(allMistakes)) {
				m.drawRoles()
				allMistakes[i]()
				m.restoreService()
			}
		}
		stop()
		clients.Wait()
		sum, err := add(w.timeout(4*callMax), w.groupAt(1), "k")
		w.must(err)
		w.must(h.check(sum - 1))
		for _, node := range w.founders {
			w.wantRead(node, sum)
		}
		if sum < 20*rounds {
			t.Errorf("the run had only %d additions, too few to prove anything", sum)
		}
	})
}

// mistakes makes an operator's mistakes in a world.
type mistakes struct {
	faults
	// victim is the node at which the mistake happens. witness is the node that stays reachable and can detect the
	// mistake. third is the remaining node, which is often down or isolated.
	victim, witness, third raft.NodeID
	// foreignDisks holds the disks of another cluster with the same IDs and addresses.
	foreignDisks map[raft.NodeID]*vfs.MemFS
}

// runOtherCluster runs a first cluster, keeps its disks in foreignDisks, and gives the nodes empty ones.
func (m *mistakes) runOtherCluster() {
	m.startAndMeet()
	m.foreignDisks = make(map[raft.NodeID]*vfs.MemFS)
	for _, node := range m.founders {
		m.kill(node)
		m.foreignDisks[node] = m.swapDisk(node, vfs.NewCrashableMem())
	}
}

func (m *mistakes) drawRoles() {
	order := m.random.Perm(3)
	m.victim, m.witness, m.third = m.founders[order[0]], m.founders[order[1]], m.founders[order[2]]
	m.pause()
}

// killVictim kills the victim after the witness has missed some commands. It often kills or isolates the third node too.
func (m *mistakes) killVictim() {
	m.isolate(m.witness)
	m.pause()
	m.kill(m.victim)
	m.net.HealAll()
	switch m.random.IntN(3) {
	case 0:
		m.kill(m.third)
	case 1:
		m.isolate(m.third)
	}
	if m.random.IntN(2) == 0 {
		m.kill(m.witness)
		m.start(m.witness)
	}
}

// restoreService heals the network, starts the nodes that were killed, and waits until all serve.
func (m *mistakes) restoreService() {
	m.net.HealAll()
	for _, node := range m.founders {
		// Only a killed host has exactly ErrClosed. A host that has failed has a different error.
		if m.node(node).Err() == ErrClosed {
			m.start(node)
		}
	}
	for _, node := range m.founders {
		_, err := read(m.timeout(4*callMax), m.groupAt(node), "k")
		m.must(err)
		wait.WithinPromise(m.t, callMax, func() error {
			if m.node(node).raft.Recorded()[0].Suspect {
				return errSuspect
			}
			return nil
		})
	}
}

func (m *mistakes) withDisk(node raft.NodeID, disk *vfs.MemFS) Options {
	o := m.options(node)
	o.fs = disk
	return o
}

func (m *mistakes) wipeDisk() {
	m.killVictim()
	m.wantStop(m.withDisk(m.victim, vfs.NewCrashableMem()), "another directory")
}

func (m *mistakes) runCopy() {
	if m.random.IntN(2) == 0 {
		m.kill(m.third)
	}
	m.wantStop(m.twinOf(m.victim), "is already running")
}

func (m *mistakes) mixUpDisks() {
	m.killVictim()
	m.wantStop(m.withDisk(m.victim, m.copyDisk(m.third)), "belongs to node")
	m.wantStop(m.withHalfOf(m.victim, "state", m.copyDisk(m.third)), "belong to different nodes")
	m.wantStop(m.withHalfOf(m.victim, "log", m.foreignDisks[m.victim]), "belong to different nodes")
}

// restoreOld starts the victim on an older copy. The operator then keeps that copy, or puts the right disk back.
func (m *mistakes) restoreOld() {
	oldDisk := m.copyDisk(m.victim)
	_, err := add(m.timeout(callMax), m.groupAt(m.victim), "other")
	m.must(err)
	time.Sleep(3 * stampEvery)
	m.killVictim()
	m.wantStop(m.withDisk(m.victim, oldDisk), "older copy")
	if m.random.IntN(2) == 0 {
		m.swapDisk(m.victim, oldDisk)
	}
	m.start(m.victim)
	m.pause()
}

func (m *mistakes) useWrongFounders() {
	m.killVictim()
	correctFounders := m.founders
	m.founders = [][]raft.NodeID{{m.victim}, {m.victim, m.witness}, {1, 2, 3, 4}}[m.random.IntN(3)]
	m.wantStop(m.options(m.victim), "founded by other nodes")
	m.founders = correctFounders
}

func (m *mistakes) useWrongPeers() {
	m.killVictim()
	m.tune = func(_ raft.NodeID, o *Options) {
		o.Peers[m.witness], o.Peers[m.third] = o.Peers[m.third], o.Peers[m.witness]
	}
	m.start(m.victim)
	m.tune = nil
	_, err := read(m.timeout(callMax), m.groupAt(m.victim), "k")
	wantError(m.t, err, "listens at this address")
	m.kill(m.victim)
}

// runSecondCluster runs a majority of the other cluster while the witness is still running.
func (m *mistakes) runSecondCluster() {
	m.kill(m.victim)
	m.kill(m.third)
	var g *Group
	for _, node := range []raft.NodeID{m.victim, m.third} {
		h, err := Open(m.withDisk(node, m.foreignDisks[node]))
		m.must(err)
		defer h.Close()
		g, err = h.Group(1, m.founders, counters)
		m.must(err)
	}
	if sum, err := read(m.timeout(callMax), g, "k"); sum != 1 || err != nil {
		m.t.Fatalf("the other cluster reads %d, %v, want 1", sum, err)
	}
	m.wantProblem(m.witness, callMax, "different clusters")
	m.pause()
}
