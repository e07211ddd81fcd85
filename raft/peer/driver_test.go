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

// gate is a persister whose Save blocks while the gate is shut.
type gate struct {
	disk
	// blockedSaves counts the calls of Save that are blocked.
	blockedSaves atomic.Int32

	// mu guards released.
	mu sync.Mutex
	// released is nil while the gate is open. Otherwise Save waits until this channel is closed.
	released chan struct{}
}

func (g *gate) Save(state, snapshot []byte) {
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

func (g *gate) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.released = make(chan struct{})
}

// release opens the gate. It may be called repeatedly.
func (g *gate) release() {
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
		g := &gate{}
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
			t.Fatalf("answered %t with %d saves in progress", answered.Load(), g.blockedSaves.Load())
		}
		if term, leads := rf.GetState(); term != 7 || leads {
			t.Errorf("while it saves, GetState says term %d, leader %t", term, leads)
		}
		g.release()
		synctest.Wait()
		if !answered.Load() || len(reply.Answers) != 1 || reply.Answers[0].RequestVote == nil || !reply.Answers[0].RequestVote.Granted {
			t.Fatalf("answered %t with %+v", answered.Load(), reply.Answers)
		}
		p, _, err := decodeState(g.ReadRaftState())
		if err != nil || p.hardState.Term != 7 || p.hardState.Vote != idOf(0) {
			t.Errorf("granted, but what is saved is %+v, %v", p.hardState, err)
		}
	})
}

// Start does not wait for the disk. Commands that are started while the disk is
// busy are saved together.
func TestStartDoesNotWaitForTheDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g := &gate{}
		applyCh := make(chan ApplyMsg, 1000)
		rf := Make([]ClientEnd{failingEnd{}}, 0, g, applyCh)
		defer rf.Kill()
		time.Sleep(2 * electionTimeout)

		g.shut()
		defer g.release()
		before := g.count()
		for n := 1; n <= 100; n++ {
			if index, _, leads := rf.Start([]byte("x")); index != n || !leads {
				t.Fatalf("command %d is at index %d, leader %t", n, index, leads)
			}
		}
		synctest.Wait()
		g.release()
		synctest.Wait()
		if saves := g.count() - before; len(applyCh) != 100 || saves > 3 {
			t.Errorf("%d of 100 commands applied after %d saves", len(applyCh), saves)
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
				index, _, leads := rf.Start(command)
				if !leads {
					break
				}
				started++
				if index != started {
					t.Fatalf("command %d is at index %d", started, index)
				}
			}
			if started-applied > 20 {
				t.Fatalf("%d commands of a megabyte are in progress", started-applied)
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
		ticks := rf.replica.votes.age
		rf.mu.Unlock()
		if ticks > 50 {
			return
		}
		if m.CommandIndex > 10_000_000 {
			t.Fatalf("%d ticks in the time of %d commands", ticks, n)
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
			t.Errorf("after a minute the term is %d", term)
		}
		rf.Kill()
	})
}

// hangingEnd is a ClientEnd whose calls return only when the channel closed is closed.
type hangingEnd struct {
	callCount atomic.Int32
	closed    chan struct{}
}

func (n *hangingEnd) Call(string, any, any) bool {
	n.callCount.Add(1)
	<-n.closed
	return false
}

// The number of calls that do not return is limited, and Kill does not wait for
// them.
func TestCallsThatNeverReturnAreBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		end := &hangingEnd{closed: make(chan struct{})}
		rf := Make([]ClientEnd{nil, end, end}, 0, &disk{}, make(chan ApplyMsg))
		time.Sleep(5 * time.Minute)
		if n := end.callCount.Load(); n != 2*callsMax {
			t.Errorf("after five minutes %d calls to two peers are in progress, want the limit of %d for each", n, callsMax)
		}
		rf.Kill()
		close(end.closed)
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
	for n := range 3 * laneMax {
		queue = enqueue(queue, Request{Term: uint64(n + 1), AppendEntries: &AppendEntries{}})
	}
	if len(queue) != laneMax || queue[laneMax-1].Term != 3*laneMax {
		t.Errorf("%d requests wait, the last of term %d", len(queue), queue[len(queue)-1].Term)
	}
	queue = nil
	for n := range 10 {
		queue = enqueue(queue, Request{Term: 1, AppendEntries: &AppendEntries{LeaderCommit: uint64(n)}})
		queue = enqueue(queue, Request{Term: 1, AppendEntries: &AppendEntries{LeaderCommit: uint64(n)}})
		queue = enqueue(queue, Request{Term: 1, InstallSnapshot: &InstallSnapshot{LastIncludedIndex: uint64(n)}})
	}
	if len(queue) != 3 || queue[2].AppendEntries.LeaderCommit != 9 || queue[1].InstallSnapshot.LastIncludedIndex != 9 {
		t.Errorf("the queue is %+v", queue)
	}
}
