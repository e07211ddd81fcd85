package shardctrler

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The reconciler marks a move without progress as stalled, and clears the mark when the move resumes.
func TestMovesStallAndResume(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z1")
		f.add("b", "z2")
		f.add("c", "z3")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		f.mu.Lock()
		f.stallMoves = true
		f.mu.Unlock()
		to := uint64(a.controller().Maps().Current().Shards[3].Group)%4 + 2
		answer, err := a.controller().MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: 3, ToGroup: to})
		if err != nil {
			t.Fatal(err)
		}
		move := func() topology.Move { m, _ := a.machine.State().Move(topology.OperationID(answer.MoveId)); return m }
		if took := waitFor(t, "it is stalled", 2*topology.StalledAfter,
			func() bool { return move().Stalled }); took < topology.StalledAfter/2 {
			t.Errorf("the move was marked as stalled after only %v", took)
		}
		f.mu.Lock()
		f.stallMoves = false
		f.mu.Unlock()
		waitFor(t, "it is done", 10*time.Second, func() bool { return move().State == topology.MoveDone && !move().Stalled })
	})
}

// Moves work end to end: from an operator's call through the reconciler to the group leaders, and back.
func TestAnOperatorMovesShards(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", "z1"), f.add("b", "z2")
		f.add("c", "z3")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		ctx := context.Background()
		move := func(shard uint64) uint64 {
			to := uint64(a.controller().Maps().Current().Shards[shard].Group)%4 + 2
			answer, err := b.controller().MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: to})
			if err != nil {
				t.Fatal(err)
			}
			return answer.MoveId
		}
		list := func() map[uint64]*flotillav1.Move {
			answer, err := b.controller().ListMoves(ctx, &flotillav1.ListMovesRequest{})
			if err != nil {
				t.Fatal(err)
			}
			byID := make(map[uint64]*flotillav1.Move)
			for _, m := range answer.Moves {
				byID[m.Id] = m
			}
			return byID
		}
		id := move(3)
		waitFor(t, "the move is done", 5*time.Second, func() bool { return list()[id].Phase == "done" })
		m := list()[id]
		if !m.Verified || m.PauseUs != 900 || m.Ended == "" || m.BytesDone != m.BytesTotal {
			t.Errorf("the completed move is %+v, want it verified, with its pause, its end time and all bytes done", m)
		}
		waitFor(t, "all know the new owner", 5*time.Second, func() bool {
			assignment := b.controller().Maps().Current().Shards[3]
			return uint64(assignment.Group) == m.To && assignment.Generation == 2
		})

		f.mu.Lock()
		f.stallMoves = true
		f.mu.Unlock()
		id = move(4)
		waitFor(t, "its progress shows", 5*time.Second, func() bool { m := list()[id]; return m.BytesDone == 5 && m.BytesTotal == 10 })
		if _, err := b.controller().CancelMove(ctx, &flotillav1.CancelMoveRequest{MoveId: id}); err != nil {
			t.Errorf("CancelMove failed: %v", err)
		}
		if m := list()[id]; m.Phase != "cancelled" || m.Verified {
			t.Errorf("after CancelMove, the move is %+v, want it cancelled and not verified", m)
		}
		var moveIDs []uint64
		for shard := range uint64(16) {
			moveIDs = append(moveIDs, move(shard))
		}
		time.Sleep(time.Second)
		waiting := 0
		for _, m := range list() {
			if strings.HasPrefix(m.WaitingFor, "its turn") {
				waiting++
			}
		}
		if waiting != 16-4*topology.MovesPerGroup {
			t.Errorf("%d of 16 moves wait for their turn", waiting)
		}
		f.mu.Lock()
		f.stallMoves = false
		f.mu.Unlock()
		for _, id := range moveIDs {
			for began := time.Now(); list()[id].Phase != "done"; time.Sleep(5 * time.Millisecond) {
				if time.Since(began) > 20*time.Second {
					t.Fatalf("move %d is not done after 20 s: %+v\n%s", id, list()[id], f.describe())
				}
			}
		}
		clusterStatus, err := a.controller().GetStatus(ctx, &flotillav1.GetStatusRequest{})
		if err != nil || len(clusterStatus.Moves) != 0 {
			t.Errorf("after all moves are done, the status has the moves %v and the error %v, want neither", clusterStatus.GetMoves(), err)
		}
	})
}

