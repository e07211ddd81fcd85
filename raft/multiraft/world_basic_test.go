package multiraft

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestAGroupElectsProposesAndReads(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 2 /* preferred */, 1, 2, 3)
	if leader := w.leader(2); leader != 2 {
		t.Fatalf("node %d leads, want the preferred node 2", leader)
	}
	for i := 1; i <= 10; i++ {
		res := w.propose(2, 2, fmt.Sprintf("k=%d", i))
		if res.Err != nil || res.Value != uint64(i) {
			t.Fatalf("command %d returned %+v, want its number as the value", i, res)
		}
	}
	res := w.propose(1, 2, "no")
	var notLeader *NotLeaderError
	if !errors.As(res.Err, &notLeader) || notLeader.Leader.Node != 2 || !errors.Is(res.Err, ErrNotLeader) {
		t.Fatalf("a proposal at a follower returned %v, want a NotLeaderError that names node 2", res.Err)
	}
	for _, id := range w.nodeIDs {
		index, err := w.read(id, 2, ReadOptions{Follower: true})
		if err != nil || index < 11 {
			t.Fatalf("read at node %d: got index %d and error %v, want at least index 11", id, index, err)
		}
		if v, ok, _ := w.nodes[id].machines[2].state.Get([]byte("kk")); !ok || string(v) != "10" {
			t.Fatalf("node %d reads %q, want 10", id, v)
		}
	}
	if _, err := w.read(3, 2, ReadOptions{}); !errors.Is(err, ErrNotLeader) {
		t.Fatalf("a read at a follower without ReadOptions.Follower returned %v, want ErrNotLeader", err)
	}
	if res := w.propose(1, 9, "x"); !errors.Is(res.Err, ErrNoGroup) {
		t.Fatalf("a proposal for an unknown group returned %v, want ErrNoGroup", res.Err)
	}
	w.waitForAgreement(2, 10)
}

func TestProposalsOfATurnShareAnEntryAndKeepTheirOrder(t *testing.T) {
	w := newWorld(t, 3, func(o *Options) { o.Limits.EntryBytes = 1000 })
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.leader(2)
	before := w.nodes[1].host.Stats().EntriesProposed
	var got []Result
	command := make([]byte, 90)
	for range 100 {
		w.nodes[1].host.Propose(2, command, func(r Result) { got = append(got, r) })
	}
	w.until("all are answered", func() bool { return len(got) == 100 })
	for i, r := range got {
		if r.Err != nil || r.Value != uint64(i+1) {
			t.Fatalf("answer %d is %+v, want the results in the order of the proposals", i, r)
		}
		if i > 0 && r.Index < got[i-1].Index {
			t.Fatalf("answer %d belongs to entry %d, but the previous answer belongs to the later entry %d", i, r.Index, got[i-1].Index)
		}
	}
	if entries := w.nodes[1].host.Stats().EntriesProposed - before; entries != 10 {
		t.Errorf("100 commands of 90 bytes became %d entries of up to 1000 bytes, want 10", entries)
	}
}

func TestADeadLeaderIsReplacedAndComesBack(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.crash(1)
	start := w.now
	if leader := w.leader(2); leader == 1 {
		t.Fatal("the dead node is still the leader")
	}
	took := w.now.Sub(start)
	if took > 150*time.Millisecond {
		t.Errorf("the election took %v, although the leader was known to be dead", took)
	}
	if res := w.mustPropose(2, "b"); res.Value != uint64(2) {
		t.Fatalf("the second command returned %+v, want the value 2", res)
	}
	w.startNode(1)
	w.mustPropose(2, "c")
	w.waitForAgreement(2, 3)
}

func TestAllCrashAtOnce(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	for i := range 20 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	for _, id := range w.nodeIDs {
		w.crash(id)
	}
	for _, id := range w.nodeIDs {
		w.startNode(id)
	}
	if res := w.mustPropose(2, "after"); res.Value != uint64(21) {
		t.Fatalf("after the restart the next command is number %v, want 21", res.Value)
	}
	w.waitForAgreement(2, 21)
}

// After a crash, exactly the entries that were not flushed are applied again from the log. No entry may be applied
// twice or skipped, whichever commit of the state store was the last durable one.
func TestARestartAppliesEachEntryOnce(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	const rounds, commands = 8, 3
	for round := range rounds {
		for i := range commands {
			w.mustPropose(2, fmt.Sprintf("#%d.%d", round, i))
		}
		w.waitForAgreement(2, uint64((round+1)*commands))
		for _, id := range w.nodeIDs {
			w.nodes[id].states.FlushSome(round)
			w.crash(id)
		}
		for _, id := range w.nodeIDs {
			w.startNode(id)
		}
	}
	w.mustPropose(2, "after")
	w.waitForAgreement(2, rounds*commands+1)
	for _, id := range w.nodeIDs {
		for round := range rounds {
			for i := range commands {
				command := fmt.Sprintf("#%d.%d", round, i)
				v, _, err := w.nodes[id].machines[2].state.Get([]byte(command))
				if err != nil || string(v) != "x" {
					t.Errorf("node %d: command %s was applied %d times (%v)", id, command, len(v), err)
				}
			}
		}
	}
}

