package commands

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// streamDumpCases returns scripts that each create a stream k.
func streamDumpCases() map[string]string {
	var long, mixed []string
	for i := range 450 {
		long = append(long, fmt.Sprintf("xadd k %d-%d temperature %d unit C", 1700000000000+i/3, i, i*i))
		mixed = append(mixed, fmt.Sprintf("xadd k %d f%d %s", i+1, i%3, strings.Repeat("x", i*i%5000)))
	}
	return map[string]string{
		"empty":          "xgroup create k g $ mkstream",
		"one entry":      "xadd k 5-7 a 1",
		"same fields":    "xadd k 5-7 a 1 b -2\nxadd k 5-8 a 3 b 99999999999\nxadd k 9-0 a <empty> b x",
		"other fields":   "xadd k 5-7 a 1\nxadd k 5-8 b 2 c 3\nxadd k 9-0 a 1\nxadd k 9-1 1 1",
		"deleted":        "xadd k 5-7 a 1\nxadd k 5-8 a 2\nxadd k 9-0 a 1\nxdel k 5-8\nxdel k 9",
		"highest ID":     "xadd k 18446744073709551615-18446744073709551615 a 1",
		"long":           strings.Join(long, "\n"),
		"many sizes":     strings.Join(mixed, "\n"),
		"trimmed":        strings.Join(long, "\n") + "\nxtrim k maxlen 130",
		"groups":         strings.Join(long, "\n") + "\nxgroup create k g 0\nxreadgroup group g c count 300 streams k >\nxgroup create k h $\nxgroup createconsumer k g d",
		"pending, gone":  "xadd k 1 a 1\nxadd k 2 a 1\nxgroup create k g 0\nxreadgroup group g c streams k >\nxdel k 1",
		"many consumers": "xadd k 1 a 1\nxadd k 2 a 1\nxgroup create k g 0\nxreadgroup group g c count 1 streams k >\nxreadgroup group g d streams k >\nxclaim k g e 0 1 retrycount 4000000000",
	}
}

// TestStreamDumpsAreExchangedWithRedis restores Redis's stream dumps in Flotilla, and Flotilla's in Redis.
func TestStreamDumpsAreExchangedWithRedis(t *testing.T) {
	server := redistest.Start(t)
	redis := func(args ...string) string { return server.Do(t, args...) }
	infoCommand := []string{"xinfo", "stream", "k", "full", "count", "0"}
	content := func(do func(args ...string) string) string { return treeSize.ReplaceAllString(do(infoCommand...), "") }
	for name, script := range streamDumpCases() {
		local := newLocal()
		redis("flushall")
		for _, line := range strings.Split(script, "\n") {
			redis(words(line)...)
		}
		want, redisDump := content(redis), bulkString(redis("dump", "k"))
		if strings.HasPrefix(want, "-") {
			t.Fatalf("%s: there is no stream: %s", name, want)
		}
		if r := local.do("restore", "k", "0", redisDump); r != "+OK\r\n" || content(local.do) != want {
			t.Errorf("%s: Flotilla did not restore the dump of Redis correctly: %.100q\n got %.2000q\nwant %.2000q", name, r, content(local.do), want)
		}
		localDump := bulkString(local.do("dump", "k"))
		if r := redis("restore", "k", "0", localDump, "replace"); r != "+OK\r\n" || content(redis) != want {
			t.Errorf("%s: Redis did not restore the dump of Flotilla correctly: %.100q\n got %.2000q\nwant %.2000q", name, r, content(redis), want)
		}
		addCommand := []string{"xadd", "k", "18446744073709551615-*", "a", "1"}
		if want, got := redis(addCommand...), local.do(addCommand...); want != got || content(redis) != content(local.do) {
			t.Errorf("%s: after the next XADD, the replies or the streams differ: %q, want %q", name, got, want)
		}
		checkDamagedDumps(t, name, local, redisDump)
	}
}

// Dumps from before Redis 7.0 lack the count of added entries, the highest deleted ID, and each group's count of
// read entries.
func TestOldStreamDumps(t *testing.T) {
	server := redistest.Start(t)
	local := newLocal()
	server.Do(t, "xadd", "k", "5-1", "a", "1")
	server.Do(t, "xadd", "k", "6-1", "a", "2")
	dump := bulkString(server.Do(t, "dump", "k"))
	value := dump[1 : len(dump)-10]
	// Cut off the first ID, the highest deleted ID, the count of added entries, and the count of groups.
	end := len(value) - 6
	// The group is named "g", has the last ID 5-1, and has no pending entries or consumers.
	group := "\x01g\x05\x01\x00\x00"
	oldDump := withChecksum([]byte("\x0f" + value[:end] + "\x01" + group))
	for _, args := range [][]string{{"restore", "k", "0", oldDump, "replace"}, {"xinfo", "stream", "k"}, {"xinfo", "groups", "k"}} {
		if want, got := server.Do(t, args...), local.do(args...); got != want {
			t.Errorf("%.20q\n got %q\nwant %q", args, got, want)
		}
	}
}

// A dump can name the fields once for many entries. The restored stream repeats them, and must still respect the
// size limit.
func TestRestoredStreamsAreLimited(t *testing.T) {
	server := redistest.Start(t)
	rng := rand.New(rand.NewPCG(1, 1))
	// The name is long and random, so it does not compress.
	name := make([]byte, 3000)
	for i := range name {
		name[i] = byte(rng.Uint32())
	}
	server.Do(t, "config", "set", "stream-node-max-bytes", "0")
	server.Do(t, "config", "set", "stream-node-max-entries", "0")
	server.Do(t, "eval", "for i = 1, 24000 do redis.call('xadd', 'k', '*', ARGV[1], 1) end", "0", string(name))
	dump := bulkString(server.Do(t, "dump", "k"))
	if got := newLocal().do("restore", "k", "0", dump); len(dump) > 300_000 || !strings.Contains(got, "too large") {
		t.Errorf("RESTORE of a dump of %d bytes replied %s, want a dump of at most 300,000 bytes and an error about the size", len(dump), got)
	}
}
