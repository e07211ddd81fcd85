package multiraft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// With ticks of more than a second, a group works, and a proposal without a quorum still times out.
func TestTicksLongerThanASecond(t *testing.T) {
	w := newWorld(t, 3, func(o *Options) {
		o.Timing = Timing{Tick: 2 * time.Second, Heartbeat: 2 * time.Second, Election: 20 * time.Second, ProposalTimeout: 4 * time.Second}
	})
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	leader := w.leader(2)
	for _, id := range w.nodeIDs {
		w.nodes[id].noSync = id != leader
	}
	start := w.now
	if r := w.propose(leader, 2, "b"); !errors.Is(r.Err, ErrUnknown) || w.now.Sub(start) > 8*time.Second {
		t.Errorf("a proposal without a quorum got %v after %v, want ErrUnknown soon after its timeout", r.Err, w.now.Sub(start))
	}
}

func TestAMemberIsReplaced(t *testing.T) {
	w := newWorld(t, 4, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	leader := w.leader(2)
	voters := []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}}
	newcomer := raft.Member{Replica: 14, Node: 4}

	// change asks the leader for a membership change that was planned for the given epoch, and waits for the answer.
	change := func(epoch uint64, voters, learners []raft.Member) (err error) {
		done := false
		w.nodes[w.leader(2)].host.ChangeMembership(2, epoch, voters, learners, func(e error) { err, done = e, true })
		w.until("the change is answered", func() bool { return done })
		return err
	}
	w.startOn(4, ReplicaSpec{Group: 2, Replica: 14})
	var epochErr *EpochError
	if err := change(7, voters, []raft.Member{newcomer}); !errors.As(err, &epochErr) || epochErr.Have != 1 {
		t.Fatalf("a change for the wrong epoch returned %v, want an EpochError with epoch 1", err)
	}
	if err := change(1, voters, []raft.Member{newcomer}); err != nil {
		t.Fatal(err)
	}
	w.waitForAgreement(2, 1)
	w.until("the learner has caught up", func() bool {
		err := change(2, []raft.Member{voters[0], voters[1], newcomer}, nil)
		if err != nil && !errors.Is(err, raft.ErrNotCaughtUp) {
			t.Fatal(err)
		}
		return err == nil
	})
	s, _ := w.nodes[leader].host.Status(2)
	if s.Membership.Joint() || s.Membership.Epoch != 4 || s.Membership.IsVoter(3) || !s.Membership.IsVoter(14) {
		t.Fatalf("the membership is %+v, want epoch 4 with replica 14 instead of replica 3", s.Membership)
	}
	w.until("the removed replica has applied its own removal", func() bool { return len(w.nodes[3].removed) == 1 })
	key := raft.ReplicaKey{Group: 2, Replica: 3}
	if err := w.nodes[3].host.Remove(key); err != nil {
		t.Fatal(err)
	}
	delete(w.nodes[3].machines, 2)
	if err := w.nodes[3].host.Start(ReplicaSpec{Group: 2, Replica: 3}); !errors.Is(err, logstore.ErrOldReplica) {
		t.Fatalf("starting a removed replica returned %v, want ErrOldReplica", err)
	}
	if applied, _, _, _ := w.nodes[3].host.opts.States.Replica(key).Applied(); applied != 0 {
		t.Errorf("the removed replica left state with applied index %d", applied)
	}
	w.mustPropose(2, "b")
	w.waitForAgreement(2, 2)
	w.crash(1) // Replicas 2 and 14 are still a majority.
	w.mustPropose(2, "c")
	w.waitForAgreement(2, 3)
}

func TestLeadershipIsHandedOver(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.leader(2)
	if err := w.nodes[2].host.Transfer(2, 3); !errors.Is(err, ErrNotLeader) {
		t.Fatalf("Transfer at a follower returned %v, want ErrNotLeader", err)
	}
	// A proposal during the transfer waits until the new leader is known. It is either committed, or refused with an
	// error that names the new leader. Its outcome is never unknown.
	if err := w.nodes[1].host.Transfer(2, 3); err != nil {
		t.Fatal(err)
	}
	for range 50 {
		res := w.propose(1, 2, "x")
		var notLeader *NotLeaderError
		if res.Err != nil && (!errors.As(res.Err, &notLeader) || notLeader.Leader.Node != 3) {
			t.Fatalf("a proposal during the transfer returned %+v, want success or a NotLeaderError that names node 3", res)
		}
	}
	w.until("3 leads", func() bool { return w.leader(2) == 3 })
	if err := w.nodes[3].host.Transfer(2, 0 /* any voter */); err != nil {
		t.Fatal(err)
	}
	w.until("another leads", func() bool { return w.leader(2) != 3 })
}