// If a leader is cut off with a pending proposal, the entry that is later committed at that index decides the outcome.
// If the leader never learns of one, the outcome stays unknown.
func TestReplacedProposalsHaveNoEffectAndUndecidedOnesAreUnknown(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	var replacedResult *Result
	w.nodes[1].host.Propose(2, []byte("lost"), func(r Result) { replacedResult = &r })
	w.until("the proposal is in the log", func() bool { s, _ := w.nodes[1].host.Status(2); return s.Last > s.Commit })
	w.isolate(1)
	w.run(100 * time.Millisecond)
	if replacedResult != nil {
		t.Fatalf("the proposal completed before its outcome was known: %+v", replacedResult)
	}
	w.until("another leads", func() bool { return w.leader(2) != 1 })
	w.mustPropose(2, "b")
	w.heal(1)
	w.until("the proposal is answered", func() bool { return replacedResult != nil })
	if !errors.Is(replacedResult.Err, ErrNotLeader) {
		t.Fatalf("a replaced proposal got %+v, want ErrNotLeader", replacedResult)
	}
	w.mustPropose(2, "c")
	w.waitForAgreement(2, 3)

	leader := w.leader(2)
	var undecidedResult *Result
	w.nodes[leader].host.Propose(2, []byte("open"), func(r Result) { undecidedResult = &r })
	w.until("the proposal is in the log", func() bool { s, _ := w.nodes[leader].host.Status(2); return s.Last > s.Commit })
	w.isolate(leader)
	start := w.now
	w.until("the proposal has timed out", func() bool { return undecidedResult != nil })
	if !errors.Is(undecidedResult.Err, ErrUnknown) || w.now.Sub(start) < 9*time.Second {
		t.Fatalf("after %v the isolated leader's proposal returned %+v, want ErrUnknown after about 10 s", w.now.Sub(start), undecidedResult)
	}
}

func TestAFollowerCatchesUpFromTheLog(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "first")
	w.crash(3)
	for i := range 50 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	for _, id := range []raft.NodeID{1, 2} {
		w.nodes[id].states.Flush()
	}
	w.run(3 * time.Second) // Let the trimmer run.
	w.startNode(3)
	w.waitForAgreement(2, 51)
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 0 {
		t.Errorf("node 3 installed %d snapshots, although the log was kept", n)
	}
}

// All replicas keep the log that an absent member needs. So the next leader has it,
// whether the leadership was transferred to it or the leader died.
func TestTheNextLeaderHasTheLogToo(t *testing.T) {
	for name, change := range map[string]func(w *world){
		"transfer": func(w *world) {
			if err := w.nodes[w.leader(2)].host.Transfer(2, 2); err != nil {
				t.Fatal(err)
			}
			w.until("2 leads", func() bool { return w.leader(2) == 2 })
		},
		"election": func(w *world) {
			w.crash(w.leader(2))
			w.leader(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 5, func(o *Options) { o.Limits.FollowerKeepBytes = 1 })
			w.group(2, 1 /* preferred */, 1, 2, 3, 4, 5)
			w.mustPropose(2, "first")
			w.crash(5)
			for i := range 50 {
				w.mustPropose(2, fmt.Sprintf("k%d=%d", i, i))
			}
			flushAndTrim := func() {
				for _, id := range w.nodeIDs {
					if n := w.nodes[id]; n.host != nil {
						n.states.Flush()
					}
				}
				w.run(3 * time.Second) // Let the trimmer run.
			}
			flushAndTrim()
			change(w)
			w.mustPropose(2, "by another leader")
			flushAndTrim()
			w.startNode(5)
			w.until("node 5 has caught up", func() bool {
				s, _ := w.nodes[5].host.Status(2)
				return s.Applied >= 52 && w.nodes[5].machines[2].count == 52
			})
			if n := w.nodes[5].host.Stats().SnapshotsInstalled; n != 0 {
				t.Errorf("node 5 installed %d snapshots, although the log was kept", n)
			}
			// When all members are back, no log is kept for them.
			for id := raft.NodeID(1); id <= 5; id++ {
				if w.nodes[id].host == nil {
					w.startNode(id)
				}
			}
			w.until("the logs are compacted", func() bool {
				w.mustPropose(2, "more")
				flushAndTrim()
				for id := raft.NodeID(1); id <= 5; id++ {
					if w.nodes[id].store.Reader(raft.ReplicaKey{Group: 2, Replica: raft.ReplicaID(id)}).FirstIndex() < 50 {
						return false
					}
				}
				return true
			})
		})
	}
}

