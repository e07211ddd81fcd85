package commands

import (
	"encoding/binary"
	"fmt"
	"hash/crc64"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

func TestDumpLikeRedis(t *testing.T) {
	likeRedis(t, `
		dump none
		dump
		set s hello
		dump s
		set s <empty>
		dump s
		set s 0
		dump s
		set s -129
		dump s
		set s 40000
		dump s
		set s -2147483648
		dump s
		set s 2147483648
		dump s
		set s 007
		dump s
		set s abcdefghijklmnopqrst
		dump s
		restore s 0 x
		restore s 0 x replace
		restore t -1 x
		restore t x x
		restore t 0 x
		restore t 0 <empty>
		restore t 0 x other
		restore t 0 x idletime
		restore t 0 x idletime x
		restore t 0 x idletime -1
		restore t 0 x idletime 1 freq 1
		restore t 0 x freq 256
		restore t 0 x freq 1 idletime 1
		restore t 0 x freq 1 absttl
		restore t 0`)
}

// dumpCases returns commands that create keys of all types and encodings.
func dumpCases() map[string][]string {
	long := strings.Repeat("0123456789", 8) + "!"
	cases := map[string][]string{
		"text":           {"set", "k", "hello"},
		"integer":        {"set", "k", "-70000"},
		"compressible":   {"set", "k", strings.Repeat("abc", 100_000)},
		"incompressible": {"set", "k", string(slices.Concat(sequence(300), sequence(200), sequence(20_000)))},
		"small list":     {"rpush", "k", "a", "", "1", "-1", "127", "128", "-4096", "4095", "32767", "-32768", "8388607", "-8388608", "2147483647", "9223372036854775807", long, strings.Repeat("x", 5000)},
		"list":           {"rpush", "k", strings.Repeat("x", 20_000)},
		"intset 16":      {"sadd", "k", "-1", "2", "32767"},
		"intset 32":      {"sadd", "k", "-1", "2", "32768"},
		"intset 64":      {"sadd", "k", "-1", "2", "2147483648"},
		"set":            {"sadd", "k", "a", "1"},
		"small hash":     {"hset", "k", "a", "1", "b", "", "", "x"},
		"hash":           {"hset", "k", "a", long},
		"small zset":     {"zadd", "k", "1", "a", "-0.1", "b", "inf", "c", "-inf", "d", "1e300", "e", "1e-7", "f"},
		"zset":           {"zadd", "k", "1", "a", "-0.1", long, "inf", "c", "-inf", "d", "1e300", "e"},
	}
	for name, command := range map[string]string{"long list": "rpush", "long set": "sadd", "long hash": "hset", "long zset": "zadd"} {
		args := []string{command, "k"}
		for i := range 2_000 {
			args = append(args, fmt.Sprint(i*i))
		}
		cases[name] = args
	}
	return cases
}

// sequence returns n bytes that compress badly.
func sequence(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i * i / 7)
	}
	return b
}

// readContent reads the whole value of key k, whatever its type is.
func readContent(do func(args ...string) string) string {
	return strings.Join([]string{
		do("type", "k"), do("get", "k"), do("lrange", "k", "0", "-1"), sortLines(do("smembers", "k")),
		sortLines(do("hgetall", "k")), do("zrange", "k", "0", "-1", "withscores"),
	}, "\n")
}

// TestDumpsAreExchangedWithRedis restores Redis's dumps in Flotilla, and Flotilla's dumps in Redis.
func TestDumpsAreExchangedWithRedis(t *testing.T) {
	server := redistest.Start(t)
	redis := func(args ...string) string { return server.Do(t, args...) }
	for name, args := range dumpCases() {
		local := newLocal()
		redis("flushall")
		redis(args...)
		local.do(args...)
		want := readContent(redis)
		if strings.Contains(want, "none") || readContent(local.do) != want {
			t.Fatalf("%s: the values differ before the test begins", name)
		}
		redisDump, localDump := bulkString(redis("dump", "k")), bulkString(local.do("dump", "k"))
		if r := local.do("restore", "k", "0", redisDump, "replace"); r != "+OK\r\n" || readContent(local.do) != want {
			t.Errorf("%s: we cannot restore the dump of Redis: %.100q", name, r)
		}
		if r := redis("restore", "k", "0", localDump, "replace"); r != "+OK\r\n" || readContent(redis) != want {
			t.Errorf("%s: Redis cannot restore our dump: %.100q", name, r)
		}
		checkDamagedDumps(t, name, local, redisDump)
	}
}