// An operator or the controller may ask for a transfer to a node that they can reach, but the leader cannot.
func TestLeadershipIsNotHandedToAnUnreachableNode(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.leader(2)
	w.isolate(3)
	w.until("1 notices that 3 is out of reach", func() bool { return !w.nodes[1].host.opts.Transport.Alive(3) })
	if err := w.nodes[1].host.Transfer(2, 3); !errors.Is(err, ErrNoTarget) {
		t.Errorf("Transfer to an unreachable node returned %v, want ErrNoTarget", err)
	}
	w.mustPropose(2, "goes on")
}

// A stopping node must not transfer its leadership to another stopping node, which would only transfer it back.
func TestLeadershipIsNotHandedToALeavingNode(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.leader(2)
	w.nodes[1].leaving, w.nodes[2].leaving = true, true
	if err := w.nodes[1].host.Transfer(2, 0 /* any voter */); err != nil {
		t.Fatal(err)
	}
	w.until("the remaining node leads", func() bool { return w.leader(2) == 3 })
	w.nodes[3].leaving = true
	if err := w.nodes[3].host.Transfer(2, 0 /* any voter */); !errors.Is(err, ErrNoTarget) {
		t.Errorf("while all nodes are leaving, Transfer returned %v, want ErrNoTarget", err)
	}
}

// While the disks are stalled, the leader keeps leading, accepts proposals up to its limits, and refuses the rest at
// once. Afterwards all accepted proposals succeed.
func TestADiskThatStandsStill(t *testing.T) {
	w := newWorld(t, 3, func(o *Options) {
		o.Limits.GroupBytes = 100_000
		o.Limits.LogQueueBytes = 20_000
	})
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	for _, id := range w.nodeIDs {
		w.nodes[id].noSync = true
	}
	command := make([]byte, 1000)
	successCount, busyCount := 0, 0
	propose := func() {
		w.nodes[1].host.Propose(2, command, func(r Result) {
			switch {
			case r.Err == nil:
				successCount++
			case errors.Is(r.Err, ErrBusy):
				busyCount++
			default:
				t.Fatalf("a proposal returned %+v, want success or ErrBusy", r)
			}
		})
	}
	admitted := 0
	for busyCount == 0 {
		propose()
		admitted++
		w.step()
	}
	admitted -= busyCount
	if admitted > 100 {
		t.Errorf("%d commands of 1000 bytes were admitted with a limit of 100,000 bytes", admitted)
	}
	w.run(4 * time.Second)
	if w.leader(2) != 1 || successCount != 0 {
		t.Errorf("with stalled disks, node %d leads and %d proposals succeeded; want node 1 and none", w.leader(2), successCount)
	}
	if queued := w.nodes[1].log.Queued(); queued > 50 {
		t.Errorf("%d writes are queued at the log, want at most 50", queued)
	}
	urgentDone := false
	w.nodes[1].host.ProposeUrgent(2, command, func(r Result) { urgentDone = r.Err == nil })
	for _, id := range w.nodeIDs {
		w.nodes[id].noSync = false
	}
	w.until("all are answered", func() bool { return successCount == admitted && urgentDone })
	if inFlight := w.nodes[1].host.Stats().InFlightBytes; inFlight != 0 {
		t.Errorf("%d bytes are still counted as in flight", inFlight)
	}
	if r, _ := w.nodes[1].host.find(2); r.inFlight.Load() != 0 {
		t.Errorf("%d bytes of the group are still counted as in flight", r.inFlight.Load())
	}
}