func TestAFollowerCatchesUpBySnapshot(t *testing.T) {
	w := newWorld(t, 3, func(o *Options) { o.Limits.LogKeepBytes = 1 })
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "first")
	w.crash(3)
	for i := range 50 {
		w.mustPropose(2, fmt.Sprintf("k%d=%d", i, i))
	}
	// The log is over its budget, so the trimmer flushes and then compacts it.
	w.run(3 * time.Second)
	if n := w.nodes[1].host.Stats().LogCuts; n == 0 {
		t.Fatal("the log was not compacted")
	}
	w.startNode(3)
	w.waitForAgreement(2, 51)
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 1 {
		t.Errorf("node 3 installed %d snapshots, want 1", n)
	}
	for i := range 20 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	w.waitForAgreement(2, 71)
	// The installed snapshot is durable, and the log continues after it.
	w.crash(3)
	w.startNode(3)
	w.mustPropose(2, "last")
	w.waitForAgreement(2, 72)
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 0 {
		t.Errorf("node 3 installed %d snapshots after its restart, want none", n)
	}
}

func TestIdleGroupsSleepAndWake(t *testing.T) {
	w := newWorld(t, 3, nil)
	const groups = 30
	for g := raft.GroupID(2); g < 2+groups; g++ {
		w.group(g, raft.NodeID(g%3+1) /* preferred */, 1, 2, 3)
	}
	for g := raft.GroupID(2); g < 2+groups; g++ {
		if leader := w.leader(g); leader != raft.NodeID(g%3+1) {
			t.Errorf("group %d is led by node %d, want its preferred node", g, leader)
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
	w.run(10 * time.Second)
	if !allAsleep() {
		t.Error("a group woke without a reason")
	}
	if len(w.inFlight) != 0 {
		t.Error("messages are in flight although all groups sleep")
	}
	if res := w.mustPropose(5, "work"); res.Value != uint64(1) {
		t.Errorf("the first command of a sleeping group returned %+v, want the value 1", res)
	}
	w.until("all sleep again", allAsleep)
	w.crash(2)
	for g := raft.GroupID(2); g < 2+groups; g++ {
		if leader := w.leader(g); leader == 2 {
			t.Errorf("group %d is led by the dead node", g)
		}
	}
	w.until("all groups sleep although a node is dead", func() bool {
		return w.nodes[1].host.Stats().Awake+w.nodes[3].host.Stats().Awake == 0
	})
	w.startNode(2)
	w.until("all groups sleep after the node has returned", allAsleep)
	w.waitForAgreement(5, 1)
}

// If a node comes back while the leader is falling asleep, the leader must wake up and bring that node up to date.
func TestANodeIsBackWhileItsLeaderFallsAsleep(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.isolate(3)
	first := raft.Membership{Epoch: 1}
	for id := raft.NodeID(1); id <= 3; id++ {
		first.Voters = append(first.Voters, raft.Member{Replica: raft.ReplicaID(id), Node: id})
	}
	for id := raft.NodeID(1); id <= 2; id++ {
		w.startOn(id, ReplicaSpec{Group: 2, Replica: raft.ReplicaID(id), First: first, Preferred: 1})
	}
	w.mustPropose(2, "x")
	w.until("the leader is falling asleep", func() bool {
		return slices.ContainsFunc(w.inFlight, func(p packet) bool {
			return slices.ContainsFunc(p.ms, func(m raft.Message) bool {
				a, ok := m.Body.(*raft.AppendEntries)
				return ok && a.Sleep
			})
		})
	})
	w.heal(3)
	w.run(100 * time.Millisecond)
	w.startOn(3, ReplicaSpec{Group: 2, Replica: 3})
	w.until("the third replica has caught up", func() bool {
		m := w.nodes[3].machines[2]
		return m != nil && m.count == 1
	})
}

func TestLowerMedian(t *testing.T) {
	// The map's keys are the expected medians of its values.
	for want, clocks := range map[int64][]int64{5: {5}, 1: {9, 1}, 4: {9, 1, 4}, 3: {3, 9, 9, 1}} {
		if got := lowerMedian(clocks); got != want {
			t.Errorf("lower median of %v is %d, want %d", clocks, got, want)
		}
	}
}

// A single clock that is far ahead or behind does not affect the timestamps of entries. If most clocks go back, the
// stamps follow them.
func TestStampsFollowTheLowerMedian(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	stamp := func() int64 {
		w.mustPropose(2, "x")
		return w.nodes[w.leader(2)].machines[2].lastStamp
	}
	w.leader(2)
	for _, skew := range []time.Duration{time.Hour, -time.Hour} {
		w.nodes[2].skew = skew
		before := w.now.UnixMilli()
		if got := stamp(); got < before || got > w.now.UnixMilli() {
			t.Errorf("with one clock off by %v, the stamp is %d, but the other clocks show %d", skew, got, w.now.UnixMilli())
		}
	}
	w.nodes[3].skew = -time.Hour
	if got := stamp(); got > w.now.Add(-time.Hour).UnixMilli() {
		t.Errorf("when most clocks went back by an hour, the stamp is %d and the true time %d; want the stamp an hour behind", got, w.now.UnixMilli())
	}
}

func TestAPrefaceComesFirstAndKnowsTheStamp(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "x")
	leader, prefaceStamp := w.nodes[w.leader(2)], int64(0)
	leader.machines[2].preface = func(stamp int64) []byte {
		prefaceStamp = stamp
		return []byte("preface")
	}
	var results []any
	for range 2 {
		leader.host.Propose(2, []byte("y"), func(r Result) { results = append(results, r.Value) })
	}
	w.until("the commands are carried out", func() bool { return len(results) == 2 })
	if results[0] != uint64(3) || results[1] != uint64(4) {
		t.Errorf("the commands have the numbers %v, want 3 and 4 after one preface", results)
	}
	if stamp := leader.machines[2].lastStamp; stamp != prefaceStamp {
		t.Errorf("the entry has the stamp %d, but its preface was made for %d", stamp, prefaceStamp)
	}
}

// A leader that knows too few clocks, for example just after a start or a partition, proposes nothing until it knows
// enough of them.
func TestNothingIsStampedByTooFewClocks(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "x")
	leader := w.nodes[w.leader(2)]
	w.isolate(leader.id)
	leader.skew = time.Hour
	if got := leader.host.GroupClock(2); got != 0 {
		t.Errorf("with only its own clock, the leader's GroupClock is %d, want 0", got)
	}
	var result *Result
	leader.host.Propose(2, []byte("y"), func(r Result) { result = &r })
	w.run(10 * time.Millisecond)
	if s, _ := leader.host.Status(2); result != nil || s.Role != raft.Leader || s.Last != s.Commit {
		t.Fatalf("without the other clocks, the proposal has the result %+v and the leader the status %+v; want no result and no new entry", result, s)
	}
	w.heal(leader.id)
	w.until("the command is carried out", func() bool { return result != nil })
	if last := leader.machines[2].lastStamp; result.Err != nil || last > w.now.UnixMilli() {
		t.Errorf("the proposal returned %v and was stamped %d at time %d; want success and no stamp from the future", result.Err, last, w.now.UnixMilli())
	}
}

