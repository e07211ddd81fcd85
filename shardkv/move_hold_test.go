package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// commitAtSource commits entries of the first move of shard 0 in the log of its source.
func (b *testServer) commitAtSource(kinds ...machine.MoveKind) {
	for _, kind := range kinds {
		b.host.commit(machine.EncodeCommand(&machine.MoveEntry{Kind: kind, ID: 1, Generation: 1, Peer: otherGroup}))
	}
}

func TestTheBacklogIncludesTheWrittenValues(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, _ *testServer) {
		const valueBytes, writes = 10 << 10, 3
		a.commitAtSource(machine.MoveBeginExport)
		for range writes {
			a.wantCode(a.do(newRequest(wirePut(keyIn(0), strings.Repeat("v", valueBytes)))), flotillav1.Code_OK)
		}
		q := &flotillav1.PullRequest{ClusterId: "cluster", Group: uint64(testGroup), Migration: 1, Want: flotillav1.PullRequest_WANT_BACKLOG}
		responses := make(chan *flotillav1.PullResponse, 1)
		w.pull(q, func(r *flotillav1.PullResponse) { responses <- r })
		if r := <-responses; r.GetBacklogBytes() < writes*valueBytes || r.GetBacklogBytes() > 2*writes*valueBytes || r.GetFrozen() {
			t.Errorf("got %v, want a backlog of about %d bytes", r, writes*valueBytes)
		}
	})
}

// A recovery has set the target back to its first copy, and the source has already handed the shard off.
func TestAHoldDoesNotKeepAShardUnserved(t *testing.T) {
	holdAll := func(o *Options) { o.IsMoveHeld = func(uint64) bool { return true } }
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
		a.commitAtSource(machine.MoveBeginExport, machine.MoveHandOff)
		w.waitUntil("the source has handed off", func() bool { return a.shard(0).State == machine.ShardHandedOff })
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
	}, holdAll)
}
