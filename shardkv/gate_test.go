package shardkv

import (
	"errors"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

func TestAGroupServesOnlyAfterItsRaise(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newTestServer(t, testGroup, nil)
		defer b.server.Close()
		b.level.Store(protocol.Lowest)
		b.assignShards(0, 1)
		entries := b.host.committedEntries()
		key := []byte(keyIn(0))
		put := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key}}})
		get := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}})

		_, watchRefusal := b.server.newWatch(&flotillav1.WatchRequest{Group: uint64(b.id)}, nil)
		pulled, _ := b.server.Pull(t.Context(), &flotillav1.PullRequest{ClusterId: "cluster", Group: uint64(b.id), Want: flotillav1.PullRequest_WANT_ECHO})
		for call, code := range map[string]flotillav1.Code{
			"write": b.do(put).Code, "read": b.do(get).Code, "watch": watchRefusal.GetCode(), "pull": pulled.GetCode(),
		} {
			if code != flotillav1.Code_BUSY {
				t.Errorf("a %s got %v, want BUSY", call, code)
			}
		}
		var importErr error
		b.server.Import(b.id, 7, &flotillav1.ImportShard{Shard: 2, FromGroup: 9, Generation: 1}, func(_ *flotillav1.MoveReport, err error) { importErr = err })
		time.Sleep(time.Minute)
		if added := b.host.committedEntries() - entries; added != 0 || !errors.Is(importErr, multiraft.ErrBusy) {
			t.Errorf("the log got %d entries, and an import returned %v; want none, and ErrBusy", added, importErr)
		}

		b.host.withLock(func() { b.host.leader = selfNode + 1 })
		if r := b.do(get); r.Code != flotillav1.Code_NOT_LEADER || r.LeaderNode != uint64(selfNode+1) {
			t.Errorf("a follower answered %v, want its leader", r)
		}

		b.host.withLock(func() { b.host.leader = selfNode })
		b.level.Store(protocol.Serving)
		time.Sleep(2 * levelCheckPause)
		if r := b.do(put); r.Code != flotillav1.Code_OK {
			t.Errorf("after the raise a write got %v", r)
		}
	})
}
