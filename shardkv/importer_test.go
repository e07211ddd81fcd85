package shardkv

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// TestNoTimerTakesAShardBack checks that time alone never ends a move. The target asks the source to end
// the move only after it has committed its refusal of the shard, and only then does the source serve the
// shard again.
func TestNoTimerTakesAShardBack(t *testing.T) {
	r := newReplica(t)
	r.assignShards(1)
	move := machine.MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Peer: otherGroup}
	r.apply(startTimeMs, entryWithKind(move, machine.MoveBeginExport), entryWithKind(move, machine.MoveHandOff))
	target := moves.Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}, Import: machine.Import{HasAllChunks: true, ChangesPosition: machine.TouchPosition(1, 0)}}}
	var importer moves.Importer
	now := time.Now()
	for hour := range 100 {
		now = now.Add(time.Hour)
		r.apply(startTimeMs+int64(hour+1)*3_600_000, machine.TimeOnly{})
		if sh := r.shard(movedShard); sh.State != machine.ShardHandedOff {
			t.Fatalf("after %d hours the source's shard is %s", hour+1, sh.State)
		}
		action := importer.Next(now, target)
		switch {
		case action.Request != nil && (action.Request.Want == flotillav1.PullRequest_WANT_TAKE_BACK || action.Request.Want == flotillav1.PullRequest_WANT_CANCEL):
			t.Fatalf("after %d hours the target asks for %v", hour+1, action.Request.Want)
		case action.Request != nil && hour%10 == 0:
			// Sometimes the target gets all that it needs for Activate, but cannot commit the entry.
			importer.OnResponse(now, action.Request, &flotillav1.PullResponse{To: action.Request.From, Done: true, Frozen: true, Summed: true, Checksum: wireform.ItemsChecksum(nil), Handed: &flotillav1.HandedOff{}})
		case action.Request != nil:
			importer.OnResponse(now, action.Request, nil)
		case len(action.Entries) > 0:
			for range action.Entries {
				importer.OnApplied(now, false /* ok */)
			}
		default:
			t.Fatalf("after %d hours the importer does nothing", hour+1)
		}
	}
}

// TestNothingIsHandedOffWhileMuchIsLeft checks that the source does not hand a shard off while the remaining changes
// exceed one page, even if the target asks for the hand-off.
func TestNothingIsHandedOffWhileMuchIsLeft(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		key := keyIn(0)
		a.fillTwoPages()
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			return q.Want != flotillav1.PullRequest_WANT_SCAN
		})
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the target has scanned the shard", func() bool {
			status, _ := b.host.replica.machine.currentMoves().FindImport(0)
			return status.Import.HasAllChunks
		})
		for i := range 50 {
			a.wantCode(a.do(newRequest(wirePut(fmt.Sprintf("{%s}%d", key, i), strings.Repeat("x", 1000)))), flotillav1.Code_OK)
		}
		status, _ := b.host.replica.machine.currentMoves().FindImport(0)
		r, err := a.server.Pull(w.Context(), &flotillav1.PullRequest{ClusterId: "cluster", Group: uint64(testGroup), ToGroup: uint64(otherGroup),
			Migration: 1, Generation: 1, Want: flotillav1.PullRequest_WANT_HAND_OFF, From: status.Import.ChangesPosition, BytesMax: 4_000})
		if err != nil || r.GetCode() != flotillav1.Code_OK || r.GetDone() || r.GetFrozen() || a.shard(0).State != machine.ShardExporting {
			t.Fatalf("an early request for the hand-off returned %v, done %v, frozen %v, and the shard is %v (error %v); want OK, an unfinished page, and a shard that is still exporting", r.GetCode(), r.GetDone(), r.GetFrozen(), a.shard(0).State, err)
		}
	})
}

// TestAnInterruptedReadBackDoesNotCountAsPassed stops the server before the target verifies its stored copy of a shard.
// The interrupted check must be repeated, and must neither pass nor find a difference.
func TestAnInterruptedReadBackDoesNotCountAsPassed(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		a.wantCode(a.do(newRequest(wirePut(keyIn(0), strings.Repeat("v", moves.PageBytesDefault)))), flotillav1.Code_OK)
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool {
			return b.shard(0).State == machine.ShardOwned
		})
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
		b.server.stop()
		var importer moves.Importer
		status, _ := b.host.replica.machine.currentMoves().FindImport(0)
		status.Import.Verified = false
		next := func() moves.Action {
			return importer.Next(time.Now().Add(time.Minute), moves.Target{ImportStatus: &status})
		}
		next()
		verifier{b.server.group(b.id), moves.ImportID{Group: b.id, Move: 1}, &importer}.checkDigest()
		if action := next(); !action.CheckDigest {
			t.Errorf("after the interrupted check the next action is %+v, want the check again", action)
		}
		if wait := b.server.driveOnce(time.Now()); wait != 0 {
			t.Error("a stopping server still drives moves")
		}
	})
}

