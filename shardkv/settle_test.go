package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// TestAMoveEndsAfterItsSourceLostItsCopy lets the source of a move lose its copy before the target has verified its own copy
// against it. The move must finish, but only after an order of the config group confirms the loss.
func TestAMoveEndsAfterItsSourceLostItsCopy(t *testing.T) {
	serveComparedMove(t, machine.ByPages, func(w *comparedMove) {
		a, b := w.source, w.target
		w.runUntilServed()
		a.settle(t, 0 /* shard */, uint64(otherGroup), 2 /* generation */)
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return false })
		time.Sleep(5 * time.Second)
		if !b.shard(0).Unverified {
			t.Fatal("the copy counts as verified, although no order said that the source lost its data")
		}
		b.server.Import(b.id, 1, &flotillav1.ImportShard{Shard: 0, Generation: 1, FromGroup: uint64(testGroup), SourceLost: true}, func(*flotillav1.MoveReport, error) {})
		w.waitUntil("the move is over", func() bool { return !b.shard(0).Unverified && len(b.server.MoveReports(b.id)) == 0 })
	})
}

// settle orders the group to adopt a shard table in which one shard has the given owner and generation. It
// calls Settle until that reports the group's shards.
func (b *testServer) settle(t *testing.T, shard, owner, generation uint64) []*flotillav1.ShardStatus {
	t.Helper()
	order := &flotillav1.Settle{Groups: make([]uint64, 4), Generations: make([]uint64, 4)}
	order.Groups[shard], order.Generations[shard] = owner, generation
	for range 3 {
		var statuses []*flotillav1.ShardStatus
		var settleErr error
		done := make(chan struct{})
		b.server.Settle(b.id, 100, order, func(s []*flotillav1.ShardStatus, err error) { statuses, settleErr = s, err; close(done) })
		<-done
		if settleErr == nil {
			return statuses
		}
	}
	t.Fatal("Settle never succeeded")
	return nil
}

// TestAnOldCopyDoesNotBlockAMove moves a shard back to its earlier group. That group was recovered from an old state,
// so it still has an old copy of the shard. The copy must not block the move, even though the move (ID 50) was
// ordered before Settle (ID 100).
func TestAnOldCopyDoesNotBlockAMove(t *testing.T) {
	r := newReplica(t)
	r.assignShards(1)
	order := &flotillav1.Settle{Groups: []uint64{uint64(otherGroup)}, Generations: []uint64{2}}
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	holdings, err := moves.ReadHoldings(view)
	if err != nil {
		t.Fatal(err)
	}
	r.apply(startTimeMs, holdings.AdoptTable(testGroup, 100, order)...)
	if a := r.apply(startTimeMs, &machine.MoveEntry{Kind: machine.MoveBeginImport, Shard: movedShard, ID: 50, Generation: 2, Attempt: 1, Peer: otherGroup})[0]; a.Refused != machine.CodeOK {
		t.Errorf("the move is refused: %s", a.Message)
	}
}

// TestARecoveredGroupTakesPartAgain checks that a recovered group takes part in transactions only after it has adopted
// the shard table.
func TestARecoveredGroupTakesPartAgain(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		verdictCommand := machine.EncodeCommand(&machine.AskVerdict{Home: machine.TxnNumber{ID: machine.SessionID{Client: 1, Birth: startTimeMs}, Seq: 1}})
		askVerdict := func() machine.Code {
			res, _ := b.host.commit(verdictCommand)
			return res.Value.(*machine.Answer).Refused
		}
		if got := askVerdict(); got != machine.CodeOK {
			t.Fatalf("a group that was never recovered answers %v, want OK", got)
		}
		b.host.withLock(func() { b.host.replica.floor = 100 }) // This marks the group as recovered.
		if got := askVerdict(); got != machine.CodeUnavailable {
			t.Fatalf("a recovered group answers %v, want UNAVAILABLE", got)
		}
		if statuses := b.settle(t, 0, uint64(testGroup), 1); len(statuses) != 2 {
			t.Fatalf("Settle reports %v, want two shards", statuses)
		}
		if got := askVerdict(); got != machine.CodeOK {
			t.Fatalf("a settled group answers %v, want OK", got)
		}
		entriesBefore := b.host.committedEntries()
		b.settle(t, 0, uint64(testGroup), 1)
		if b.host.committedEntries() != entriesBefore {
			t.Error("a second Settle committed an entry")
		}
	})
}
