package shardkv

import (
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// FuzzRequest checks that every request is refused or becomes a command which all replicas
// understand, with keys within the limits and in the right shard.
func FuzzRequest(f *testing.F) {
	for _, q := range []*flotillav1.Request{
		{Id: 1, Group: 2, Ops: []*flotillav1.Op{wirePut("k", "v"), wireGet("k")}},
		{Outcome: &flotillav1.Outcome{ClientId: 1, BirthMs: 2, Seq: 3}},
		{Compares: []*flotillav1.Compare{{Target: flotillav1.Compare_VALUE, Key: []byte("k")}}, Ops: []*flotillav1.Op{wireGet("k")}},
		{Session: &flotillav1.Session{ClientId: 1, BirthMs: 1, Seq: 2, Lowest: 1}, Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Prefix: []byte("a")}}}}},
		{Ops: []*flotillav1.Op{{}}},
	} {
		b, err := proto.Marshal(q)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		q := new(flotillav1.Request)
		if proto.Unmarshal(b, q) != nil {
			return
		}
		r, err := requests.Decode(q, shardmap.Sharding{Shards: 2}, nil)
		if err != nil {
			return
		}
		if r.Shard > 1 {
			t.Fatalf("the request was accepted for shard %d, but there are only 2 shards", r.Shard)
		}
		switch {
		case r.OutcomeQuery != nil:
			mustRoundTrip(t, r.OutcomeQuery)
		case r.Write != nil:
			checkOps(t, r.Shard, r.Write.Compares, r.Write.Ops, r.Write.Otherwise)
			mustRoundTrip(t, r.Write)
		default:
			checkOps(t, r.Shard, r.Read.Compares, r.Read.Ops, r.Read.Otherwise)
		}
	})
}

func mustRoundTrip(t *testing.T, c machine.Command) {
	if _, err := machine.DecodeCommand(machine.EncodeCommand(c), nil); err != nil {
		t.Fatalf("the command %#v cannot be decoded after encoding: %v", c, err)
	}
}

func checkOps(t *testing.T, shard shardmap.ShardID, compares []machine.Compare, lists ...[]machine.Op) {
	checkKey := func(key []byte) {
		if len(key) == 0 || len(key) > limits.KeyBytesMax || shardmap.Shard(key, 2) != shard {
			t.Fatalf("the invalid key %q was accepted for shard %d", key, shard)
		}
	}
	for _, c := range compares {
		checkKey(c.Key)
	}
	for _, ops := range lists {
		for i := range ops {
			if ops[i].Kind != machine.OpScan && ops[i].Kind != machine.OpClear {
				checkKey(ops[i].Key)
			}
			hasNegativeTTL := ops[i].Kind == machine.OpPut && ops[i].TTL < 0
			if ops[i].ExpireAt < 0 || hasNegativeTTL {
				t.Fatalf("a negative expiry was accepted: ExpireAt %d, TTL %d", ops[i].ExpireAt, ops[i].TTL)
			}
		}
	}
}

func wireGet(key string) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key)}}}
}

func wirePut(key, value string) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: []byte(value)}}}
}
