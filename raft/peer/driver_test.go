package peer

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// gatedPersister is a persister that can block. After a call to the method shut, Save
// blocks until the method release is called.
type gatedPersister struct {
	disk
	// blockedSaves counts the calls of Save that are blocked.
	blockedSaves atomic.Int32

	// mu guards released.
	mu sync.Mutex
	// released is nil unless saves are blocked. Otherwise Save waits until this
	// channel is closed.
	released chan struct{}
}

func (g *gatedPersister) Save(state, snapshot []byte) {
	g.mu.Lock()
	released := g.released
	g.mu.Unlock()
	if released != nil {
		g.blockedSaves.Add(1)
		<-released
		g.blockedSaves.Add(-1)
	}
	g.disk.Save(state, snapshot)
}

func (g *gatedPersister) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.released = make(chan struct{})
}

// release unblocks the saves. It may be called repeatedly.
func (g *gatedPersister) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.released != nil {
		close(g.released)
		g.released = nil
	}
}

// failingEnd is a ClientEnd whose calls all fail.
type failingEnd struct{}

func (failingEnd) Call(string, any, any) bool { return false }

// A peer replies to a vote request only after it has saved the vote. In the meantime, GetState must not block.
func TestAnswersWaitForTheDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g := &gatedPersister{}
		rf := Make([]ClientEnd{failingEnd{}, failingEnd{}, failingEnd{}}, 1, g, make(chan ApplyMsg, 100))
		defer rf.Kill()
		g.shut()
		defer g.release()
		var reply DeliverReply
		var answered atomic.Bool
		go func() {
			rf.Deliver(&DeliverArgs{From: 0, To: 1, Requests: []Request{{Term: 7, RequestVote: &RequestVote{}}}}, &reply)
			answered.Store(true)
		}()
		synctest.Wait()
		if answered.Load() || g.blockedSaves.Load() != 1 {
			t.Fatalf("while the disk is blocked: answered %t with %d saves in progress, want no answer and one save", answered.Load(), g.blockedSaves.Load())
		}
		if term, isLeader := rf.GetState(); term != 7 || isLeader {
			t.Errorf("while it saves, GetState says term %d, leader %t; want a follower in term 7", term, isLeader)
		}
		g.release()
		synctest.Wait()
		if !answered.Load() || len(reply.Answers) != 1 || reply.Answers[0].RequestVote == nil || !reply.Answers[0].RequestVote.Granted {
			t.Fatalf("after the save: answered %t with %+v, want one granted vote", answered.Load(), reply.Answers)
		}
		header, _, err := decodeState(g.ReadRaftState())
		if err != nil || header.hardState.Term != 7 || header.hardState.Vote != idOf(0) {
			t.Errorf("the vote was granted, but the saved term and vote are %+v (error: %v)", header.hardState, err)
		}
	})
}

// Start does not wait for the disk. Commands that are started while the disk is
// busy are saved together.
func TestStartDoesNotWaitForTheDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g := &gatedPersister{}
		applyCh := make(chan ApplyMsg, 1000)
		rf := Make([]ClientEnd{failingEnd{}}, 0, g, applyCh)
		defer rf.Kill()
		time.Sleep(2 * electionTimeout)

		g.shut()
		defer g.release()
		before := g.saveCount()
		for n := 1; n <= 100; n++ {
			if index, _, isLeader := rf.Start([]byte("x")); index != n || !isLeader {
				t.Fatalf("command %d is at index %d, leader %t", n, index, isLeader)
			}
		}
		synctest.Wait()
		g.release()
		synctest.Wait()
		if saves := g.saveCount() - before; len(applyCh) != 100 || saves > 3 {
			t.Errorf("%d of 100 commands applied after %d saves, want all after at most 3", len(applyCh), saves)
		}
	})
}

// discardPersister is a persister that stores nothing.
type discardPersister struct{ disk }

func (*discardPersister) Save(_, _ []byte) {}

// The number of commands in progress is limited. Applying them makes room for more.
func TestApplyingCommandsMakesRoomForMore(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		applyCh := make(chan ApplyMsg)
		rf := Make([]ClientEnd{failingEnd{}}, 0, &discardPersister{}, applyCh)
		defer rf.Kill()
		time.Sleep(2 * electionTimeout)
		started, applied := 0, 0
		command := make([]byte, 1<<20)
		for applied < 24 {
			for {
				index, _, isLeader := rf.Start(command)
				if !isLeader {
					break
				}
				started++
				if index != started {
					t.Fatalf("command %d is at index %d", started, index)
				}
			}
			if started-applied > 20 {
				t.Fatalf("%d commands of a megabyte are in progress, want at most 20", started-applied)
			}
			select {
			case m := <-applyCh:
				applied++
				if m.CommandIndex != applied {
					t.Fatalf("command %d comes after %d", m.CommandIndex, applied-1)
				}
			case <-time.After(time.Second):
				t.Fatalf("%d commands are started, %d applied, and there is no progress", started, applied)
			}
			synctest.Wait()
		}
	})
}

// busyPersister is a persister that keeps the peer busy: each Save starts the next
// command.
type busyPersister struct {
	disk
	rf atomic.Pointer[Raft]
}

