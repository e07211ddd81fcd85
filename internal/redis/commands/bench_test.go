package commands

import (
	"bytes"
	"fmt"
	"maps"
	"strconv"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// fill runs a command with the numbers 1 to n as extra arguments, 1000 of them per call. The words in prefixWords, such
// as the score for ZADD, precede each number.
func (l *localDB) fill(n int, prefixWords string, command ...string) {
	for from := 1; from <= n; from += 1000 {
		args := command[:len(command):len(command)]
		for i := from; i < min(from+1000, n+1); i++ {
			args = append(append(args, words(prefixWords)...), strconv.Itoa(i))
		}
		l.do(args...)
	}
}

// BenchmarkPending measures commands on consumer groups that have many pending entries.
func BenchmarkPending(b *testing.B) {
	for _, pending := range []int{10, 100_000} {
		local := newLocal()
		local.do("xgroup", "create", "s", "g", "0", "mkstream")
		for i := range pending {
			local.do("xadd", "s", strconv.Itoa(i+1), "field", "value")
		}
		local.do("xreadgroup", "group", "g", "c", "streams", "s", ">")
		lastID := pending
		id := func() string { return strconv.Itoa(lastID/2 + 1) }
		for _, line := range []string{"xreadgroup group g c streams s >", "xack s g ID", "xclaim s g d 0 ID", "xautoclaim s g d 0 ID count 1", "xpending s g", "xpending s g - + 10"} {
			b.Run(fmt.Sprintf("%s/%d", words(line)[0], pending), func(b *testing.B) {
				for b.Loop() {
					lastID++
					local.do("xadd", "s", strconv.Itoa(lastID), "field", "value")
					args := words(line)
					for i := range args {
						if args[i] == "ID" {
							args[i] = id()
						}
					}
					local.do(args...)
				}
			})
		}
	}
}

// BenchmarkRemoveMany measures commands that remove half or all of 200,000 elements.
func BenchmarkRemoveMany(b *testing.B) {
	local := newLocal()
	local.fill(200_000, "", "sadd", "set")
	local.fill(200_000, "7", "zadd", "zset")
	original := local.stored
	for _, line := range []string{"spop set 100000", "zremrangebyrank zset 50000 149999", "zremrangebyscore zset 7 7", "zpopmin zset 100000"} {
		b.Run(words(line)[0], func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				local.stored = maps.Clone(original)
				b.StartTimer()
				local.do(words(line)...)
			}
		})
	}
}

// BenchmarkLoadHash measures an HSET of 1,000 new fields. In the larger hash, each field changes a page of its own.
func BenchmarkLoadHash(b *testing.B) {
	const format = " field:%[1]d value:%[1]d"
	for _, fields := range []int{8_000, 80_000, 800_000} {
		b.Run(strconv.Itoa(fields), func(b *testing.B) {
			local := newLocal()
			local.runProgram(loadLine("hset", format, 0, fields))
			args := bytes.Fields([]byte(loadLine("hset", format, fields, 1000)))
			for b.Loop() {
				space := keyspace.New(local, 1 /* now */)
				Run(&Env{Space: space}, args)
				changes, _ := space.Take()
				for i := range changes {
					changes[i].Splice()
				}
				b.ReportMetric(float64(len(changes)), "pages/op")
			}
		})
	}
}
