package shardkv

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestSessionsDoNotGrowWithShardsTimesClients has 24 new clients write to 256 shards, with a limit of 1,024 sessions.
// A watermark lets the group replace a session's records in all shards by one number. Without watermarks,
// the group reaches the limit after a sixth of the writes.
func TestSessionsDoNotGrowWithShardsTimesClients(t *testing.T) {
	const clients, shards, sessionsMax = 24, 256, 1024
	keys := make(map[uint64]string)
	for i := 0; len(keys) < shards; i++ {
		keys[uint64(shardmap.Shard(fmt.Append(nil, i), shards))] = fmt.Sprint(i)
	}
	for _, test := range []struct {
		sendsWatermarks bool
		wantWrites      int
	}{
		{sendsWatermarks: true, wantWrites: clients * shards},
		{sendsWatermarks: false, wantWrites: sessionsMax},
	} {
		bubble.Test(t, func(t *testing.T) {
			b := newTestServer(t, testGroup, nil, func(o *Options) {
				o.Shards = func() int { return shards }
				o.Limits.Sessions = sessionsMax
			})
			defer b.server.Close()
			shardIDs := make([]shardmap.ShardID, shards)
			for i := range shardIDs {
				shardIDs[i] = shardmap.ShardID(i)
			}
			b.assignShards(shardIDs...)
			writes, birth := 0, time.Now().UnixMilli()
			for ; writes < clients*shards; writes++ {
				shard, client := uint64(writes/clients), uint64(writes%clients)
				q, seq := newRequest(wirePut(keys[shard], "")), 2*shard+2
				q.Shard = shard
				q.Session = &flotillav1.Session{ClientId: client, BirthMs: birth, Seq: seq, Lowest: seq}
				if test.sendsWatermarks {
					q.Session.Watermark = seq - 1
				}
				if b.do(q).Code != flotillav1.Code_OK {
					break
				}
			}
			if writes != test.wantWrites {
				t.Errorf("%+v: %d writes were accepted, want %d", test, writes, test.wantWrites)
			}
		})
	}
}