// A replica is suspect if its log has lost durable entries. It stays suspect until a leader that a majority of the
// other replicas supports has caught it up.
func TestACutLogMakesSuspect(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	for i := range 10 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	w.waitForAgreement(2, 10)
	n := w.nodes[3]
	n.log.CrashCut(raft.ReplicaKey{Group: 2, Replica: 3}, 4 /* entries */)
	n.states.Crash()
	n.host.Close()
	n.host = nil
	w.crash(2) // Now a majority would need replica 3.
	w.startNode(3)
	if s, _ := n.host.Status(2); !s.Suspect {
		t.Fatal("the replica is not suspect although its log was cut")
	}
	start := w.now
	w.run(5 * time.Second)
	if s, _ := n.host.Status(2); !s.Suspect {
		t.Fatalf("after %v the replica is no longer suspect, although no majority of other replicas has confirmed its leader", w.now.Sub(start))
	}
	w.startNode(2)
	w.until("replica 3 is no longer suspect", func() bool { s, _ := n.host.Status(2); return !s.Suspect })
	w.until("the log store has cleared the suspect mark", func() bool { return !n.store.Replicas()[0].Suspect })
	w.mustPropose(2, "after")
	w.waitForAgreement(2, 11)
}

// The log store cannot always detect that a log has lost its most recently synced entries. A state that is ahead of the
// log still reveals the loss, and the replica becomes suspect.
func TestAStateAheadOfItsLogMakesSuspect(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	for i := range 10 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	w.waitForAgreement(2, 10)
	n := w.nodes[3]
	id := raft.ReplicaKey{Group: 2, Replica: 3}
	n.states.Flush()
	w.crash(3)
	n.log.CrashCut(id, 4 /* entries */)
	store, err := n.log.Open()
	if err != nil {
		t.Fatal(err)
	}
	// Pretend that the log store noticed nothing.
	if err := store.ClearSuspect(id); err != nil {
		t.Fatal(err)
	}
	store.Close()
	w.startNode(3)
	if s, _ := n.host.Status(2); !s.Suspect {
		t.Error("the replica is not suspect although its state is ahead of its log")
	}
	w.until("the replica is no longer suspect", func() bool { s, _ := n.host.Status(2); return !s.Suspect })
	w.mustPropose(2, "after")
	w.waitForAgreement(2, 11)
}

// A replica whose votes are lost does not start again and does not vote. The others
// continue as if it were down.
func TestLostVotesKeepAReplicaDown(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	for i := range 10 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	w.waitForAgreement(2, 10)
	n := w.nodes[3]
	n.log.CrashLost()
	n.states.Crash()
	n.host.Close()
	n.host = nil
	w.startNode(3)
	if _, isRunning := n.host.Status(2); isRunning {
		t.Fatal("the replica runs although its votes are lost")
	}
	if err := n.host.Start(ReplicaSpec{Group: 2, Replica: 3}); !errors.Is(err, logstore.ErrVotesLost) {
		t.Fatalf("Start returned %v, want ErrVotesLost", err)
	}
	w.mustPropose(2, "two of three")
	w.crash(2)
	var res Result
	w.nodes[1].host.Propose(2, []byte("one of three"), func(r Result) { res = r })
	w.run(5 * time.Second)
	if res.Value != nil {
		t.Fatalf("committed without a majority: %+v", res)
	}
	w.startNode(2)
	w.mustPropose(2, "two again")
	key := raft.ReplicaKey{Group: 2, Replica: 3}
	if err := n.host.Remove(key); err != nil || len(n.host.Recorded()) != 0 {
		t.Errorf("removing the lost replica returned %v and left %+v", err, n.host.Recorded())
	}
}

// worldAwaitingSnapshot returns a world in which group 2 has 31 entries. Node 3 has just started, and has missed 30 of
// them, which the logs no longer hold.
func worldAwaitingSnapshot(t *testing.T) *world {
	w := newWorld(t, 3, func(o *Options) { o.Limits.LogKeepBytes = 1 })
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "first")
	w.crash(3)
	for i := range 30 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	w.run(3 * time.Second)
	w.startNode(3)
	return w
}

// A node crashes after it has installed a snapshot, but before the log's new start is durable. The replica must lose
// nothing, and must not become suspect.
func TestACrashBetweenInstallAndReset(t *testing.T) {
	w := worldAwaitingSnapshot(t)
	n := w.nodes[3]
	w.until("it knows its leader", func() bool { _, _, ok := n.host.Leader(2); return ok })
	n.noSync = true
	w.until("the snapshot is in place", func() bool { return n.host.Stats().SnapshotsInstalled == 1 })
	w.run(50 * time.Millisecond)
	w.crash(3)
	n.noSync = false
	w.startNode(3)
	if s, _ := n.host.Status(2); s.Suspect || s.Applied < 31 {
		t.Fatalf("after the crash the status is %+v, want a replica that is not suspect and has applied the snapshot", s)
	}
	w.mustPropose(2, "last")
	w.waitForAgreement(2, 32)
}

