package rsm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestEveryNodeProposesAndEveryMemberReads(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3, 4)
		for node := raft.NodeID(1); node <= 4; node++ {
			w.wantAdd(node, int(node))
			w.wantRead(node%3+1, int(node))
			_, err := w.groupAt(node).Propose(w.timeout(callMax), []byte("refuse k"))
			wantError(t, err, "k: refused", errRefused)
			if _, rejected := errors.AsType[*RejectedError](err); !rejected || errors.Is(err, ErrUnknownOutcome) {
				t.Fatalf("got %#v, want a rejection", err)
			}
		}
		_, err := read(t.Context(), w.groupAt(4), "k")
		wantError(t, err, "group 1", ErrNotMember)
		wantError(t, w.groupAt(1).Read(t.Context(), func(*View) error { return errRefused }), "", errRefused)
		_, err = w.groupAt(1).Propose(t.Context(), make([]byte, commandBytesMax+1))
		wantError(t, err, "at most 8388608", ErrTooLarge)
	})
}

func TestALostAnswerIsRepeated(t *testing.T) {
	// Node 1 is a follower, and node 4 has no replica.
	for _, proposer := range []raft.NodeID{1, 4} {
		inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
			w.start(1, 2, 3, 4)
			leader, _, third := w.roles()
			w.wantAdd(proposer, 1)
			w.net.Cut(ipOf(leader), ipOf(proposer))
			var proposers sync.WaitGroup
			defer proposers.Wait()
			proposers.Go(func() {
				if got, err := add(w.timeout(2*callMax), w.groupAt(proposer), "k"); got != 2 || err != nil {
					t.Errorf("node %d got %d, %v, want the result of its first attempt", proposer, got, err)
				}
			})
			time.Sleep(100 * time.Millisecond)
			w.wantAdd(third, 3) // This shows that the command has taken effect.
			w.kill(leader)
			proposers.Wait()
			w.wantRead(third, 3)
		})
	}
}

func TestErrorsSayWhetherACommandMayTakeEffect(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1)
		_, err := add(w.timeout(time.Second), w.groupAt(1), "k")
		wantError(t, err, "no leader is known", context.DeadlineExceeded)
		if errors.Is(err, ErrUnknownOutcome) {
			t.Fatalf("a command that was never sent has an unknown outcome: %v", err)
		}
		w.start(2, 3)
		leader, follower, third := w.roles()
		w.wantAdd(follower, 1)
		w.net.Cut(ipOf(leader), ipOf(follower))
		_, err = add(w.timeout(100*time.Millisecond), w.groupAt(follower), "k")
		wantError(t, err, "node 2 has not answered", ErrUnknownOutcome, context.DeadlineExceeded)
		w.wantRead(third, 2)
	})
}

func TestAMemberThatIsCutOffDoesNotRead(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, _ := w.roles()
		w.wantAdd(leader, 1)
		w.wantRead(leader, 1)
		w.isolate(leader)
		_, err := read(w.timeout(100*time.Millisecond), w.groupAt(leader), "k")
		wantError(t, err, "has not confirmed", context.DeadlineExceeded)
		w.wantAdd(follower, 2)
		w.net.HealAll()
		w.wantRead(leader, 2)
	})
}

func TestAllSurviveALossOfPower(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		// The second round reuses the slots and numbers of the first.
		for round := range 2 {
			w.wantAdd(1, round+1)
			for _, node := range w.founders {
				w.kill(node)
			}
			w.start(1, 2, 3)
		}
		w.wantRead(3, 2)
	})
}

func TestMoreProposalsThanSlots(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		const proposals = slotsMax + 100
		w.start(1, 2, 3)
		_, follower, _ := w.roles()
		ctx, g := w.timeout(callMax), w.groupAt(follower)
		var proposers sync.WaitGroup
		var seenSums sync.Map
		for range proposals {
			proposers.Go(func() {
				n, err := add(ctx, g, "k")
				if _, duplicate := seenSums.LoadOrStore(n, true); duplicate || err != nil {
					t.Errorf("got %d, %v, want a new sum", n, err)
				}
			})
		}
		proposers.Wait()
		w.wantRead(follower, proposals)
		if g.slots.createdCount > slotsMax {
			t.Errorf("%d slots were used, want at most %d", g.slots.createdCount, slotsMax)
		}
	})
}

func TestLeadersReturnToARestartedNodeAndThenSendNothing(t *testing.T) {
	inWorld(t, 6 /* groups */, func(t *testing.T, w *world) {
		wantLedByNode2 := func(want int) {
			t.Helper()
			wait.WithinPromise(t, 5*time.Second, func() error {
				got := 0
				for _, g := range w.node(1).groups {
					if leader := g.Status().Leader; leader == 0 {
						return fmt.Errorf("group %d has no leader", g.id)
					} else if leader == 2 {
						got++
					}
				}
				if got != want {
					return fmt.Errorf("node 2 leads %d groups, want %d", got, want)
				}
				return nil
			})
		}
		w.start(1, 2, 3)
		wantLedByNode2(2)
		w.kill(2)
		wantLedByNode2(0)
		w.start(2)
		wantLedByNode2(2)
		time.Sleep(comparePoll + upkeepEvery) // A restart makes the leaders compare the replicas once.
		messagesBefore := w.node(2).transport.Stats().MessagesReceived
		time.Sleep(2 * upkeepEvery)
		if got := w.node(2).transport.Stats().MessagesReceived - messagesBefore; got != 0 {
			t.Errorf("idle groups have sent %d messages", got)
		}
	})
}

// TestGroupOneIsLikeTheOthers checks that group 1 sends no more than other groups. In a Flotilla node, group 1 is the
// config group, which sends more messages.
func TestGroupOneIsLikeTheOthers(t *testing.T) {
	inWorld(t, 4 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, _ := w.roles() // Group 4 has the same roles.
		bytesSent := func(id raft.GroupID) int {
			time.Sleep(5 * time.Second)
			bytesBefore := w.net.SentBytes(ipOf(leader), ipOf(follower))
			for range 50 {
				_, err := add(w.timeout(callMax), w.node(leader).groups[id], "k")
				w.must(err)
				time.Sleep(time.Millisecond)
			}
			return w.net.SentBytes(ipOf(leader), ipOf(follower)) - bytesBefore
		}
		if group1Bytes, group4Bytes := bytesSent(1), bytesSent(4); group1Bytes > group4Bytes*12/10 {
			t.Errorf("the leader has sent %d bytes for group 1, and %d for group 4", group1Bytes, group4Bytes)
		}
	})
}

// TestFollowersApplyLazily checks that followers collect entries and apply them once per tick, but that a read does not
// wait for the tick.
func TestFollowersApplyLazily(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, third := w.roles()
		const commands = 40
		appliedIndexes := make(map[raft.Index]bool)
		for n := 1; n <= commands; n++ {
			w.wantAdd(leader, n)
			start := time.Now()
			w.wantRead(follower, n)
			if time.Since(start) > 5*memnet.Latency {
				t.Fatalf("a read at a follower has taken %v", time.Since(start))
			}
			appliedIndexes[w.groupAt(third).Status().Applied] = true
		}
		if len(appliedIndexes) > commands/4 {
			t.Errorf("a follower without reads has applied %d commands in %d batches", commands, len(appliedIndexes))
		}
		wait.WithinPromise(t, 200*time.Millisecond, func() error {
			if got, want := w.groupAt(third).Status().Applied, w.groupAt(leader).Status().Applied; got != want {
				return fmt.Errorf("the follower has applied %d entries of %d", got, want)
			}
			return nil
		})
	})
}
