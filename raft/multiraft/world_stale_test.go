package multiraft

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// cutBetween cuts all links between two sets of nodes, or restores them if block is false.
func (w *world) cutBetween(a, b []raft.NodeID, block bool) {
	for _, x := range a {
		for _, y := range b {
			hostX, hostY := w.nodes[x].host, w.nodes[y].host
			if wasBlocked := w.blocked[[2]raft.NodeID{x, y}]; wasBlocked == block {
				continue
			}
			w.blocked[[2]raft.NodeID{x, y}], w.blocked[[2]raft.NodeID{y, x}] = block, block
			switch {
			case hostX == nil || hostY == nil:
			case block:
				hostX.PeerDown(y)
				hostY.PeerDown(x)
			default:
				hostX.PeerUp(y, w.nodes[y].boot)
				hostY.PeerUp(x, w.nodes[x].boot)
			}
		}
	}
}

// staleRead starts a stale read and returns without waiting for it. The results point to variables that are set when
// the read ends.
func (w *world) staleRead(id raft.NodeID, g raft.GroupID, bound time.Duration) (answered *bool, err *error) {
	answered, err = new(bool), new(error)
	w.nodes[id].host.ReadIndex(g, ReadOptions{Follower: true, Stale: bound}, func(_ raft.Index, e error) { *answered, *err = true, e })
	return answered, err
}

func (w *world) appliedIndex(id raft.NodeID, g raft.GroupID) raft.Index {
	r, ok := w.nodes[id].host.find(g)
	if !ok {
		return 0
	}
	return r.apply.appliedIndex()
}

func TestAStaleReadAsksOncePerBoundAndLetsAQuietGroupSleep(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.leader(2)
	for _, id := range w.nodeIDs {
		if _, err := w.read(id, 2, ReadOptions{Follower: true, Stale: 10 * time.Second}); err != nil {
			t.Fatal(err)
		}
	}
	allAsleep := func() bool {
		for _, id := range w.nodeIDs {
			if w.nodes[id].host.Stats().Awake > 0 {
				return false
			}
		}
		return true
	}
	w.until("all sleep", allAsleep)
	for _, id := range w.nodeIDs {
		if answered, err := w.staleRead(id, 2, 10*time.Second); !*answered || *err != nil {
			t.Errorf("node %d: a read within the bound has answered=%v and error %v, want an immediate success", id, *answered, *err)
		}
	}
	w.step()
	if !allAsleep() || len(w.inFlight) > 0 {
		t.Error("reads within the bound woke the group")
	}
	w.run(10 * time.Second)
	if answered, _ := w.staleRead(3, 2, 10*time.Second); *answered {
		t.Error("a read was served at once although the last read index was older than the bound")
	}
	w.until("it is answered", func() bool { answered, _ := w.staleRead(3, 2, time.Second); return *answered })
}

// Either clock can understate the age. The monotonic clock stops while the machine is suspended, and the wall clock can
// be set back.
func TestTheAgeOfAReadIndexIsTheGreaterOfTwoClocks(t *testing.T) {
	r := &replica{}
	r.apply.init(7)
	start := time.Now()
	for _, test := range []struct {
		elapsed time.Duration
		// wallJump is how far the wall clock has jumped, in addition to the elapsed time.
		wallJump time.Duration
		// want is true if the read index is still within the bound of two seconds.
		want bool
	}{
		{time.Second, 0, true},
		{3 * time.Second, 0, false},
		{time.Second, time.Hour, false},
		{3 * time.Second, -time.Hour, false},
	} {
		r.confirmedIndex.Store(&confirmedIndex{index: 7, requestedAt: start, wallMs: start.Add(-test.wallJump).UnixMilli()})
		if _, ok := r.recentIndex(start.Add(test.elapsed), 2*time.Second); ok != test.want {
			t.Errorf("in the case %+v, recentIndex returned %v", test, ok)
		}
	}
}

// A leader and one follower fall asleep, and are cut off from the majority, which elects a new leader and continues.
// Neither notices, but the follower must not serve a read that is staler than its bound.
func TestStaleReadsBesideASleepingLeaderThatWasReplaced(t *testing.T) {
	w := newWorld(t, 5, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3, 4, 5)
	w.mustPropose(2, "a")
	w.until("2 sleeps", func() bool { s, _ := w.nodes[2].host.Status(2); return s.Asleep })
	if _, err := w.read(2, 2, ReadOptions{Follower: true, Stale: time.Second}); err != nil {
		t.Fatal(err)
	}
	w.until("2 sleeps again", func() bool { s, _ := w.nodes[2].host.Status(2); return s.Asleep })
	w.cutBetween([]raft.NodeID{1, 2}, []raft.NodeID{3, 4, 5}, true /* block */)
	var res Result
	w.until("the majority goes on", func() bool {
		leader, _, ok := w.nodes[3].host.Leader(2)
		if !ok || leader.Node < 3 {
			return false
		}
		res = w.propose(leader.Node, 2, "b")
		return res.Err == nil
	})
	w.run(2 * time.Second)
	if s, _ := w.nodes[2].host.Status(2); !s.Asleep || s.Leader.Node != 1 {
		t.Fatalf("node 2 should be asleep with node 1 as its leader: %+v", s)
	}
	answered, err := w.staleRead(2, 2, time.Second)
	w.until("the read ends", func() bool { return *answered })
	if *err == nil {
		t.Fatalf("the read was served at index %d, but index %d was committed over two seconds ago", w.appliedIndex(2, 2), res.Index)
	}
}

