package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestANearbyRead checks that a follower either responds to a nearby read, which a client sends to its
// closest replica, as the leader would, or redirects it to the leader. The same holds for a read of several
// shards.
func TestANearbyRead(t *testing.T) {
	const otherNode = selfNode + 1
	for name, c := range map[string]struct {
		setUp func(*testServer, string)
		code  flotillav1.Code
		value string
		// wantLeaderOnly is true if the refusal must say that only this read needs the leader, and that the
		// replica itself works.
		wantLeaderOnly bool
	}{
		"up to date":           {setUp: func(*testServer, string) {}, value: "v"},
		"without a leader":     {setUp: func(b *testServer, _ string) { b.host.withLock(func() { b.host.leader = 0 }) }, code: flotillav1.Code_NOT_LEADER},
		"the index is refused": {setUp: func(b *testServer, _ string) { b.host.withLock(func() { b.host.err = multiraft.ErrNotLeader }) }, code: flotillav1.Code_NOT_LEADER},
		"no answer in time":    {setUp: func(b *testServer, _ string) { b.host.withLock(func() { b.host.err = multiraft.ErrNoQuorum }) }, code: flotillav1.Code_NOT_LEADER},
		"a key that expired by the clock only": {
			setUp: func(b *testServer, key string) {
				b.host.replica.apply(time.Now().UnixMilli(), plainWrite(0, machine.Op{Kind: machine.OpPut, Key: []byte(key), Value: []byte("v"), TTL: 50}))
				time.Sleep(60 * time.Millisecond) // The time is virtual.
			},
			code:           flotillav1.Code_NOT_LEADER,
			wantLeaderOnly: true,
		},
		"a key that expired by the group's time": {
			setUp: func(b *testServer, key string) {
				now := time.Now().UnixMilli()
				b.host.replica.apply(now, plainWrite(0, machine.Op{Kind: machine.OpPut, Key: []byte(key), Value: []byte("v"), TTL: 50}))
				b.host.replica.apply(now+60, machine.TimeOnly{})
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTxnGroups(t, func(t *testing.T, w *txnGroups) {
				b, key := w.participant, keyIn(0)
				b.do(newRequest(wirePut(key, "v")))
				b.host.withLock(func() { b.host.leader = otherNode })
				c.setUp(b, key)
				for _, q := range []*flotillav1.Request{newRequest(wireGet(key)), multiShardReadRequest(txnPart(0, wireGet(key)))} {
					q.Group = uint64(testGroup)
					q.Nearby = true
					r := b.wantCode(b.do(q), c.code)
					if r.LeaderOnly != c.wantLeaderOnly {
						t.Errorf("the read got %v, want LeaderOnly = %t", r, c.wantLeaderOnly)
					}
					if len(r.Parts) > 0 {
						r.Results = r.Parts[0].Results
					}
					if r.Code == flotillav1.Code_OK && string(r.Results[0].Value) != c.value {
						t.Errorf("found %q, want %q", r.Results[0].Value, c.value)
					}
				}
			})
		})
	}
}