// TestAClearBetweenCommitAndPublishIsNotTreatedAsDamage compares a page after a clear of all keys has reached the
// store, but before the machine has published it. The difference must not count as damage.
func TestAClearBetweenCommitAndPublishIsNotTreatedAsDamage(t *testing.T) {
	serveComparedMove(t, machine.ByPages, func(w *comparedMove) {
		b := w.target
		w.runUntilServed()
		var importer moves.Importer
		status, _ := b.host.replica.machine.currentMoves().FindImport(0)
		next := func() moves.Action { return importer.Next(time.Now(), moves.Target{ImportStatus: &status}) }
		items := []*flotillav1.MoveItem{{Kind: 'k', Name: []byte(keyIn(0)), There: true, Stored: encodeRecord(1, "right")}}
		r := &flotillav1.PullResponse{Frozen: true, Items: items, Checksum: wireform.ItemsChecksum(items)}
		importer.OnResponse(time.Now(), next().Request, r)
		page := next().PageToCompare
		compare := func() (string, error) {
			view, err := b.host.replica.replica.View()
			if err != nil {
				return "", err
			}
			defer view.Close()
			difference, err := moves.ComparePage(view, b.host.replica.machine.currentMoves().Moves, moves.ImportID{Group: b.id, Move: 1}, page)
			return difference.What, err
		}
		b.host.withLock(func() {
			if difference, err := compare(); difference != "" || err != nil {
				t.Fatalf("before the clear, the comparison returned %q, %v; want no difference and no error", difference, err)
			}
			if _, err := b.host.replica.applyUnpublished(time.Now().UnixMilli(), plainWrite(0, machine.Op{Kind: machine.OpClear})); err != nil {
				t.Fatal(err)
			}
			if difference, err := compare(); difference != "" || !errors.Is(err, moves.ErrChanged) {
				t.Errorf("before the clear is published, the comparison returned %q, %v; want only ErrChanged", difference, err)
			}
			b.host.replica.machine.Committed(b.host.replica.index)
			if difference, err := compare(); difference != "" || err != nil {
				t.Errorf("after the clear is published, the comparison returned %q, %v; want no difference and no error", difference, err)
			}
		})
	})
}

// TestAShardOfManyPagesMoves moves a shard with so many pages that the progress of the comparison is committed more
// than once.
func TestAShardOfManyPagesMoves(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		for i := range 10 {
			a.wantCode(a.do(newRequest(wirePut(fmt.Sprintf("{%s}%d", keyIn(0), i), "v"))), flotillav1.Code_OK)
		}
		b.server.options.Limits = Limits{PageBytes: 1, ComparedPages: 2}
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the target has verified its copy", func() bool { sh := b.shard(0); return sh.State == machine.ShardOwned && !sh.Unverified })
	})
}

// TestARequestWaitingAtAFollowerIsRedirected checks that a request that waits at a follower is redirected even if no
// entry arrives.
func TestARequestWaitingAtAFollowerIsRedirected(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		b.host.withLock(func() { b.host.leader, b.host.err = selfNode+1, &multiraft.NotLeaderError{} })
		startedAt := time.Now()
		q := newRequest(wirePut(keyIn(0), "v"))
		q.Group = uint64(otherGroup)
		q.TimeoutMs = 60_000
		if r := b.do(q); r.GetCode() == flotillav1.Code_OK || time.Since(startedAt) > 2*leader.ArrivalWaitMax {
			t.Errorf("the write got %v after %v, want a prompt refusal", r.GetCode(), time.Since(startedAt))
		}
	})
}

// blockScans starts scans that last until the returned function is called.
func (b *testServer) blockScans(count int) (unblock func()) {
	blocked := make(chan struct{})
	for range count {
		b.server.digests.run(func() { <-blocked }, neverUrgent)
	}
	synctest.Wait()
	return sync.OnceFunc(func() { close(blocked) })
}

// TestALongDigestHoldsUpOnlyDigests blocks the computation of digests, which takes minutes for a large shard. A move
// that waits for a digest must not count as stalled, and its source must continue with other work.
func TestALongDigestHoldsUpOnlyDigests(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
		unblock := a.blockScans(scansMax)
		defer unblock()
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the wait for the digest counts as progress", func() bool {
			r := b.server.MoveReports(b.id)
			return len(r) == 1 && r[0].Comparing && strings.Contains(r[0].WaitingFor, "digest")
		})
		settleResult := make(chan error, 1)
		a.server.Settle(testGroup, 2, new(flotillav1.Settle), func(_ []*flotillav1.ShardStatus, err error) { settleResult <- err })
		w.waitUntil("the source answers Settle", func() bool { return len(settleResult) > 0 })
		unblock()
		w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
	})
}