func (b *busyPersister) Save(state, snapshot []byte) {
	b.disk.Save(state, snapshot)
	if rf := b.rf.Load(); rf != nil {
		rf.Start([]byte("more"))
	}
}

// A peer that is never idle still gets its ticks. Heartbeats, elections and
// check-quorum depend on them.
func TestTicksGoOnUnderLoad(t *testing.T) {
	b := &busyPersister{}
	applyCh := make(chan ApplyMsg)
	rf := Make([]ClientEnd{failingEnd{}}, 0, b, applyCh)
	defer rf.Kill()
	b.rf.Store(rf)
	for n := 1; ; n++ {
		m := <-applyCh
		if m.CommandIndex%1000 == 0 {
			rf.Snapshot(m.CommandIndex, nil)
		}
		rf.mu.Lock()
		ticks := rf.replica.voteRetry.age
		rf.mu.Unlock()
		if ticks > 50 {
			return
		}
		if m.CommandIndex > 10_000_000 {
			t.Fatalf("the peer got only %d ticks while it applied %d commands, want more than 50", ticks, n)
		}
	}
}

// reentrantEnd is a ClientEnd that calls methods of the peer that uses it. If the peer
// held a lock during Call, this would deadlock.
type reentrantEnd struct{ rf atomic.Pointer[Raft] }

func (n *reentrantEnd) Call(string, any, any) bool {
	if rf := n.rf.Load(); rf != nil {
		rf.GetState()
		rf.Start([]byte("from within a call"))
		rf.Snapshot(1, nil)
		rf.Deliver(&DeliverArgs{From: 1, Requests: []Request{{Term: 1, AppendEntries: &AppendEntries{}}}}, &DeliverReply{})
	}
	return false
}

func TestNoLockIsHeldInCalls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		end := &reentrantEnd{}
		rf := Make([]ClientEnd{nil, end, end}, 0, &disk{}, make(chan ApplyMsg))
		end.rf.Store(rf)
		time.Sleep(time.Minute)
		if term, _ := rf.GetState(); term < 1 {
			t.Errorf("after a minute the term is %d, want at least 1", term)
		}
		rf.Kill()
	})
}

// hangingEnd is a ClientEnd whose calls block until its channel unblock is
// closed.
type hangingEnd struct {
	callCount atomic.Int32
	unblock   chan struct{}
}

func (n *hangingEnd) Call(string, any, any) bool {
	n.callCount.Add(1)
	<-n.unblock
	return false
}

// The number of calls that do not return is limited, and Kill does not wait for
// them.
func TestCallsThatNeverReturnAreBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		end := &hangingEnd{unblock: make(chan struct{})}
		rf := Make([]ClientEnd{nil, end, end}, 0, &disk{}, make(chan ApplyMsg))
		time.Sleep(5 * time.Minute)
		if n := end.callCount.Load(); n != 2*callsMax {
			t.Errorf("after five minutes %d calls to two peers are in progress, want the limit of %d for each", n, callsMax)
		}
		rf.Kill()
		close(end.unblock)
	})
}

// Kill leaves no goroutine behind, whenever it is called.
func TestKillStopsEverything(t *testing.T) {
	for round := range 50 {
		rf := Make([]ClientEnd{failingEnd{}, failingEnd{}, failingEnd{}}, 1, &disk{}, make(chan ApplyMsg))
		time.Sleep(time.Duration(round) * 100 * time.Microsecond)
		rf.Kill()
		rf.Kill()
	}
	wait.NoError(t, func() error {
		stacks := make([]byte, 1<<20)
		dump := string(stacks[:runtime.Stack(stacks, true)])
		if strings.Contains(dump, "peer.(*Raft).loop") || strings.Contains(dump, "peer.(*applier).run") || strings.Contains(dump, "peer.(*lane).run") {
			return fmt.Errorf("goroutines after Kill:\n%s", dump)
		}
		return nil
	})
}

// The queue of requests for a peer is bounded, and keeps the newest. A heartbeat replaces the previous heartbeat, and a
// snapshot replaces any other snapshot.
func TestLaneQueue(t *testing.T) {
	var queue []Request
	for n := range 3 * queuedRequestsMax {
		queue = enqueue(queue, Request{Term: uint64(n + 1), AppendEntries: &AppendEntries{}})
	}
	if len(queue) != queuedRequestsMax || queue[queuedRequestsMax-1].Term != 3*queuedRequestsMax {
		t.Errorf("%d requests wait, the last of term %d; want a full queue that ends with the newest request", len(queue), queue[len(queue)-1].Term)
	}
	queue = nil
	for n := range 10 {
		queue = enqueue(queue, Request{Term: 1, AppendEntries: &AppendEntries{LeaderCommit: uint64(n)}})
		queue = enqueue(queue, Request{Term: 1, AppendEntries: &AppendEntries{LeaderCommit: uint64(n)}})
		queue = enqueue(queue, Request{Term: 1, InstallSnapshot: &InstallSnapshot{LastIncludedIndex: uint64(n)}})
	}
	if len(queue) != 3 || queue[2].AppendEntries.LeaderCommit != 9 || queue[1].InstallSnapshot.LastIncludedIndex != 9 {
		t.Errorf("the queue is %+v, want three requests that end with the newest snapshot and the newest heartbeat", queue)
	}
}
