package shardkv

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

func (b *testServer) wantCommit(c machine.Command, want machine.Code) {
	b.Helper()
	result, _ := b.host.commit(machine.EncodeCommand(c))
	if a := result.Value.(*machine.Answer); a.Refused != want {
		b.Fatalf("%T got %v %s, want %v", c, a.Refused, a.Message, want)
	}
}

// fillForLargeClear writes more keys with the prefix "k" to shard 0 than a move can record in one clear.
func (b *testServer) fillForLargeClear() {
	for batch := range 11 {
		w := new(machine.Write)
		for i := range 1000 {
			w.Ops = append(w.Ops, machine.Op{Kind: machine.OpPut, Key: fmt.Append(nil, "k", batch, "/", i), Value: make([]byte, 20)})
		}
		b.wantCommit(w, machine.CodeOK)
	}
}

func clearOfPrefix(prefix string) *machine.Write {
	return &machine.Write{Ops: []machine.Op{{Kind: machine.OpClear, Span: machine.Span{Prefix: []byte(prefix)}}}}
}

func TestAClearEndsTheHoldOfAVerification(t *testing.T) {
	for _, prefix := range []string{"k", ""} {
		t.Run("prefix "+prefix, func(t *testing.T) {
			var isHeld atomic.Bool
			options := func(o *Options) { o.IsMoveHeld = func(uint64) bool { return isHeld.Load() } }
			serveTwo(t, func(w *twoGroups, a, b *testServer) {
				a.fillForLargeClear()
				w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
					// Requests that measure the round trip run beside the copy, and must not begin the hold.
					if q.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF {
						isHeld.Store(true)
					}
					return false
				})
				w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
				time.Sleep(5 * time.Second)
				if state := a.shard(0).State; state != machine.ShardHandedOff {
					w.Fatalf("the old copy is %v, want it kept", state)
				}
				if prefix != "" {
					// The keys that remain must be verified first.
					b.wantCommit(clearOfPrefix(prefix), machine.CodeBusy)
					time.Sleep(time.Second)
				}
				b.wantCommit(clearOfPrefix(prefix), machine.CodeOK)
				w.waitUntil("the old copy is deleted", func() bool { return a.shard(0).State == machine.ShardAbsent })
			}, options)
		})
	}
}

func TestClearsCannotKeepAShardFromMoving(t *testing.T) {
	holdAll := func(o *Options) { o.IsMoveHeld = func(uint64) bool { return true } }
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		for i, want := range []machine.Code{machine.CodeOK, machine.CodeOK, machine.CodeOK, machine.CodeBusy} {
			a.fillForLargeClear()
			a.wantCommit(&machine.MoveEntry{Kind: machine.MoveBeginExport, ID: machine.MigrationID(i + 1), Generation: 1, Peer: otherGroup}, machine.CodeOK)
			a.wantCommit(clearOfPrefix("k"), want)
		}
		// But a move that refuses clears ends as soon as it is held.
		w.beginMove(b, testGroup, 0 /* shard */, 4 /* id */, 1 /* generation */)
		time.Sleep(time.Second)
		a.wantCommit(clearOfPrefix("k"), machine.CodeOK)
		w.waitUntil("the target has dropped the move", func() bool { return !b.isImporting(0) })
	}, holdAll)
}

func TestAVerificationHurriesForAClear(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.fillShard()
		unblock := m.target.blockScans(scansMax)
		defer unblock()
		m.start(nil)
		m.waitUntil("the target serves the shard", func() bool { return m.target.shard(0).State == machine.ShardOwned })
		m.target.fillForLargeClear()
		m.target.wantCommit(clearOfPrefix("k"), machine.CodeBusy)
		hasPaused := m.target.hasPaused(func() {
			unblock()
			m.target.server.digests.running.Wait()
		})
		if hasPaused {
			t.Error("the verification has paused")
		}
		m.waitDone()
	}, withPacer)
}