// TestALongStringIsRestored restores a long string that Redis has compressed in its dump.
func TestALongStringIsRestored(t *testing.T) {
	server, local, long := redistest.Start(t), newLocal(), strings.Repeat("abc", 3<<20)
	server.Do(t, "set", "k", long)
	dump := bulkString(server.Do(t, "dump", "k"))
	if r := local.do("restore", "k", "0", dump); r != "+OK\r\n" || bulkString(local.do("get", "k")) != long {
		t.Errorf("RESTORE of a dump of %d bytes did not bring back the string of %d bytes: it replied %.100q", len(dump), len(long), r)
	}
}

// checkDamagedDumps corrupts single bytes of a dump. With the old checksum RESTORE must fail. With a recomputed
// checksum it must at least not panic.
func checkDamagedDumps(t *testing.T, name string, local *localDB, dump string) {
	for i := 0; i < len(dump); i += 1 + i/5 {
		b := []byte(dump)
		b[i] ^= byte(1 + i*37%255)
		if got := local.do("restore", "d", "0", string(b), "replace"); got != "-ERR DUMP payload version or checksum are wrong\r\n" {
			t.Errorf("%s: byte %d is wrong, but RESTORE replies %q", name, i, got)
		}
		local.do("restore", "d", "0", withChecksum(b[:len(b)-10]), "replace")
	}
}

// withChecksum adds the version and the checksum to a value.
func withChecksum(value []byte) string {
	value = append(slices.Clone(value), 10, 0)
	crc := ^crc64.Update(math.MaxUint64, crc64.MakeTable(0x95ac9329ac4bc9b5), value)
	return string(binary.LittleEndian.AppendUint64(value, crc))
}

// TestRestoreLikeRedis restores encodings that only older servers write, and malformed values.
func TestRestoreLikeRedis(t *testing.T) {
	server := redistest.Start(t)
	redis := func(args ...string) string { return server.Do(t, args...) }
	local := newLocal()
	ziplist := func(count byte, entries ...string) string {
		body := strings.Join(entries, "")
		size, last := byte(11+len(body)), byte(10+len(body)-len(entries[len(entries)-1]))
		return string([]byte{size, size, 0, 0, 0, last, 0, 0, 0, count, 0}) + body + "\xff"
	}
	integers := []string{"\x00\xf1", "\x02\xfd", "\x02\xfe\xff", "\x03\xc0\x00\x80", "\x04\xf0\x00\x00\x80", "\x05\xd0\x00\x00\x00\x80",
		"\x06\xe0\x00\x00\x00\x00\x00\x00\x00\x80"}
	for name, value := range map[string]string{
		"list ziplist":         "\x0a" + ziplist(7, integers...),
		"strings in ziplist":   "\x0a" + ziplist(3, "\x00\x01a", "\x03\x40\x02bc", "\x05\x80\x00\x00\x00\x01d"),
		"hash ziplist":         "\x0d" + ziplist(2, "\x00\x01a", "\x03\xf2"),
		"zset ziplist":         "\x0c" + ziplist(2, "\x00\x01a", "\x03\x031.5"),
		"odd ziplist":          "\x0d" + ziplist(1, "\x00\x01a"),
		"wrong count":          "\x0a" + ziplist(3, "\x00\x01a"),
		"quicklist":            "\x0e\x02" + ziplist(1, "\x00\x01a") + ziplist(1, "\x00\x01b"),
		"zset with text":       "\x03\x03\x01a\x031.5\x01b\xff\x01c\xfe",
		"not a number":         "\x03\x01\x01a\xfd",
		"bytes behind a value": "\x00\x01abc",
		"empty list":           "\x01\x00",
		"empty set":            "\x02\x00",
		"empty hash":           "\x04\x00",
		"empty zset":           "\x05\x00",
		"member twice":         "\x02\x02\x01a\x01a",
		"too short":            "\x00\x3fabc",
		"nothing":              "",
		"huge list":            "\x01\x81\x0f\xff\xff\xff\xff\xff\xff\xff\x01a",
		"huge string":          "\x00\x81\x0f\xff\xff\xff\xff\xff\xff\xff\x01a",
		"huge compressed":      "\x00\xc3\x02\x81\x00\x00\x0f\xff\xff\xff\xff\xff\x01a",
	} {
		payload := withChecksum([]byte(value))
		want, got := redis("restore", "k", "0", payload, "replace"), local.do("restore", "k", "0", payload, "replace")
		if got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
		if want, got := readContent(redis), readContent(local.do); got != want {
			t.Errorf("%s:\n got %q\nwant %q", name, got, want)
		}
	}
	// Redis accepts these values and ends up with a corrupt key. Flotilla must refuse them.
	for _, value := range []string{"\x04\x02\x01a\x01b\x01a\x01b", "\x00\x05abc"} {
		if got := local.do("restore", "k", "0", withChecksum([]byte(value)), "replace"); got != "-ERR Bad data format\r\n" {
			t.Errorf("RESTORE of %q replied %s, want an error about a bad format", value, got)
		}
	}
}

