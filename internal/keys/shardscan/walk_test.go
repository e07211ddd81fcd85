package shardscan

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeCluster answers scans as kv.proto allows.
type fakeCluster struct {
	m *shardmap.Map
	// names holds the sorted keys of each shard.
	names [][]string
	// mischief, if set, makes responses end early and merges fail.
	mischief         *rand.Rand
	requests, rounds int
}

func newFakeCluster(shards, groups int, keys []string) *fakeCluster {
	c := &fakeCluster{m: &shardmap.Map{Level: protocol.Highest, Shards: make([]shardmap.Assignment, shards)}, names: make([][]string, shards)}
	for shard := range shards {
		c.m.Shards[shard].Group = raft.GroupID(2 + shard%groups)
	}
	for _, key := range slices.Sorted(slices.Values(keys)) {
		shard := c.m.Sharding().Shard([]byte(key))
		c.names[shard] = append(c.names[shard], key)
	}
	return c
}

func (c *fakeCluster) misbehaves() bool { return c.mischief != nil && c.mischief.IntN(8) == 0 }

func (c *fakeCluster) scan(shard uint32, start []byte, limit int) *flotillav1.Result {
	r := new(flotillav1.Result)
	first, _ := slices.BinarySearch(c.names[shard], string(start))
	for _, name := range c.names[shard][first:] {
		if len(r.Pairs) == limit {
			r.Next = []byte(name)
			break
		}
		r.Pairs = append(r.Pairs, &flotillav1.KeyValue{Key: []byte(name)})
	}
	return r
}

func (c *fakeCluster) answer(q *flotillav1.Request) *flotillav1.Response {
	c.requests++
	scan, further := q.Ops[0].GetScan(), q.GetFurther().GetShards()
	if c.misbehaves() {
		further = further[:len(further)/2] // A shard has moved.
	}
	if q.GetFurther().GetMerge() != flotillav1.FurtherShards_MERGE_NEVER && !c.misbehaves() {
		merged := c.scan(uint32(q.Shard), nil, -1)
		for _, shard := range further {
			merged.Pairs = append(merged.Pairs, c.scan(shard, nil, -1).Pairs...)
		}
		if len(merged.Pairs) <= int(q.Further.Keys) {
			slices.SortFunc(merged.Pairs, func(a, b *flotillav1.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
			return &flotillav1.Response{Results: []*flotillav1.Result{merged}, FurtherMerged: true, FurtherDone: uint32(len(further))}
		}
	}
	limit := int(scan.Limit)
	if c.misbehaves() {
		limit = 1 // The names are long.
	}
	r := &flotillav1.Response{Results: []*flotillav1.Result{c.scan(uint32(q.Shard), scan.Start, limit)}}
	keysLeft := int(q.GetFurther().GetKeys()) - len(r.Results[0].Pairs)
	for i := 0; i < len(further) && keysLeft > 0; i++ {
		r.FurtherDone++
		if page := c.scan(further[i], nil, min(keysLeft, int(scan.Limit))); len(page.Pairs) > 0 {
			keysLeft -= len(page.Pairs)
			r.Parts = append(r.Parts, &flotillav1.TxnAnswer{Shard: uint64(further[i]), Results: []*flotillav1.Result{page}})
		}
	}
	return r
}

// page runs a walk to the end of its page.
func (c *fakeCluster) page(t *testing.T, w Walk) Walk {
	t.Helper()
	w.End = len(c.names)
	for requests := w.Requests(c.m); len(requests) > 0; requests = w.Requests(c.m) {
		c.rounds++
		var responses []*flotillav1.Response
		for _, q := range requests {
			responses = append(responses, c.answer(q))
		}
		if err := w.Add(responses); err != nil {
			t.Fatal(err)
		}
	}
	return w
}

func numbered(format string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf(format, i))
	}
	return keys
}

// withoutSevens hides the names that end in 7, and those from "t" on.
type withoutSevens struct{}

func (f withoutSevens) Shows(name []byte) bool {
	return f.Skip(name) != nil && name[len(name)-1] != '7'
}

func (withoutSevens) Skip(name []byte) []byte {
	if name[0] >= 't' {
		return nil
	}
	return name
}