// TestADeadLeadersLateMessagePutsNoFollowerToSleep checks that a late message from a dead leader does not put followers
// to sleep, because nothing would wake them.
func TestADeadLeadersLateMessagePutsNoFollowerToSleep(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "x")
	var delayed []packet
	w.until("the leader is falling asleep", func() bool {
		delayed = slices.DeleteFunc(slices.Clone(w.inFlight), func(p packet) bool {
			return p.from != 1 || !slices.ContainsFunc(p.ms, func(m raft.Message) bool {
				a, ok := m.Body.(*raft.AppendEntries)
				return ok && a.Sleep
			})
		})
		return len(delayed) == 2
	})
	w.crash(1)
	w.step()
	for _, p := range delayed {
		w.nodes[p.to].host.HandleMessages(1, p.ms)
	}
	w.until("another leads", func() bool {
		leader, _, known := w.nodes[2].host.Leader(2)
		return known && leader.Node > 1
	})
}

// Another voter catches up while the first successor still stores its vote.
func TestADrainMakesOnlyOneCandidate(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1, 1, 2, 3)
	w.mustPropose(2, "a")
	w.nodes[2].noSync = true
	w.mustPropose(2, "b")
	w.nodes[3].noSync = true
	for range 2 {
		if _, err := w.nodes[1].host.DrainOnce(); err != nil {
			t.Fatal(err)
		}
		w.nodes[2].noSync = false
		w.run(drainRetry)
	}
	w.nodes[3].noSync = false
	w.run(drainRetry)
	if leader := w.leader(2); leader != 3 {
		t.Errorf("node %d leads, want the first successor, node 3", leader)
	}
}
