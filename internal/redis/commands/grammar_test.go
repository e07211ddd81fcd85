package commands

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

// grammar generates random commands, starting from the symbol COMMAND. Each uppercase word is replaced by one of
// its alternatives, which may contain further uppercase words.
type grammar map[string][]string

var capitals = regexp.MustCompile("[A-Z]+")

func (g grammar) line(rng *rand.Rand) string {
	line := "COMMAND"
	for capitals.MatchString(line) {
		line = capitals.ReplaceAllStringFunc(line, func(word string) string {
			return g[word][rng.IntN(len(g[word]))]
		})
	}
	return line
}

// randomLikeRedis runs firstCommand and then the given number of random commands, both locally and on a real
// Redis, and compares the replies. Odd seeds use RESP3. unordered lists the commands whose replies may differ in
// order.
func randomLikeRedis(t *testing.T, seed uint64, g grammar, firstCommand string, steps int, unordered ...string) {
	t.Helper()
	redis := redistest.Start(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	local, start := newLocal(), time.Now()
	local.resp3 = seed%2 == 1
	if local.resp3 {
		redis.Do(t, "hello", "3")
	}
	run := func(line string) {
		args := strings.Fields(line)
		want, got := redis.Do(t, args...), local.do(args...)
		if slices.Contains(unordered, args[0]) {
			want, got = sortLines(want), sortLines(got)
		}
		if !redistest.SameReplies(args, got, want, start) {
			t.Fatalf("seed %d: %s\n got %q\nwant %q", seed, line, got, want)
		}
	}
	run(firstCommand)
	for range steps {
		run(g.line(rng))
	}
}

func sortLines(reply string) string {
	lines := strings.Split(reply, "\r\n")
	slices.Sort(lines)
	return strings.Join(lines, "\r\n")
}