// TestAWalkFindsEachKeyOnce scans random clusters, whose shards move between the pages.
func TestAWalkFindsEachKeyOnce(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		shards, groups, count := 1<<rng.IntN(10), 1+rng.IntN(1<<rng.IntN(8)), 1+rng.IntN(1<<rng.IntN(10))
		keys := slices.Concat(numbered("k%d", rng.IntN(1<<rng.IntN(11))), numbered("t%d", rng.IntN(20)), numbered("a{tag}%d", rng.IntN(1<<rng.IntN(8))))
		c := newFakeCluster(shards, groups, keys)
		c.mischief = rng
		var filter Filter
		if seed%3 == 0 {
			filter = withoutSevens{}
			keys = slices.DeleteFunc(keys, func(key string) bool { return !filter.Shows([]byte(key)) })
		}
		surplus := rng.IntN(2) * count / 2
		var got []string
		for place, pages := (Place{}), 0; place.Shard < shards; pages++ {
			mayMerge := pages == 0 && seed%3 == 1
			w := c.page(t, Walk{Place: place, Count: count, Surplus: surplus, MayMerge: mayMerge, Filter: filter})
			if hasSurplus := len(w.Names) > count+surplus; (hasSurplus && !(mayMerge && w.IsAtEnd())) || pages > len(keys)+shards {
				t.Fatalf("seed %d: page %d has %d keys, want at most %d", seed, pages, len(w.Names), count+surplus)
			}
			for _, name := range w.Names {
				got = append(got, string(name))
			}
			place = w.Place
			c.m.Shards[rng.IntN(shards)].Group = raft.GroupID(2 + rng.IntN(groups))
		}
		slices.Sort(got)
		if slices.Sort(keys); !slices.Equal(got, keys) {
			t.Fatalf("seed %d: the scan has returned %d keys, want each of %d once", seed, len(got), len(keys))
		}
	}
}

func TestWhatAWalkCosts(t *testing.T) {
	for _, x := range []struct {
		name                   string
		shards, groups, keys   int
		walk                   Walk
		requestsMax, roundsMax int
		wantAll                bool
	}{
		{"no keys", 1024, 8, 0, Walk{Count: 10}, 80, 3, true},
		{"no keys in the largest cluster", 65536, 200, 0, Walk{Count: 10}, walkRequestsMax, 16, true},
		{"fewer keys than the count", 1024, 8, 900, Walk{Count: 1000}, 90, 5, true},
		{"a small prefix", 1024, 8, 100, Walk{Count: 10, MayMerge: true}, 8, 2, true},
		{"a large prefix", 64, 4, 20_000, Walk{Count: 100, MayMerge: true}, 1, 1, false},
		{"large shards", 64, 8, 20_000, Walk{Count: 200}, 1, 1, false},
	} {
		c := newFakeCluster(x.shards, x.groups, numbered("k%d", x.keys))
		w := c.page(t, x.walk)
		if c.requests > x.requestsMax || c.rounds > x.roundsMax || w.IsAtEnd() != x.wantAll {
			t.Errorf("%s: %d requests in %d rounds end at shard %d, want at most %d in %d, and the end: %t",
				x.name, c.requests, c.rounds, w.Shard, x.requestsMax, x.roundsMax, x.wantAll)
		}
	}
}

func TestPagesEndBetweenSmallShards(t *testing.T) {
	c, pages := newFakeCluster(512, 4, numbered("k%d", 5000)), 0
	for place := (Place{}); place.Shard < 512; pages++ {
		if place = c.page(t, Walk{Place: place, Count: 120}).Place; place.Start != nil {
			t.Fatalf("a page ends at %q in shard %d", place.Start, place.Shard)
		}
	}
	if c.rounds > pages+pages/10 {
		t.Errorf("%d pages take %d rounds of requests, want about one each", pages, c.rounds)
	}
}

func TestAWalkFinishesItsFirstShard(t *testing.T) {
	for keys, want := range map[int]int{FinishKeysMin: 1, FinishKeysMin + 1: 0} {
		c := newFakeCluster(1, 1, numbered("k%d", keys))
		if w := c.page(t, Walk{Count: 10, FirstShardKeys: FinishKeys(1)}); w.Shard != want || len(w.Names) != FinishKeysMin {
			t.Errorf("a page with %d of %d keys ends in shard %d, want %d", len(w.Names), keys, w.Shard, want)
		}
	}
}

func TestAPageOfLongNamesEndsEarly(t *testing.T) {
	const nameBytes = 32 << 10
	c := newFakeCluster(512, 200, numbered("%d"+strings.Repeat("x", nameBytes), 2*walkBytesMax/nameBytes))
	if w := c.page(t, Walk{Count: CountMax}); w.Bytes < walkBytesMax || w.Bytes > walkBytesMax+walkBytesMax/8 {
		t.Errorf("the page has %d bytes, want about %d", w.Bytes, walkBytesMax)
	}
}
