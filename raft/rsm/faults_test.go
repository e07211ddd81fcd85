package rsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestFaults(t *testing.T) { runFaults(t, 1 /* seed */, 2 /* rounds */) }

// runFaults has five nodes increment and read a counter in each group, while each fault is injected the given number of
// times. The seed determines the faults, but not the order of goroutines.
func runFaults(t *testing.T, seed uint64, rounds int) {
	inWorld(t, 2 /* groups */, func(t *testing.T, w *world) {
		w.tune = trimEarly
		w.start(1, 2, 3, 4, 5)
		histories := []*history{new(history), new(history)}
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		for i := range uint64(10) {
			node, id, random := raft.NodeID(i%5+1), raft.GroupID(i%2+1), rand.New(rand.NewPCG(seed, i+1))
			clients.Go(func() {
				for ctx.Err() == nil {
					histories[id-1].call(ctx, t, w.node(node).groups[id], random)
					time.Sleep(time.Duration(random.IntN(100)) * time.Millisecond)
				}
			})
		}
		f := faults{world: w, random: rand.New(rand.NewPCG(seed, 0))}
		for range rounds {
			for _, fault := range []func(){f.killLeader, f.loseAnswers, f.isolateLeader, f.replaceMember} {
				f.pause()
				fault()
			}
		}
		stop()
		clients.Wait()
		for i, h := range histories {
			sum, err := add(w.timeout(4*callMax), w.node(1).groups[raft.GroupID(i+1)], "k")
			w.must(err)
			w.must(h.check(sum - 1))
		}
		for _, p := range w.nodes {
			w.must(p.Err())
			f.snapshots += p.raft.Stats().SnapshotsInstalled
		}
		if calls := len(histories[0].calls); f.snapshots == 0 || calls < 50*rounds {
			t.Errorf("the run had %d snapshots and %d calls, too few to prove anything", f.snapshots, calls)
		}
	})
}

// faults injects faults into a world.
type faults struct {
	*world
	random *rand.Rand
	// snapshots counts the snapshots that were installed. The count of a node is added when it is killed, and at the
	// end.
	snapshots uint64
}

func (f *faults) pause() { time.Sleep(time.Duration(300+f.random.IntN(1500)) * time.Millisecond) }

func (f *faults) anyNode() raft.NodeID { return raft.NodeID(1 + f.random.IntN(5)) }

// randomGroupStatus picks a random group, and returns its status at the leader.
func (f *faults) randomGroupStatus() (raft.GroupID, Status) {
	id := raft.GroupID(1 + f.random.IntN(f.groups))
	for range 100 {
		for node := raft.NodeID(1); node <= 5; node++ {
			if s := f.node(node).groups[id].Status(); s.Leader == node {
				return id, s
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	f.t.Fatalf("group %d has no leader", id)
	return 0, Status{}
}

func (f *faults) restart(node raft.NodeID) {
	f.snapshots += f.node(node).raft.Stats().SnapshotsInstalled
	f.kill(node)
	f.pause()
	f.start(node)
}

func (f *faults) killLeader() {
	_, s := f.randomGroupStatus()
	f.restart(s.Leader)
}

// loseAnswers lets requests reach a leader, but drops its responses. The leader may then be killed before it can
// deliver them.
func (f *faults) loseAnswers() {
	_, s := f.randomGroupStatus()
	for range 2 {
		if node := f.anyNode(); node != s.Leader {
			f.net.Cut(ipOf(s.Leader), ipOf(node))
		}
	}
	f.pause()
	if f.random.IntN(2) == 0 {
		f.restart(s.Leader)
	}
	f.net.HealAll()
}

func (f *faults) isolateLeader() {
	_, s := f.randomGroupStatus()
	f.isolate(s.Leader)
	f.pause()
	f.net.HealAll() // The abandoned requests arrive now.
}

// replaceMember adds one node and removes another, while a random node restarts.
func (f *faults) replaceMember() {
	id, s := f.randomGroupStatus()
	newMember, caller, victim := f.anyNode(), f.anyNode(), f.anyNode()
	for slices.Contains(s.Members, newMember) {
		newMember = f.anyNode()
	}
	oldMember := s.Members[f.random.IntN(len(s.Members))]
	g, ctx := f.node(caller).groups[id], f.timeout(30*time.Second)
	done := make(chan error, 1)
	go func() { done <- errors.Join(g.AddMember(ctx, newMember), g.RemoveMember(ctx, oldMember)) }()
	time.Sleep(time.Duration(f.random.IntN(10_000)) * time.Microsecond)
	if victim != caller {
		f.restart(victim)
	}
	f.must(<-done)
}

// history records the calls on one counter.
type history struct {
	// mu guards the fields below.
	mu sync.Mutex
	// clock is a logical clock that ticks when a call begins or ends.
	clock int
	calls []call
}

type call struct {
	// begin and end are times of history.clock. end is math.MaxInt if the outcome is unknown.
	begin, end int
	isAdd      bool
	// sum is the value that the call returned.
	sum int
}

func (h *history) tick() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	return h.clock
}

// call makes one random add or read. Some calls time out early, so that their slots are reused.
func (h *history) call(ctx context.Context, t *testing.T, g *Group, random *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, []time.Duration{100 * time.Millisecond, time.Minute}[random.IntN(2)])
	defer cancel()
	c, operation := call{begin: h.tick()}, read
	if random.IntN(3) > 0 {
		c.isAdd = true
		operation = add
	}
	var err error
	c.sum, err = operation(ctx, g, "k")
	c.end = h.tick()
	switch {
	case err != nil && ctx.Err() == nil && !errors.Is(err, ErrClosed) && !errors.Is(err, ErrNotMember):
		t.Errorf("a call has failed: %v", err)
	case errors.Is(err, ErrUnknownOutcome):
		c.end = math.MaxInt
	case err != nil:
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.calls = append(h.calls, c)
}

// check returns an error unless the history is linearizable and counts each addition at most once. The sums determine
// the order, so no search is needed. A sum that no addition returned must come from an addition with an unknown
// outcome. The check assigns it to the earliest such addition that is not yet assigned, which is the best candidate.
func (h *history) check(finalSum int) error {
	adds, reads := make(map[int]call), make(map[int][]call)
	var unknownCalls []call
	slices.SortFunc(h.calls, func(a, b call) int { return a.begin - b.begin })
	for _, c := range h.calls {
		_, duplicate := adds[c.sum]
		switch {
		case c.end == math.MaxInt:
			unknownCalls = append(unknownCalls, c)
		case c.sum > finalSum:
			return fmt.Errorf("%+v is lost: the final sum is %d", c, finalSum)
		case !c.isAdd:
			reads[c.sum] = append(reads[c.sum], c)
		case duplicate:
			return fmt.Errorf("%+v and %+v have the same sum", c, adds[c.sum])
		default:
			adds[c.sum] = c
		}
	}
	// latest is the call that began last among the calls that have been put in order so far.
	var latest call
	for sum := range finalSum + 1 {
		ordered := reads[sum]
		if c, known := adds[sum]; known {
			ordered = slices.Insert(ordered, 0, c)
		} else if sum > 0 {
			if len(unknownCalls) == 0 {
				return fmt.Errorf("no call is left for the sum %d: a command has counted twice", sum)
			}
			ordered = slices.Insert(ordered, 0, unknownCalls[0])
			unknownCalls = unknownCalls[1:]
		}
		for _, c := range ordered {
			if c.end < latest.begin {
				return fmt.Errorf("at the sum %d, %+v has ended before %+v began", sum, c, latest)
			}
			if c.begin > latest.begin {
				latest = c
			}
		}
	}
	return nil
}
