package commands

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// serverPair runs commands both locally and on a real Redis. All replies must be equal, except for times that
// depend on when the commands ran.
type serverPair struct {
	redis *redistest.Server
	local *localDB
}

func newServerPair(t *testing.T, redis *redistest.Server, resp3 bool) *serverPair {
	redis.Do(t, "flushall")
	redis.Do(t, "hello", map[bool]string{false: "2", true: "3"}[resp3])
	local := newLocal()
	local.resp3 = resp3
	return &serverPair{redis, local}
}

func (s *serverPair) do(t *testing.T, args ...string) {
	t.Helper()
	want, got := s.redis.Do(t, args...), s.local.do(args...)
	if !equalExceptTimes(args[0], got, want) {
		t.Fatalf("RESP3 %v: %s\n got %q\nwant %q", s.local.resp3, strings.Join(args, " "), got, want)
	}
}

// These match the parts of a reply that may differ between the two sides: a current time in unix ms or an ID with such a
// time, an idle time in XPENDING, an idle time in XINFO, and the statistics of the radix tree.
var (
	nowID     = regexp.MustCompile(`\b1[789]\d{11}(-\d+)?\b`)
	idleEntry = regexp.MustCompile(`:(\d+)\r\n:\d+\r\n`)
	idleField = regexp.MustCompile(`idle\r\n:(\d+)\r\n`)
	treeSize  = regexp.MustCompile(`radix-tree-\w+\r\n:\d+\r\n`)
)

// groupLag matches the counters of a group, which Redis 7.0 gets wrong; see TestLagAsRecorded.
var groupLag = regexp.MustCompile(`(entries-read|lag)\r\n[^\r]+\r\n`)

// equalExceptTimes compares two replies to a command. Idle times may differ by ten seconds, because the two
// sides run each command at different times.
func equalExceptTimes(command, a, b string) bool {
	a, idleA := withoutTimes(command, a)
	b, idleB := withoutTimes(command, b)
	return a == b && slices.EqualFunc(idleA, idleB, func(x, y int) bool { return max(x-y, y-x) < 10_000 })
}

// withoutTimes replaces the current times and the idle times in a reply. It returns the idle times in milliseconds.
func withoutTimes(command, reply string) (rest string, idleTimes []int) {
	reply = nowID.ReplaceAllString(reply, "<now>")
	// Flotilla has no radix tree, so ignore its statistics.
	reply = treeSize.ReplaceAllString(reply, "")
	reply = groupLag.ReplaceAllString(reply, "")
	idle := idleField
	if strings.EqualFold(command, "xpending") {
		idle = idleEntry
	}
	rest = idle.ReplaceAllStringFunc(reply, func(found string) string {
		ms := idle.FindStringSubmatch(found)[1]
		n, _ := strconv.Atoi(ms)
		idleTimes = append(idleTimes, n)
		return strings.Replace(found, ":"+ms, ":<idle>", 1)
	})
	return rest, idleTimes
}

// Two close idle times must count as equal, even if a round number lies between them.
func TestIdleTimesAreComparedByDistance(t *testing.T) {
	reply := func(ms int) string { return fmt.Sprintf("$4\r\nidle\r\n:%d\r\n", ms) }
	if !equalExceptTimes("xinfo", reply(9_990), reply(10_010)) {
		t.Error("idle times that are 20 ms apart count as different")
	}
	if equalExceptTimes("xinfo", reply(5), reply(105_000)) {
		t.Error("idle times that are 105 s apart count as equal")
	}
}

func streamsLikeRedis(t *testing.T, script string) {
	t.Helper()
	redis := redistest.Start(t)
	for _, resp3 := range []bool{false, true} {
		pair := newServerPair(t, redis, resp3)
		for _, line := range strings.Split(script, "\n") {
			if args := words(line); len(args) > 0 {
				pair.do(t, args...)
			}
		}
	}
}

func TestStreamEntriesLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		hset text a 1
		xadd text * a 1
		xadd text * a
		xadd s 0 a 1
		xadd s 0-0 a 1
		xadd s 0-* a 1
		xadd s 0-* a 1
		xadd s 5 a 1 b 2
		xadd s 5-0 a 1
		xadd s 4-* a 1
		xadd s 5-* <empty> <empty>
		xadd s 7-3 a 1
		xadd s 7-2 a 1
		xadd s 007-4 a 1
		xadd s - a 1
		xadd s + a 1
		xadd s 1-2-3 a 1
		xadd s -5 a 1
		xadd s 5- a 1
		xadd s x-* a 1
		xadd s -* a 1
		xadd s 99999999999999999999 a 1
		xadd s 8 a
		xadd s 8 a 1 b
		xadd s nomkstream
		xadd none nomkstream * a 1
		xadd text nomkstream * a 1
		xinfo stream none
		xadd s nomkstream 8 a 1
		xadd s maxlen 2
		xadd s * a 1
		xadd s 9 a 1
		xlen s
		xlen none
		xlen text
		xinfo stream s
		xrange s - +
		xrevrange s + -
		xrange s 5 5
		xrange s (5 8
		xrange s (5-1 (8
		xrange s (5-1 (7-3
		xrange s (5-0 (5-1
		xrange s ( 8
		xrange s (- 8
		xrange s - (+
		xrange s - (0
		xrange s - (0-0
		xrange s (18446744073709551615-18446744073709551615 +
		xrange s (18446744073709551615 +
		xrange s x y
		xrange s 1 y
		xrange s 8 5
		xrevrange s 8 5
		xrevrange s 8 (5-1 count 1
		xrevrange s (8 (5-1 count 10
		xrevrange s (0-0 -
		xrange s - + count 0
		xrange s - + count -5
		xrange s - + count x
		xrange s - + count
		xrange s - + foo 1
		xrange s - + count 3 count 1
		xrange none - + count 0
		xrange none - +
		xrange text - +
		xrange text x +
		xdel s 5-1 5-1 6 7-3
		xdel s 5 x
		xdel none x
		xdel text x
		xdel s 0-1
		xinfo stream s
		xrange s - +
		xdel s 0-2 5-0 7-4 8-0
		xinfo stream s
		del s
		xadd s 18446744073709551615-18446744073709551614 a 1
		xadd s * a 1
		xadd s * a 1
		xadd s 5 a 1
		del s
		xadd s 5-18446744073709551615 a 1
		xadd s 5-* a 1
		xadd s 6-* a 1
		xadd s`)
}

func TestStreamTrimmingLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		xadd s maxlen 2 1 a 1
		xadd s maxlen 2 2 a 1
		xadd s maxlen 2 3 a 1
		xadd s maxlen = 2 4 a 1
		xadd s maxlen ~ 2 5 a 1
		xadd s minid 4 6 a 1
		xadd s minid ~ 6 7 a 1
		xadd s minid = 6 8 a 1
		xrange s - +
		xadd s maxlen 0 9 a 1
		xinfo stream s
		xadd s 10 a 1
		xadd s 11 a 1
		xadd s 12 a 1
		xadd s maxlen 2 minid 3 13 a 1
		xadd s maxlen 2 maxlen 2 13 a 1
		xadd s maxlen x 13 a 1
		xadd s maxlen -1 13 a 1
		xadd s maxlen ~ 13
		xadd s maxlen ~ 13 a 1
		xadd s minid x 13 a 1
		xadd s limit 5 13 a 1
		xadd s limit 0 13 a 1
		xadd s limit -1 13 a 1
		xadd s limit x 13 a 1
		xadd s limit 5 x a 1
		xadd s maxlen 2 limit 5 13 a 1
		xadd s maxlen ~ 2 limit 5 13 a 1
		xadd s limit 5 maxlen ~ 2 14 a 1
		xtrim s maxlen
		xtrim s maxlen 2 foo
		xtrim s limit 5
		xtrim s limit 0
		xtrim s minid 11 limit 5
		xtrim s minid ~ 11 limit 5
		xtrim s nomkstream maxlen 5
		xtrim s maxlen ~
		xtrim s maxlen = 4
		xtrim s minid 12-1
		xtrim s minid 12-1
		xtrim s foo 1
		xtrim s maxlen 1
		xtrim none maxlen 1
		xtrim none maxlen x
		hset text a 1
		xtrim text maxlen 1
		xinfo stream s
		xtrim s maxlen 0
		xinfo stream s`)
}

// Approximate trimming removes whole blocks, so the block boundaries must match those of Redis.
func TestBlocksAreTrimmedLikeRedis(t *testing.T) {
	redis := redistest.Start(t)
	for _, trim := range []string{
		"maxlen ~ 350", "maxlen ~ 349", "maxlen ~ 13", "maxlen ~ 11", "minid ~ 333", "maxlen ~ 250", "maxlen ~ 200", "maxlen ~ 10 limit 100", "maxlen ~ 10 limit 250",
		"maxlen ~ 10 limit 0", "maxlen ~ 10", "minid ~ 250", "minid ~ 200", "minid ~ 201", "minid ~ 999", "maxlen 250", "maxlen 200",
		"maxlen 199", "minid 201", "minid 250", "minid 5 ", "maxlen 0",
	} {
		pair := newServerPair(t, redis, false /* resp3 */)
		for i := range 350 {
			// The last entries are so large that four of them fill a block.
			value := strings.Repeat("x", i/300*1000)
			pair.do(t, "xadd", "s", strconv.Itoa(i+1), "a", value)
		}
		pair.do(t, append([]string{"xtrim", "s"}, words(trim)...)...)
		pair.do(t, "xinfo", "stream", "s")
		pair.do(t, "xrange", "s", "-", "+")
		pair.do(t, "xrevrange", "s", "320", "198", "count", "110")
		pair.do(t, "xrange", "s", "198", "320", "count", "110")
	}
}

func TestXSetIDLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		xsetid s 5
		xadd s 3 a 1
		xadd s 4 a 1
		xsetid s 3
		xsetid s x
		xsetid s 5-1
		xsetid s 5 entriesadded 1
		xsetid s 5 entriesadded -1
		xsetid s 5 entriesadded x
		xsetid s 5 entriesadded
		xsetid s 5 entriesadded 10 maxdeletedid 6
		xsetid s 5 entriesadded 10 maxdeletedid 2
		xsetid s 6 maxdeletedid x
		xsetid s 6 foo 1
		xinfo stream s
		xsetid s 7 maxdeletedid 7 entriesadded 10
		xinfo stream s
		xsetid s 6
		xadd s * a 1
		hset text a 1
		xsetid text 5
		xsetid text x`)
}

func TestXReadLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		xread streams s 0
		xadd s 1 a 1
		xadd s 2 a 1 b 2
		xadd other 3 a 1
		xread streams s 0
		xread streams s other none 0 0 0
		xread count 1 streams s other 0-0 2-1
		xread count 0 streams s 0
		xread count -1 streams s 0
		xread count x streams s 0
		xread streams s 1
		xread streams s 2
		xread streams s $
		xread streams s other $ 0
		xread streams s +
		xread streams s -
		xread streams s >
		xread streams s x
		xread streams s other 0
		xread streams s
		xread count 1 foo
		xread streams
		xread group g c streams s 0
		xread noack streams s 0
		xread block 1 streams s $
		xread block -1 streams s $
		xread block x streams s $
		xread block 5 streams s 0
		xread s 0 0
		xread streams s s 0 0
		xread streams s 18446744073709551615-18446744073709551615
		hset text a 1
		xread streams s text 0 0
		xread streams text s x 0
		xread streams s text x 0`)
}

func TestStreamGroupsLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		xgroup foo
		xgroup
		xgroup create s g
		xgroup create s g 0
		xgroup create s g x mkstream
		xinfo stream s
		xgroup create s g $ mkstream
		xgroup create s g $ mkstream
		xgroup create s g 0 foo
		xgroup create s g 0 entriesread
		xgroup create s h 0 entriesread -2
		xgroup create s h 0 entriesread x
		xgroup create s h 0 entriesread 5 mkstream
		xgroup create s i - mkstream
		xinfo stream s
		xlen s
		xinfo groups s
		xinfo stream s
		xinfo stream s full
		xadd s 1 a 1
		xadd s 2 a 1
		xadd s 3 a 1
		xadd s 4 a 1
		xgroup create s k $
		xinfo groups s
		xreadgroup group g c streams s >
		xreadgroup group g c streams s >
		xreadgroup group h c count 2 streams s >
		xreadgroup group h d count 1 noack streams s >
		xreadgroup group h d count 1 streams s >
		xreadgroup group h d streams s 0
		xreadgroup group h c streams s 0
		xreadgroup group h c streams s 1
		xreadgroup group h c count 1 streams s 0
		xreadgroup group h c count 1 streams s -
		xreadgroup group h c count 1 streams s $
		xreadgroup group x c streams s >
		xreadgroup group h c streams none >
		xreadgroup group h c streams s none > >
		xreadgroup group h c block 1 streams s >
		xreadgroup group h e streams s 18446744073709551615-18446744073709551615
		xreadgroup group h
		xreadgroup streams s s s > > >
		xreadgroup count 1 noack block 1 streams s >
		xinfo stream s full
		xinfo consumers s h
		xinfo consumers s x
		xinfo consumers none h
		xinfo groups s
		xinfo groups none
		xdel s 1
		xreadgroup group h c streams s 0
		xinfo groups s
		xack s h 1 1 5
		xack s h x
		xack s x x
		xack none x x
		xack s h 2 4
		xgroup createconsumer s h c
		xgroup createconsumer s h z
		xgroup createconsumer s x z
		xgroup createconsumer none x z
		xgroup delconsumer s g c
		xgroup delconsumer s g c
		xgroup delconsumer s x c
		xgroup setid s h 2
		xgroup setid s h 2 mkstream
		xgroup setid s h x
		xgroup setid s x 2
		xgroup setid s h 2 entriesread 1
		xreadgroup group h z streams s >
		xgroup setid s h $
		xgroup setid s h -
		xinfo stream s full
		xgroup destroy s h
		xgroup destroy s h
		xgroup destroy none h
		hset text a 1
		xgroup create text g 0 mkstream
		xgroup destroy text g
		xreadgroup group g c streams text >
		xack text g 1
		xinfo stream text
		xinfo groups text
		xinfo consumers text g
		xinfo stream none
		xinfo stream s foo
		xinfo stream s full count 1
		xinfo stream s full count 0
		xinfo stream s full count -1
		xinfo stream s full count x
		xinfo stream s full count
		xinfo stream s full foo 1
		xinfo stream s full count 1 1
		xinfo foo
		xinfo`)
}

func TestPendingLikeRedis(t *testing.T) {
	streamsLikeRedis(t, `
		xpending s g
		xgroup create s g 0 mkstream
		xpending s g
		xpending s x
		xadd s 1 a 1
		xadd s 2 a 1
		xadd s 3 a 1
		xadd s 4 a 1
		xadd s 5 a 1
		xreadgroup group g c count 2 streams s >
		xreadgroup group g d count 2 streams s >
		xpending s g
		xpending s g - + 10
		xpending s g - + 1
		xpending s g (1 (4 10
		xpending s g (1 (4 10 d
		xpending s g - + 10 x
		xpending s g - + 0
		xpending s g - + -1
		xpending s g - + x
		xpending s g x + 10
		xpending s g - x 10
		xpending s g - (0-0 10
		xpending s g - +
		xpending s g idle 0 - + 10
		xpending s g idle 60000 - + 10
		xpending s g idle 60000 - + 10 c
		xpending s g idle x - + 10 c
		xpending s g idle 5 - +
		xpending s g idle - + 10 c
		xpending s g - + 10 c d e f
		xclaim s g e 0 1 3
		xclaim s g e 60000 2
		xclaim s g e 0 1 3 justid
		xclaim s g e 0 1 idle 105000
		xclaim s g e 0 2 time 5
		xclaim s g e 0 3 retrycount 7
		xpending s g - + 10
		xclaim s g f 60000 1 2 3 4 idle 205000 justid
		xpending s g idle 200000 - + 10
		xclaim s g f 0 5 justid
		xclaim s g f 0 5 force
		xclaim s g f 0 5-1 6 force
		xclaim s g f 0 5 force lastid 7
		xclaim s g f 0 5 lastid x
		xclaim s g f 0 5 lastid
		xclaim s g f 0 5 idle
		xclaim s g f 0 5 idle x
		xclaim s g f 0 5 time x
		xclaim s g f 0 5 retrycount x
		xclaim s g f 0 5 retrycount -3
		xclaim s g f 0 5 foo
		xclaim s g f 0 x
		xclaim s g f x 5
		xclaim s g f -1 5
		xclaim s g f 0 5 5 5 idle -5
		xclaim s x f 0 5
		xclaim none g f 0 5
		xinfo stream s full
		xdel s 2 4
		xclaim s g f 0 2 5
		xpending s g - + 10
		xautoclaim s g h 0 - count 2
		xautoclaim s g h 0 3 count 1
		xautoclaim s g h 0 (3 justid
		xautoclaim s g h 60000 -
		xautoclaim s g h 0 - count 0
		xautoclaim s g h 0 - count x
		xautoclaim s g h 0 - count
		xautoclaim s g h 0 - foo
		xautoclaim s g h x -
		xautoclaim s g h 0 x
		xautoclaim s g h 0 (18446744073709551615-18446744073709551615
		xautoclaim s x h 0 -
		xautoclaim none x h 0 -
		xautoclaim s g h 0 - count 999999999999999999
		xautoclaim s g h 0 - count 99999999999999999999
		xpending s g
		xinfo stream s full
		hset text a 1
		xpending text g
		xclaim text g f 0 5
		xautoclaim text g f 0 -`)
}

// A blocking XREAD with "$" must pin the last ID when it starts. Otherwise it would miss entries that arrive
// between two attempts.
func TestLastIDsStayWhileClientsWait(t *testing.T) {
	local := newLocal()
	local.do("xadd", "s", "5-1", "a", "1")
	local.do("hset", "text", "a", "1")
	for line, want := range map[string]string{
		"xread block 0 streams s none t s $ $ 3 0-0": "xread block 0 streams s none t s 5-1 0-0 3 0-0",
		"XREAD BLOCK 5 STREAMS s $":                  "XREAD BLOCK 5 STREAMS s 5-1",
		"xread block 5 streams s text $ $":           "WRONGTYPE Operation against a key holding the wrong kind of value",
		"xread streams s $":                          "xread streams s $",
		"xread block x streams s $":                  "xread block x streams s $",
		"xreadgroup group g c block 0 streams s $":   "xreadgroup group g c block 0 streams s $",
		"blpop s $": "blpop s $",
	} {
		args := bytes.Fields([]byte(line))
		pinnedArgs, errorReply := catalog.FixLastIDs(args, func(args [][]byte) reply.Reply {
			return Run(&Env{Space: keyspace.New(local, 1)}, args)
		})
		got := string(bytes.Join(pinnedArgs, []byte(" ")))
		if errorReply != nil {
			got = errorReply.Text
		}
		if got != want || string(bytes.Join(args, []byte(" "))) != line {
			t.Errorf("%s\n got %s\nwant %s", line, got, want)
		}
	}
}

// Each case gives the argument indexes of the streams for which a command waits and its timeout, or the start of its
// error.
func TestStreamsToWaitFor(t *testing.T) {
	for line, want := range map[string]string{
		"xread streams s 0":                                   "[]",
		"xread block 0 count 1 streams s t 0 0":               "[6 7] 0s",
		"xread block 1500 streams s 0":                        "[4] 1.5s",
		"xreadgroup group g c noack block 20 streams s t > >": "[8 9] 20ms",
		"xread block -1 streams s 0":                          "ERR timeout is negative",
		"xread block 1 streams s":                             "ERR Unbalanced",
	} {
		args := bytes.Fields([]byte(line))
		keys, timeout, fault := catalog.FindAtLeader(args).Blocks(args)
		got := fmt.Sprint(keys, " ", timeout, fault)
		if fault != "" {
			got = fault
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
		positions, ok := catalog.FindAtLeader(args).KeysOf(args)
		hasOtherKeys := len(keys) > 0 && !slices.Equal(positions, keys)
		if ok != (fault == "") || hasOtherKeys {
			t.Errorf("%s: KeysOf returns %v, %v, which disagrees with the keys %v and the error %q of Blocks", line, positions, ok, keys, fault)
		}
	}
}

// TestRandomStreams runs random commands. It uses few keys, IDs and names, so that the commands interact.
func TestRandomStreams(t *testing.T) {
	redis := redistest.Start(t)
	for seed := range size.Choose[uint64](t, 2, 6) {
		pair := newServerPair(t, redis, seed%2 == 1 /* resp3 */)
		g := streamGenerator{rand.New(rand.NewPCG(seed, 1))}
		for step := range 2000 {
			pair.do(t, g.command()...)
			if step%10 == 0 {
				pair.do(t, "xinfo", "stream", g.key(), "full", "count", "0")
			}
			// Keep each stream within one block.
			if step%80 == 0 {
				pair.do(t, "del", g.key())
			}
		}
	}
}

type streamGenerator struct{ *rand.Rand }

func (g streamGenerator) pick(from ...string) string { return from[g.IntN(len(from))] }
func (g streamGenerator) key() string                { return g.pick("s", "s", "t") }
func (g streamGenerator) group() string              { return g.pick("g", "g", "h") }
func (g streamGenerator) consumer() string           { return g.pick("c", "d", "e") }
func (g streamGenerator) number() string             { return strconv.Itoa(g.IntN(5)) }
func (g streamGenerator) id() string                 { return fmt.Sprintf("%d-%d", g.IntN(20), g.IntN(3)) }
func (g streamGenerator) from() string               { return g.pick("-", g.id(), "("+g.id()) }
func (g streamGenerator) to() string                 { return g.pick("+", g.id(), "("+g.id()) }

func (g streamGenerator) command() []string {
	k, grp, c := g.key(), g.group(), g.consumer()
	line := g.pick(
		"xadd "+k+" "+g.pick("1", "5", "8", "12", "19")+"-* f "+g.number(),
		"xadd "+k+" "+g.id()+" f "+g.number()+" g "+g.number(),
		"xadd "+k+" "+g.pick("maxlen", "maxlen ~", "minid")+" "+g.number()+" "+g.id()+" f 1",
		"xdel "+k+" "+g.id()+" "+g.id()+" "+g.id(),
		"xtrim "+k+" "+g.pick("maxlen", "maxlen ~", "minid")+" "+g.number(),
		"xsetid "+k+" "+g.id()+g.pick("", " entriesadded "+g.number(), " maxdeletedid "+g.id()),
		"xrange "+k+" "+g.from()+" "+g.to()+g.pick("", " count "+g.number()),
		"xrevrange "+k+" "+g.to()+" "+g.from()+g.pick("", " count "+g.number()),
		"xread count "+g.number()+" streams s t "+g.id()+" "+g.pick("$", g.id()),
		"xgroup create "+k+" "+grp+" "+g.pick("$", "0", g.id())+g.pick("", " mkstream")+g.pick("", " entriesread "+g.number()),
		"xgroup create "+k+" "+grp+" "+g.pick("$", "0", g.id())+" mkstream",
		"xgroup setid "+k+" "+grp+" "+g.pick("$", "0", g.id())+g.pick("", " entriesread "+g.number()),
		g.pick("xgroup destroy "+k+" "+grp, "xgroup delconsumer "+k+" "+grp+" "+c, "xgroup createconsumer "+k+" "+grp+" "+c),
		"xreadgroup group "+grp+" "+c+" count "+g.number()+g.pick("", " noack")+" streams "+k+" "+g.pick(">", ">", g.id()),
		"xreadgroup group "+grp+" "+c+" count "+g.number()+" streams "+k+" >",
		"xack "+k+" "+grp+" "+g.id()+" "+g.id()+" "+g.id(),
		"xpending "+k+" "+grp+g.pick("", " "+g.from()+" "+g.to()+" "+g.number()+g.pick("", " "+c)),
		"xclaim "+k+" "+grp+" "+c+" 0 "+g.id()+" "+g.id()+" "+g.id()+
			g.pick("", " force")+g.pick("", " justid")+g.pick("", " retrycount "+g.number())+g.pick("", " lastid "+g.id()),
		"xautoclaim "+k+" "+grp+" "+c+" "+g.pick("0", "60000")+" "+g.from()+" count "+g.pick("1", "2", "3")+g.pick("", " justid"),
		"xinfo groups "+k,
		"xinfo consumers "+k+" "+grp,
	)
	return strings.Fields(line)
}

func TestLagAsRecorded(t *testing.T) {
	newLocalWithStoppedClock().replay(t, readTestdata(t, "lag.txt"))
}

// The replies are recorded, because CI runs Redis 7.0. It lacks SET IFEQ, MSETEX, XDELEX, XACKDEL and the related
// options of XTRIM.
func TestConditionsAsRecorded(t *testing.T) {
	newLocalWithStoppedClock().replay(t, readTestdata(t, "conditions.txt"))
	useSmallPages(t)
	newLocalWithStoppedClock().replay(t, readTestdata(t, "conditions.txt"))
}