// The log is reset only after the snapshot's state is durable. Otherwise a crash in between would leave neither the
// state nor the entries that lead to it.
func TestTheLogIsResetBehindTheInstall(t *testing.T) {
	w := worldAwaitingSnapshot(t)
	n := w.nodes[3]
	log := n.store.Reader(raft.ReplicaKey{Group: 2, Replica: 3})
	var first, unflushed raft.Index
	n.machines[2].onRestored = func() {
		first = log.FirstIndex()
		unflushed = raft.Index(n.states.Unflushed())
	}
	w.until("the snapshot is in place", func() bool { return n.host.Stats().SnapshotsInstalled == 1 })
	if first != 1 || unflushed != 0 {
		t.Errorf("when the state was in place the log began at %d, and a crash would have lost %d commits; want 1 and 0", first, unflushed)
	}
	w.until("the log is reset to the snapshot", func() bool { return log.FirstIndex() > 30 })
	w.waitForAgreement(2, 31)
}

// The core must take no step while a snapshot is being installed, because whatever it reported about its state would be
// wrong.
func TestTheCoreStandsStillWhileItsStateIsReplaced(t *testing.T) {
	w := worldAwaitingSnapshot(t)
	n := w.nodes[3]
	restored := false
	n.machines[2].onRestored = func() {
		restored = true
		r, _ := n.host.find(2)
		before := r.core.Status()
		n.host.HandleMessages(2, []raft.Message{{Group: 2, From: 2, To: 3, Term: before.Term + 5, Body: &raft.RequestVote{Transfer: true, LastLogIndex: 1000, LastLogTerm: before.Term}}})
		w.now = w.now.Add(3 * time.Second)
		r.worker.turn()
		if after := r.core.Status(); after.Term != before.Term || after.Role != before.Role {
			t.Errorf("while the snapshot was installed, the core went from %+v to %+v", before, after)
		}
	}
	w.until("the snapshot is in place", func() bool { return n.host.Stats().SnapshotsInstalled == 1 })
	if !restored {
		t.Error("the state machine was not restored")
	}
	w.waitForAgreement(2, 31)
}

func TestWhatCannotBeAppliedStopsTheHost(t *testing.T) {
	w := newWorld(t, 1, nil)
	w.group(2, 1 /* preferred */, 1)
	n := w.nodes[1]
	w.until("it leads", func() bool { _, _, ok := n.host.Leader(2); return ok })
	var got []error
	// Put each command into its own entry and batch.
	n.host.opts.Limits.ApplyBatchBytes = 1
	n.host.opts.Limits.EntryBytes = 1
	for _, c := range []string{"poison", "behind"} {
		n.host.Propose(2, []byte(c), func(r Result) { got = append(got, r.Err) })
	}
	w.until("both are answered", func() bool { return len(got) == 2 })
	for _, err := range got {
		if !errors.Is(err, ErrUnknown) && !errors.Is(err, ErrStopped) {
			t.Errorf("a proposal returned %v, want ErrUnknown or ErrStopped", err)
		}
	}
	n.host.Propose(2, []byte("later"), func(r Result) { got = append(got, r.Err) })
	if len(got) != 3 || !errors.Is(got[2], ErrStopped) {
		t.Errorf("the proposals returned %v, want ErrStopped for the third, which came after the stop", got)
	}
}

func TestAQueuedChangeOfMembersIsAnsweredAtClose(t *testing.T) {
	w := newWorld(t, 1, nil)
	w.group(2, 1 /* preferred */, 1)
	var got []error
	w.nodes[1].host.ChangeMembership(2, 1 /* epoch */, nil, nil, func(err error) { got = append(got, err) })
	w.nodes[1].host.Close()
	if len(got) != 1 || !errors.Is(got[0], ErrStopped) {
		t.Errorf("got %v, want ErrStopped once", got)
	}
}

func TestTheWholeLogIsKeptForACopierAtIndexZero(t *testing.T) {
	var copied copiedLog
	now := time.Now()
	for _, lastCopied := range []raft.Index{5, 0, 7} {
		copied.keepAfter(lastCopied, now)
	}
	if first := copied.firstNeeded(now, 100); first != 1 {
		t.Errorf("the log is kept from entry %d, want 1", first)
	}
}