// TestStaleReadsStayWithinTheirBound combines random crashes, partitions, message delays and sleeping groups. A stale
// read must see every write that was acknowledged at least its bound before the read began.
func TestStaleReadsStayWithinTheirBound(t *testing.T) {
	seeds := size.Choose(t, 8, 60)
	var sum staleTally
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { sum.add(runStaleSeed(t, uint64(seed))) })
	}
	t.Logf("%+v", sum)
	if sum.immediate < 100*seeds || sum.viaLeader < 50*seeds || sum.outdated < seeds {
		t.Errorf("%+v in %d seeds: too few reads of one kind to prove anything", sum, seeds)
	}
}

// staleTally counts the reads that were served. The immediate ones were answered at once, and those counted in
// viaLeader had to ask the leader for a read index. The outdated ones are immediate reads that missed an acknowledged
// write, as their bound allows.
type staleTally struct{ immediate, viaLeader, outdated int }

func (a *staleTally) add(b staleTally) {
	a.immediate += b.immediate
	a.viaLeader += b.viaLeader
	a.outdated += b.outdated
}

// staleWorld is a world that checks random stale reads against the writes that were acknowledged.
type staleWorld struct {
	*world
	rng *rand.Rand
	// acked holds the acknowledged writes, oldest first.
	acked []ackedWrite
	sum   staleTally
}

type ackedWrite struct {
	ackedAt time.Time
	index   raft.Index
}

// ackedBy returns the highest index that was acknowledged by the given time.
func (s *staleWorld) ackedBy(deadline time.Time) (highest raft.Index) {
	for _, a := range s.acked {
		if !a.ackedAt.After(deadline) {
			highest = max(highest, a.index)
		}
	}
	return highest
}

func runStaleSeed(t *testing.T, seed uint64) staleTally {
	s := &staleWorld{world: newWorld(t, 5, nil), rng: rand.New(rand.NewPCG(seed, 123))}
	s.world.rand = rand.New(rand.NewPCG(seed, 8))
	s.delayMax = time.Duration(1+s.rng.IntN(300)) * time.Millisecond
	s.group(2, 1 /* preferred */, 1, 2, 3, 4, 5)
	// isolated holds the nodes that are cut off from the others.
	var isolated []raft.NodeID
	downNode := raft.NodeID(0)
	isWriting := true
	for range 8000 {
		s.step()
		if isWriting && s.rng.IntN(20) == 0 {
			s.write()
		}
		if s.rng.IntN(10) == 0 {
			s.checkStaleRead()
		}
		switch s.rng.IntN(1000) {
		case 0, 1:
			s.cutBetween(isolated, s.nodesExcept(isolated), false /* block */)
			isolated = s.randomNodes()
			s.cutBetween(isolated, s.nodesExcept(isolated), true /* block */)
		case 2:
			s.cutBetween(isolated, s.nodesExcept(isolated), false /* block */)
			isolated = nil
		case 3:
			if downNode == 0 {
				downNode = s.anyNode()
				s.crash(downNode)
			} else {
				s.startNode(downNode)
				downNode = 0
			}
		case 4, 5:
			isWriting = !isWriting
		}
	}
	if t.Failed() {
		s.dump()
	}
	return s.sum
}

func (s *staleWorld) anyNode() raft.NodeID { return s.nodeIDs[s.rng.IntN(len(s.nodeIDs))] }

// randomNodes returns one random node, or two with consecutive IDs.
func (s *staleWorld) randomNodes() []raft.NodeID {
	i := s.rng.IntN(len(s.nodeIDs) - 1)
	return s.nodeIDs[i : i+1+s.rng.IntN(2)]
}

// nodesExcept returns the nodes that are not isolated. The isolated ones must have consecutive, ascending IDs.
func (s *staleWorld) nodesExcept(isolated []raft.NodeID) (rest []raft.NodeID) {
	for _, id := range s.nodeIDs {
		if len(isolated) == 0 || id < isolated[0] || id > isolated[len(isolated)-1] {
			rest = append(rest, id)
		}
	}
	return rest
}

func (s *staleWorld) write() {
	h := s.nodes[s.anyNode()].host
	if h == nil {
		return
	}
	h.Propose(2, []byte("w"), func(r Result) {
		if r.Err == nil {
			s.acked = append(s.acked, ackedWrite{s.now, r.Index})
		}
	})
}

func (s *staleWorld) checkStaleRead() {
	id := s.anyNode()
	h := s.nodes[id].host
	if h == nil {
		return
	}
	start := s.now
	bound := []time.Duration{50, 300, 1000, 3000}[s.rng.IntN(4)] * time.Millisecond
	callHasReturned := false
	h.ReadIndex(2, ReadOptions{Follower: true, Stale: bound}, func(_ raft.Index, err error) {
		if err != nil {
			return
		}
		applied := s.appliedIndex(id, 2)
		if required := s.ackedBy(start.Add(-bound)); applied < required {
			s.t.Errorf("node %d, bound %v: the read took %v and saw index %d, but %v before it began, index %d was acknowledged", id, bound, s.now.Sub(start), applied, bound, required)
		}
		if callHasReturned {
			s.sum.viaLeader++
			return
		}
		s.sum.immediate++
		if applied < s.ackedBy(s.now) {
			s.sum.outdated++
		}
	})
	callHasReturned = true
}
