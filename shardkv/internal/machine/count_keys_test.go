package machine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func (r *rig) countKeys(t *testing.T, budget int) KeyCount {
	t.Helper()
	return r.census(t, budget).Keys
}

func (r *rig) census(t *testing.T, budget int) Census {
	t.Helper()
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	census, err := CountKeys(view, budget)
	if err != nil {
		t.Fatal(err)
	}
	return census
}

// TestFewKeysAreCountedExactly checks the count of each database. Pages and shards that the group does not serve must
// not be counted.
func TestFewKeysAreCountedExactly(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 8)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Highest})
	r.applyOne(t, epoch, plain(1, put("a", "1"), put(string(keyname.InDatabase(3, []byte("a"))), "1"), put("\xff\xff", "1")))
	r.applyOne(t, epoch, plain(7, put("b", "1")))
	b := r.replica.NewBatch()
	defer b.Close()
	for page := range uint32(100) {
		b.Set(valueKey(1, r.machine.shards[1].Incarnation, keyname.Page([]byte("a"), 1, page)), []byte("page"))
	}
	b.Set(valueKey(1, 0, []byte("of an earlier copy")), []byte("x"))
	b.Set(valueKey(2, 99, []byte("of a later copy")), []byte("x"))
	b.Set(valueKey(9, 1, []byte("of another group")), []byte("x"))
	b.SetApplied(r.index+1, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	if got, want := r.countKeys(t, 10), (KeyCount{0: 3, 3: 1}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestManyKeysAreEstimated(t *testing.T) {
	const budget = 4000
	for name, test := range map[string]struct {
		shards     int
		keyCountOf func(shard int) int
	}{
		"small shards":  {64, func(shard int) int { return 290 + shard%5*5 }},
		"large shards":  {4, func(int) int { return 6000 }},
		"one large tag": {64, func(shard int) int { return map[bool]int{true: 10_000, false: 150}[shard == 0] }},
	} {
		r, random, want := newPebbleRig(t), rand.New(rand.NewPCG(1, 2)), int64(0)
		r.assignShards(t, epoch, test.shards)
		for shard := range test.shards {
			var ops []Op
			for range test.keyCountOf(shard) {
				ops = append(ops, put(fmt.Sprint(random.Uint64()), fmt.Sprint(random.Uint64(), random.Uint64())))
			}
			r.applyOne(t, epoch, plain(shardmap.ShardID(shard), ops...))
			want += int64(len(ops))
		}
		if err := r.store.Flush(); err != nil {
			t.Fatal(err)
		}
		got := r.countKeys(t, budget)[0]
		t.Logf("%s: estimated %d keys, stored %d", name, got, want)
		if got < want*8/10 || got > want*12/10 {
			t.Errorf("%s: %d keys, want an estimate of %d", name, got, want)
		}
	}
}

// TestTheEstimateIgnoresCompactions counts a shard whose first keys are in the last level, which is the only compressed
// one. The other keys are in memory, in the first level, overwritten or deleted.
func TestTheEstimateIgnoresCompactions(t *testing.T) {
	const budget, keys, oldKeys = 16_000, 40_000, 10_000
	r := newPebbleRig(t)
	r.assignShards(t, epoch, 1)
	write := func(from, to int, op func(key string) Op) {
		for first := from; first < to; first += 1000 {
			var ops []Op
			for i := first; i < first+1000; i++ {
				ops = append(ops, op(fmt.Sprintf("row:%08d", i)))
			}
			r.applyOne(t, epoch, plain(0, ops...))
		}
	}
	set := func(key string) Op {
		op := put(key, strings.Repeat("0123456789", 4))
		op.TTL = 60_000
		return op
	}
	check := func(state string, want int64) {
		t.Helper()
		got := r.census(t, budget)
		t.Logf("%s: estimated %d keys, stored %d", state, got.Keys[0], want)
		for _, n := range []int64{got.Keys[0], got.Expiring[0]} {
			if n < want*9/10 || n > want*11/10 {
				t.Errorf("%s: %d keys, of which %d expire; want about %d for both", state, got.Keys[0], got.Expiring[0], want)
			}
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	compact := func() { must(r.store.Reclaim(false /* onlyDeleted */, func() bool { return false })) }
	write(0, oldKeys, set)
	compact()
	write(oldKeys, keys, set)
	check("in memory", keys)
	must(r.store.Flush())
	check("flushed", keys)
	write(keys/2, keys, set)
	must(r.store.Flush())
	check("overwritten", keys)
	write(keys*3/4, keys, del)
	must(r.store.Flush())
	check("deleted", keys*3/4)
	compact()
	check("compacted", keys*3/4)
}

// TestLargeValuesUseUpTheBudget checks that large values count against the budget, because the store reads them along
// with their keys. The second shard is therefore estimated, not read.
func TestLargeValuesUseUpTheBudget(t *testing.T) {
	r, largeValue := newRig(t), string(make([]byte, 20*ReadCostBytes))
	r.assignShards(t, epoch, 2)
	r.applyOne(t, epoch, plain(0, put("a", largeValue)))
	r.applyOne(t, epoch, plain(1, put("b", "1"), put("c", "1")))
	if got := r.countKeys(t, 20); got[0] != 2 {
		t.Errorf("the counts are %v, want twice the count of the first shard", got)
	}
}

// fillShards stores keys in each shard. The function hasExpiry says which of them get an expiry time.
func (r *rig) fillShards(t *testing.T, shardCount, keysPerShard int, hasExpiry func(shard, i int) bool) {
	for shard := range shardCount {
		ops := make([]Op, keysPerShard)
		for i := range ops {
			ops[i] = put(fmt.Sprintf("%06d", i), "x")
			if hasExpiry(shard, i) {
				ops[i].TTL = 60_000
			}
		}
		r.applyOne(t, epoch, plain(shardmap.ShardID(shard), ops...))
	}
}

func TestExpiringKeysAmongMany(t *testing.T) {
	const shardCount, keysPerShard, budget = 64, 200, 16_000
	for name, test := range map[string]struct {
		hasExpiry func(shard, i int) bool
		want      int64
	}{
		"none":                     {func(_, _ int) bool { return false }, 0},
		"a few in the sample":      {func(shard, i int) bool { return shard == 0 && i < 7 }, 7},
		"a few outside the sample": {func(shard, i int) bool { return shard == 50 && i < 7 }, 7},
		"half":                     {func(_, i int) bool { return i%2 == 0 }, shardCount * keysPerShard / 2},
	} {
		r := newRig(t)
		r.assignShards(t, epoch, shardCount)
		// Leave outdated entries in the expiry index.
		r.fillShards(t, shardCount, 1, func(_, _ int) bool { return true })
		r.fillShards(t, shardCount, keysPerShard, test.hasExpiry)
		got := r.census(t, budget)
		if got.Keys[0] != shardCount*keysPerShard || got.Expiring[0] != test.want || got.Cost > budget/16 {
			t.Errorf("%s: %d keys, %d expire, cost %d; want %d to expire", name, got.Keys[0], got.Expiring[0], got.Cost, test.want)
		}
	}
}

func TestExpiringKeysAtTheEndOfALargeShard(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.fillShards(t, 1, 3000, func(_, i int) bool { return i >= 2700 })
	if got := r.census(t, 4000).Expiring[0]; got != 300 {
		t.Errorf("%d keys expire, want 300", got)
	}
}