// TestSeeds injects random crashes, partitions and leadership transfers. An acknowledged proposal must be applied once,
// a refused one never, and one with an unknown outcome at most once. All replicas must agree.
func TestSeeds(t *testing.T) {
	seeds := size.Choose(t, 5, 40)
	succeeded, seedsRun := 0, 0
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("replay: go test -tags long ./raft/multiraft -run '^%s$'", t.Name())
				}
			}()
			succeeded += runSeed(t, uint64(seed))
			seedsRun++
		})
	}
	if succeeded < 50*seedsRun {
		t.Errorf("only %d proposals succeeded in %d seeds, too few to prove anything", succeeded, seedsRun)
	}
}

// runSeed returns how many proposals succeeded.
func runSeed(t *testing.T, seed uint64) (acknowledged int) {
	rng := rand.New(rand.NewPCG(seed, 99))
	keepBytes := int64(1) << 30
	if seed%2 == 0 {
		keepBytes = 1
	}
	w := newWorld(t, 3, func(o *Options) {
		o.Limits.LogKeepBytes = keepBytes
		o.Timing.ProposalTimeout = 3 * time.Second
		o.Timing.FlushAfter = time.Second
		// With these limits, applying sometimes takes several batches.
		o.Limits.ApplyBatchBytes = 200
		o.Limits.EffectBytes = int(seed%5) * 20
	})
	w.rand = rand.New(rand.NewPCG(seed, 7))
	for g := raft.GroupID(2); g < 5; g++ {
		w.group(g, raft.NodeID(g%3+1) /* preferred */, 1, 2, 3)
	}
	type outcome struct {
		group   raft.GroupID
		err     error
		answers int
	}
	outcomes := map[string]*outcome{}
	downNode, isolatedNode := raft.NodeID(0), raft.NodeID(0)
	for i := range 6000 {
		w.step()
		if rng.IntN(4) == 0 {
			n := w.nodes[raft.NodeID(rng.IntN(3)+1)]
			if n.host != nil {
				command := fmt.Sprintf("#%d", i)
				o := &outcome{group: raft.GroupID(rng.IntN(3) + 2)}
				outcomes[command] = o
				n.host.Propose(o.group, []byte(command), func(r Result) { o.err = r.Err; o.answers++ })
			}
		}
		switch rng.IntN(600) {
		case 0:
			if downNode == 0 && isolatedNode == 0 {
				downNode = raft.NodeID(rng.IntN(3) + 1)
				w.crash(downNode)
			}
		case 1, 2:
			if downNode != 0 {
				w.startNode(downNode)
				downNode = 0
			}
		case 3:
			if downNode == 0 && isolatedNode == 0 {
				isolatedNode = raft.NodeID(rng.IntN(3) + 1)
				w.isolate(isolatedNode)
			}
		case 4, 5:
			if isolatedNode != 0 {
				w.heal(isolatedNode)
				isolatedNode = 0
			}
		case 6:
			if n := w.nodes[raft.NodeID(rng.IntN(3)+1)]; n.host != nil {
				_ = n.host.Transfer(raft.GroupID(rng.IntN(3)+2), 0 /* any voter */)
			}
		case 7:
			n := w.nodes[raft.NodeID(rng.IntN(3)+1)]
			n.noSync = !n.noSync
			w.trace = append(w.trace, fmt.Sprint(w.now.UnixMilli()-1_700_000_000_000, " nosync ", n.id, n.noSync))
		case 8:
			w.nodes[raft.NodeID(rng.IntN(3)+1)].states.FlushSome(rng.IntN(20))
		}
	}
	for _, id := range w.nodeIDs {
		w.nodes[id].noSync = false
	}
	if downNode != 0 {
		w.startNode(downNode)
	}
	if isolatedNode != 0 {
		w.heal(isolatedNode)
	}
	for g := raft.GroupID(2); g < 5; g++ {
		w.waitForAgreement(g, w.mustPropose(g, "end").Value.(uint64))
	}
	w.run(4 * time.Second)
	for command, o := range outcomes {
		v, _, err := w.nodes[1].machines[o.group].state.Get([]byte(command))
		if err != nil {
			t.Fatal(err)
		}
		switch times := len(v); {
		case o.answers != 1:
			t.Errorf("%s was answered %d times", command, o.answers)
		case times > 1:
			t.Errorf("%s is applied %d times", command, times)
		case o.err == nil && times != 1:
			t.Errorf("%s is acknowledged and not applied", command)
		case o.err != nil && !errors.Is(o.err, ErrUnknown) && times != 0:
			t.Errorf("%s is applied although it was refused: %v", command, o.err)
		case o.err == nil:
			acknowledged++
		}
	}
	if t.Failed() {
		w.dump()
	}
	return acknowledged
}

