package commands

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// Each catalog entry with the flag Runs must have exactly one function, and every other entry must have none.
// functionsByID checks only that each function has an entry.
func TestFunctionsMatchTheCatalog(t *testing.T) {
	functionCounts := make(map[string]int)
	for _, f := range families() {
		for name := range f {
			functionCounts[name]++
		}
	}
	for id, e := range append(slices.Clone(catalog.All()), catalog.FindAtLeader(argsOf(catalog.Sweep))) {
		want := 0
		if e.Runs {
			want = 1
		}
		if e.ID != id || functionCounts[e.Name] != want || (functions[e.ID] != nil) != e.Runs {
			t.Errorf("%s has the ID %d and %d functions, want %d and %d", e.Name, e.ID, functionCounts[e.Name], id, want)
		}
		delete(functionCounts, e.Name)
	}
	for name := range functionCounts {
		t.Errorf("%s has a function, but the catalog has no command with exactly that name", name)
	}
}

// leaderCommands returns the commands that Run knows, without subcommands.
func leaderCommands() []*catalog.Entry {
	return slices.DeleteFunc(slices.Clone(catalog.All()), func(e *catalog.Entry) bool { return !e.AtLeader || strings.Contains(e.Name, "|") })
}

// Whatever its arguments are, a command must not panic, run for a long time, or fail after changing a key.
func TestOddArguments(t *testing.T) {
	oddArgs := strings.Fields(`s h l t z x none s h l t z <empty> 0 1 2 -1 -9223372036854775808 9223372036854775807 4294967296 1e308 -inf nan 0.5
		f m 1-1 * - + ( [ (1 [f $ > = ~ #1 u8 i64 get set ex px limit count withscores withvalues by nosort store left right min max
		and not bit byte byscore bylex rev nx xx gt lt incr match idx len weights aggregate sum maxlen minid group streams block fields`)
	rng := rand.New(rand.NewPCG(5, 0))
	for _, c := range leaderCommands() {
		local := newLocal()
		for range size.Choose(t, 60, 300) {
			for _, line := range []string{"set s 12", "hset h f 1 m 2", "rpush l f m 3", "sadd t f m", "zadd z 1 f 2 m", "xadd x 1-1 f m"} {
				if rng.IntN(10) == 0 {
					local.do(words(line)...)
				}
			}
			args := strings.Split(c.Name, "|")
			for n := max(c.Arity, -c.Arity) + rng.IntN(4); len(args) < n; {
				args = append(args, words(oddArgs[rng.IntN(len(oddArgs))])...)
			}
			checkCall(t, local, args)
		}
	}
}

// checkCall runs a command, and reports a panic or a long running time. localDB.do panics if a command fails after
// changing a key.
func checkCall(t *testing.T, local *localDB, args []string) {
	defer func() {
		if p := recover(); p != nil {
			t.Errorf("%q has panicked: %v", args, p)
		}
	}()
	if cpuTime := cputime.Measure(func() { local.do(args...) }); cpuTime > 3*time.Second {
		t.Errorf("%q took %v of CPU time, want at most 3s", args, cpuTime)
	}
}