// The config group's leader dies before or after each proposal of a move. The move is carried out exactly once.
func TestMovesSurviveTheControllersLeader(t *testing.T) {
	for crashAt := range 6 {
		for _, applied := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d-%v", crashAt, applied), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					f := newFakeCluster(t)
					defer f.close()
					a := f.add("a", "z1")
					f.add("b", "z2")
					c := f.add("c", "z3")
					mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
					waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
					// Groups take shards only once they are born.
					waitFor(t, "the config group to know that all groups are born", 5*time.Second, func() bool {
						_, _, machine := c.controller().parts()
						return !slices.ContainsFunc(machine.State().Groups, func(g topology.Group) bool { return !g.Born })
					})
					f.mu.Lock()
					proposalsBefore := f.proposals
					f.mu.Unlock()
					f.shouldCrash = func(proposal int, isApplied bool) bool {
						return proposal == proposalsBefore+crashAt && isApplied == applied
					}
					from := c.controller().Maps().Current().Shards[5].Group
					to := uint64(from)%4 + 2
					order := func() error {
						_, err := c.controller().MoveShard(context.Background(), &flotillav1.MoveShardRequest{Shard: 5, ToGroup: to})
						return err
					}
					err := order()
					// Retry as an operator would. The order may already have been recorded.
					for status.Code(err) == codes.Unavailable {
						err = order()
					}
					orderErr := err
					var assignment shardmap.Assignment
					var answer *flotillav1.ListMovesResponse
					for began := time.Now(); ; time.Sleep(5 * time.Millisecond) {
						assignment = c.controller().Maps().Current().Shards[5]
						answer, err = c.controller().ListMoves(context.Background(), &flotillav1.ListMovesRequest{})
						if uint64(assignment.Group) == to && assignment.Generation == 2 && err == nil && len(answer.Moves) == 1 && answer.Moves[0].Phase == "done" {
							return
						}
						if time.Since(began) > 30*time.Second {
							t.Fatalf("the shard is %+v, it was to go to %d; the order was answered %v; moves %v, %v\n%s", assignment, to, orderErr, answer.GetMoves(), err, f.describe())
						}
					}
				})
			})
		}
	}
}

func TestAMoveWithoutRoomIsRefused(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		f.diskFree, f.diskTotal = 44<<20, 100<<20
		f.groupSize = &flotillav1.GroupSize{Bytes: 40 << 20, Shards: 4, Unusual: []*flotillav1.ShardSize{{Shard: 0, Bytes: 40 << 20}}}
		a := f.add("a", "z1")
		f.add("b", "z2")
		f.add("c", "z3")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		_, err := a.controller().MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: 0, ToGroup: 3})
		if err == nil || !strings.Contains(err.Error(), "no room for shard 0") {
			t.Errorf("MoveShard returned %v, want a refusal for lack of room", err)
		}
	})
}

func TestAMoveThatCatchesUpIsNotStalled(t *testing.T) {
	// The key is what the move reports that it waits for. The value says whether the move then counts as stalled.
	for waitingFor, want := range map[string]bool{"": false, "group 2 to answer": true} {
		a := &sendState{began: time.Unix(1000, 0)}
		later := a.began.Add(2 * topology.StalledAfter)
		for _, reportedAt := range []time.Time{a.began, later} {
			a.recordMove(reportedAt, topology.Move{}, SendResult{Move: &flotillav1.MoveReport{Phase: phaseCatchingUp, WaitingFor: waitingFor}})
		}
		if got := a.isStalled(later, topology.Move{}); got != want {
			t.Errorf("for a move that is waiting for %q, got stalled = %v, want the opposite", waitingFor, got)
		}
	}
}