// TestRestoreIsLimited restores a small payload that would decompress to a huge value.
func TestRestoreIsLimited(t *testing.T) {
	local := newLocal()
	// This decompresses to 79 MB.
	packed := "\x00a" + strings.Repeat("\xe0\xff\x00", 300_000)
	size := binary.BigEndian.AppendUint32([]byte{0x80}, uint32(1+300_000*264))
	value := slices.Concat([]byte{0, 0xc3, 0x80}, binary.BigEndian.AppendUint32(nil, uint32(len(packed))), size, []byte(packed))
	if got := local.do("restore", "k", "0", withChecksum(value)); !strings.Contains(got, "too large") {
		t.Errorf("RESTORE replies %q, want an error about the size", got)
	}
}

func TestRestoredKeysExpire(t *testing.T) {
	local := newLocal()
	local.now = time.Now().UnixMilli()
	dump := withChecksum([]byte("\x00\x01a"))
	// The ttl is in ms, and is relative unless the option is absttl. want is the reply of TTL, which is in seconds.
	for _, c := range []struct{ ttl, option, want string }{
		{"100000", "replace", ":100\r\n"}, {"1", "absttl", ":-2\r\n"}, {"0", "absttl", ":-1\r\n"},
		{"9223372036854775807", "absttl", fmt.Sprintf(":%d\r\n", (math.MaxInt64-local.now+500)/1000)},
		{"9223372036854775807", "replace", fmt.Sprintf(":%d\r\n", (math.MaxInt64-local.now+500)/1000)},
	} {
		local.do("del", "k")
		if r, ttl := local.do("restore", "k", c.ttl, dump, c.option), local.do("ttl", "k"); r != "+OK\r\n" || ttl != c.want {
			t.Errorf("%s %s: %q, TTL %q, want %q", c.ttl, c.option, r, ttl, c.want)
		}
	}
}

// The payloads are recorded, because CI runs Redis 7.0, which writes none of them.
func TestPayloadsOfLaterServers(t *testing.T) {
	script := readTestdata(t, "payloads.txt")
	local := newLocalWithStoppedClock()
	local.replay(t, script)
	for _, word := range strings.Fields(script) {
		for value, i := []byte(unhex(word)), 0; strings.HasPrefix(word, "0x") && i < len(value)-10; i++ {
			if got := local.do("restore", "d", "0", withChecksum(value[:i]), "replace"); got[0] != '-' {
				t.Errorf("RESTORE accepts the first %d bytes of %s", i, word)
			}
		}
	}
}