// TestALeaderWithASlowDiskTransfersLeadership checks that a leader with a slow disk transfers its leadership to a node
// with a fast one, and does not get it back at once. If all disks are slow, the leader stays.
func TestALeaderWithASlowDiskTransfersLeadership(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.run(6 * time.Second)
	if w.leader(2) != 1 {
		t.Fatalf("node %d leads, want the preferred node 1", w.leader(2))
	}
	load := func(d time.Duration) {
		for end := w.now.Add(d); w.now.Before(end); {
			for _, id := range w.nodeIDs {
				if h := w.nodes[id].host; h != nil {
					h.Propose(2, []byte("x"), func(Result) {})
				}
			}
			w.run(10 * time.Millisecond)
		}
	}
	w.nodes[1].syncTime = 500 * time.Millisecond
	load(3 * time.Second)
	leader := w.leader(2)
	if leader == 1 || !w.nodes[1].host.SlowDisk() {
		t.Fatalf("node %d leads, and SlowDisk on node 1 is %t; want another leader and true", leader, w.nodes[1].host.SlowDisk())
	}
	// Even in an election, the slow node must be the last choice.
	w.crash(leader)
	load(3 * time.Second)
	if next := w.leader(2); next == 1 {
		t.Errorf("node %d leads, although its disk is slow", next)
	}
	w.startNode(leader)
	w.nodes[1].syncTime = 0
	load(40 * time.Second)
	if w.nodes[1].host.SlowDisk() {
		t.Error("the disk still counts as slow")
	}

	for _, id := range w.nodeIDs {
		w.nodes[id].syncTime = 400 * time.Millisecond
	}
	leader = w.leader(2)
	load(30 * time.Second)
	if next := w.leader(2); next != leader {
		t.Errorf("all disks are slow and leadership went from node %d to node %d", leader, next)
	}
}

// A follower is isolated for ten election timeouts, and campaigns without success. Its return must change neither the
// leader nor the term, in a busy group or in a sleeping one.
func TestAnIsolatedFollowerChangesNoLeader(t *testing.T) {
	w := newWorld(t, 3, nil)
	for g := raft.GroupID(2); g < 4; g++ {
		w.group(g, 1 /* preferred */, 1, 2, 3)
		w.mustPropose(g, "before")
	}
	const quietGroup, busyGroup = 2, 3
	writes := uint64(1)
	run := func(d time.Duration) {
		for end := w.now.Add(d); w.now.Before(end); w.run(20 * time.Millisecond) {
			w.nodes[1].host.Propose(busyGroup, []byte("x"), func(r Result) {
				if r.Err != nil {
					t.Fatalf("after %d writes: %v", writes, r.Err)
				}
				writes++
			})
		}
	}
	run(3 * time.Second)
	before := w.nodes[1].host.Statuses()
	w.isolate(3)
	// The longest random timeout is twice Timing.Election.
	run(10 * 2 * w.nodes[3].host.opts.Timing.Election)
	if s, _ := w.nodes[3].host.Status(busyGroup); s.Role == raft.Follower {
		t.Fatalf("the isolated follower has not campaigned, so the test proves nothing")
	}
	w.heal(3)
	run(3 * time.Second)
	w.waitForAgreement(quietGroup, 1)
	w.waitForAgreement(busyGroup, writes)
	for i, after := range w.nodes[1].host.Statuses() {
		if after.Role != raft.Leader || after.Term != before[i].Term {
			t.Errorf("group %d: it was the leader of term %d and is %v of term %d", after.Key.Group, before[i].Term, after.Role, after.Term)
		}
	}
	for i, s := range w.nodes[3].host.Statuses() {
		if s.Leader.Node != 1 || s.Term != before[i].Term {
			t.Errorf("group %d: the returned replica follows node %d in term %d", s.Key.Group, s.Leader.Node, s.Term)
		}
	}
}
