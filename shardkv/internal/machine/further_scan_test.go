package machine

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestAFurtherScanIsLikeSingleScans compares a MultiShardScan with one scan per shard, for random ranges and databases,
// and with some shards skipped.
func TestAFurtherScanIsLikeSingleScans(t *testing.T) {
	const shardCount = 12
	r, random := newPebbleRig(t), rand.New(rand.NewPCG(1, 2))
	r.assignShards(t, epoch, shardCount)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Highest})
	randomKey := func(db, lengthMin int) []byte {
		b := make([]byte, lengthMin+random.IntN(2))
		for i := range b {
			b[i] = "\x00ab\xff"[random.IntN(4)]
		}
		return keyname.InDatabase(db, b)
	}
	for range 120 {
		op := put(string(randomKey(random.IntN(3), 1)), "v")
		op.TTL = random.Int64N(3) * 10_000
		// Every third shard stays empty.
		r.applyOne(t, epoch, plain(shardmap.ShardID(random.IntN(shardCount)/3*3+random.IntN(2)), op))
	}
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	const now = epoch + 15_000
	for range 2000 {
		db := random.IntN(3)
		s := Span{Prefix: randomKey(db, 0), Limit: random.Uint64N(5), KeysOnly: random.IntN(2) == 0}
		s.CountOnly = random.IntN(3) == 0
		if random.IntN(2) == 0 {
			s.Start, s.End = randomKey(db, 0), randomKey(db, 1)
		}
		f := NewMultiShardScan(view, now, s, 0 /* keysMax */, 0 /* firstShard */, shardCount-1)
		wantExpiry := int64(0)
		for shard := shardmap.ShardID(0); shard < shardCount; shard += shardmap.ShardID(1 + random.IntN(2)) {
			inc := r.machine.shards[shard].Incarnation
			run := QueryRun{View: view}
			want, err := run.Answer(&Query{Ops: []Op{{Kind: OpScan, Span: s}}}, Copy{shard, inc}, now)
			expires := run.EarliestExpiry
			got, furtherErr := f.Scan(Copy{shard, inc})
			if err != nil || furtherErr != nil || !reflect.DeepEqual(got, want.Results[0]) {
				t.Fatalf("%+v in shard %d: %+v, %v, want %+v, %v", s, shard, got, furtherErr, want.Results[0], err)
			}
			// All live keys that expire have the same expiry, so max only skips the 0 that means "none".
			wantExpiry = max(wantExpiry, expires)
		}
		if err := f.Close(); err != nil || f.EarliestExpiry != wantExpiry {
			t.Fatalf("%+v: the soonest expiry is %d, want %d: %v", s, f.EarliestExpiry, wantExpiry, err)
		}
	}
}
