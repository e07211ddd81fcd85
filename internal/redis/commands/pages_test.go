package commands

import (
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// A large collection is stored in parts, called pages. It must behave like a small one, which is stored in one record.
// These tests lower the page size, so that even small collections have pages.

func useSmallPages(t *testing.T) {
	t.Cleanup(keyspace.SmallPages(40 /* inlineBytes */, 100 /* nodeBytes */))
}

func pageSteps(t *testing.T) int { return size.Choose(t, 500, 2500) }

func TestStringsInPages(t *testing.T) {
	// This gives strings pages of 3 bytes.
	t.Cleanup(keyspace.SmallPages(6 /* inlineBytes */, 24 /* nodeBytes */))
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, stringGrammar, "hset hash field value", pageSteps(t))
		randomLikeRedis(t, seed, bitGrammar, "setbit a 500 1", pageSteps(t))
	}
	t.Run("parts", TestPartsOfStringsLikeRedis)
	t.Run("bits", TestBitsLikeRedis)
	t.Run("bitfields", TestBitFieldLikeRedis)
}

func TestListsInPages(t *testing.T) {
	useSmallPages(t)
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, listGrammar, "hset hash field value", pageSteps(t))
	}
}

func TestZSetsInPages(t *testing.T) {
	useSmallPages(t)
	for seed, members := range []int{8, 40, 400} {
		g := maps.Clone(zsetGrammar)
		for i := range members {
			g["MEMBER"] = append(g["MEMBER"], "m"+strconv.Itoa(i))
		}
		randomLikeRedis(t, uint64(seed), g, "zadd a 0 "+strings.Join(g["MEMBER"], " 0 "), pageSteps(t))
	}
}

func TestSetsInPages(t *testing.T) {
	useSmallPages(t)
	for seed, n := range []int{6, 40, 600} {
		g := setGrammar(n)
		randomLikeRedis(t, uint64(seed), g, "sadd a "+strings.Join(g["MEMBER"], " "), pageSteps(t), "smembers", "sscan", "spop", "sinter", "sunion", "sdiff")
	}
}

func TestHashesInPages(t *testing.T) {
	useSmallPages(t)
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, grammar{
			"COMMAND": {"WRITE", "WRITE", "READ KEY", "hget KEY FIELD", "hexists KEY FIELD", "hmget KEY a b c d 12 13"},
			"WRITE": {"hset KEY FIELD VALUE", "hset KEY FIELD VALUE FIELD VALUE", "hsetnx KEY FIELD VALUE", "hdel KEY FIELD FIELD FIELD",
				"hincrby KEY FIELD VALUE", "hincrbyfloat KEY FIELD VALUE", "copy KEY KEY replace", "rename KEY KEY"},
			"READ":  {"hgetall", "hkeys", "hvals", "hlen", "type"},
			"KEY":   {"a", "b", "list"},
			"FIELD": {"a", "b", "c", "d", "12", "13"},
			"VALUE": {"1", "-2", "0.5", "1e3", "9223372036854775807", "text", "a-longer-text-with-forty-characters-or-so"},
		}, "rpush list a", pageSteps(t), "hgetall", "hkeys", "hvals")
	}
}

func TestStreamsInPages(t *testing.T) {
	useSmallPages(t)
	redis := redistest.Start(t)
	for seed := range uint64(6) {
		pair := newServerPair(t, redis, seed%2 == 1 /* resp3 */)
		g := streamGenerator{rand.New(rand.NewPCG(seed, 2))}
		for step := range pageSteps(t) {
			pair.do(t, g.command()...)
			if step%10 == 0 {
				pair.do(t, "copy", g.key(), "copy", "replace")
				pair.do(t, "xinfo", "stream", g.pick("copy", "s", "t"), "full", "count", g.number())
			}
			// Keep the streams short, so that approximate trimming gives the same result in Redis.
			if step%80 == 0 {
				pair.do(t, "del", g.key())
			}
		}
	}
}

// Consumer groups gain and lose many pending entries, first with the normal page size and then
// with a small one.
func TestManyPendingEntries(t *testing.T) {
	redis := redistest.Start(t)
	for seed := range uint64(4) {
		pair := newServerPair(t, redis, seed%2 == 1 /* resp3 */)
		if seed == 2 {
			useSmallPages(t)
		}
		g := pendingGenerator{streamGenerator{rand.New(rand.NewPCG(seed, 3))}}
		for i := range pendingIDs {
			pair.do(t, "xadd", "s", strconv.Itoa(i+1), "f", "v")
		}
		for range pageSteps(t) / 5 {
			pair.do(t, "xgroup", "create", "s", g.group(), g.id())
			pair.do(t, g.command()...)
			pair.do(t, g.command()...)
			pair.do(t, "xpending", "s", g.group())
		}
	}
}

// pendingIDs is the number of entries in the stream that pendingGenerator uses.
const pendingIDs = 1200

type pendingGenerator struct{ streamGenerator }

func (g pendingGenerator) id() string { return strconv.Itoa(g.IntN(pendingIDs)) }

func (g pendingGenerator) ids() string {
	var ids strings.Builder
	from := g.IntN(pendingIDs)
	for i := range 1 + g.IntN(600) {
		ids.WriteString(" " + strconv.Itoa(from+i))
	}
	return ids.String()
}

func (g pendingGenerator) command() []string {
	grp, c, count := g.group(), g.consumer(), " count "+strconv.Itoa(g.IntN(400))
	return strings.Fields(g.pick(
		"xreadgroup group "+grp+" "+c+count+" streams s >",
		"xreadgroup group "+grp+" "+c+count+" streams s >",
		"xreadgroup group "+grp+" "+c+count+" streams s "+g.id(),
		"xgroup setid s "+grp+" "+g.id(),
		"xack s "+grp+g.ids(),
		"xack s "+grp+g.ids(),
		"xclaim s "+grp+" "+c+" 0"+g.ids()+g.pick("", " force")+" justid",
		"xautoclaim s "+grp+" "+c+" 0 "+g.id()+" count 50 justid",
		"xpending s "+grp+" "+g.id()+" + 20"+g.pick("", " "+c),
		"xinfo stream s full"+count,
		"xinfo consumers s "+grp,
		"xdel s "+g.id()+" "+g.id(),
		g.pick("xgroup destroy s "+grp, "xgroup delconsumer s "+grp+" "+c, "copy s copy replace", "xinfo stream copy full count 0"),
	))
}
