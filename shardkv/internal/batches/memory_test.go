package batches

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// records holds keys of any type, on which programs run one after another.
type records map[string]keyspace.Stored

func (x records) Load(name []byte) (keyspace.Stored, bool, error) { return x[string(name)], true, nil }

// run runs commands as one program. work is charged to the program before it starts, in bytes, and counts against
// limits.RequestWorkBytesMax.
func (x records) run(t *testing.T, work int, lines ...string) *Program {
	t.Helper()
	p := new(Program)
	for _, line := range lines {
		p.Commands = append(p.Commands, Command{Args: bytes.Fields([]byte(line))})
	}
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	env := interpreter.NewEnv(x, 1, new(admit.Claim))
	env.Level = protocol.Highest
	env.Space.Work(work)
	if !interpreter.Run(p, env) {
		t.Fatalf("the program %.50q did not finish", lines)
	}
	for _, c := range p.changes {
		x[string(c.Key)] = keyspace.Stored{Version: 1, Kind: c.Kind, Body: c.Body}
	}
	return p
}

// TestAProgramWithAnIncompleteResultIsRefused runs a command that stops at the work limit, followed by one whose large
// value raises that limit. The program must be refused, because the first result is incomplete.
func TestAProgramWithAnIncompleteResultIsRefused(t *testing.T) {
	keys, value := make(records), strings.Repeat("v", 2000)
	for i := range 200 {
		keys.run(t, 0, "rpush l "+value, fmt.Sprint("hset h ", i, " ", value), fmt.Sprint("sadd s ", i, value),
			fmt.Sprint("zadd z 1 ", i, value), "xadd x * f "+value, "append t "+value)
	}
	const nearLimit = limits.RequestWorkBytesMax - 150_000
	for _, line := range []string{
		"dump l", "dump h", "dump s", "dump z", "dump x", "dump t", "get t", "bitcount t",
		"lrange l 0 -1", "lpop l 200",
		"hgetall h", "sunionstore to s", "zunionstore to 1 z", "xrange x - +", "copy l to",
		"rename x to", "sort l alpha store to",
	} {
		if p := keys.run(t, nearLimit, line, "set large "+strings.Repeat("v", 1<<20)); !p.IsRefused() {
			t.Errorf("%s has replied %d bytes and changed %d keys, want a refusal",
				line, len(p.Answer.Results[0].Value), len(p.changes))
		}
	}
}

func TestAHugeReplyIsRefusedBeforeItIsBuilt(t *testing.T) {
	keys := make(records)
	keys.run(t, 0, "hset h a 1", "sadd s a", "zadd z 1 a", "hset fat f "+strings.Repeat("v", 100_000))
	for _, line := range []string{
		"hrandfield h -100000000 withvalues", "srandmember s -9223372036854775807",
		"zrandmember z -100000000 withscores",
		"hmget fat" + strings.Repeat(" f", 2000),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		p := keys.run(t, 0, line)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; !p.IsRefused() || allocated > 4<<20 {
			t.Errorf("%.40s: refused = %v after allocating %d MiB, want a refusal after at most 4 MiB", line, p.IsRefused(), allocated>>20)
		}
	}
}

// TestAProgramWithoutMemoryStops checks that a program stops as soon as it runs out of memory. It will run again, so it
// must not process its remaining arguments.
func TestAProgramWithoutMemoryStops(t *testing.T) {
	const n = 40_000
	fullGate := admit.New(admit.Options{Budget: admit.Budget{Bytes: 1}})
	defer fullGate.Close()
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	for _, line := range []string{"rpush k", "sadd k", "hset k", "zadd k", "mset", fmt.Sprint("hsetex k fields ", n/2)} {
		args := bytes.Fields([]byte(line))
		for i := range n {
			args = append(args, fmt.Append(nil, i))
		}
		env := interpreter.NewEnv(make(records), 1, &admit.Claim{Gate: fullGate})
		env.Level = protocol.Highest
		if interpreter.Run(&Program{Commands: []Command{{Args: args}}}, env) || env.Space.Memory() > 64*n {
			t.Errorf("%s continued until it used %d bytes, want it to stop early", line, env.Space.Memory())
		}
	}
}

func TestALeaderWithoutMemoryCompilesNoScript(t *testing.T) {
	fullGate := admit.New(admit.Options{Budget: admit.Budget{Bytes: 1}})
	defer fullGate.Close()
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	args := [][]byte{[]byte("eval"), []byte("return #{" + strings.Repeat("1,", 10_000) + "}"), []byte("0")}
	for _, gate := range []*admit.Gate{fullGate, nil} {
		env := interpreter.NewEnv(make(records), 1, &admit.Claim{Gate: gate})
		env.Level = protocol.Highest
		hasRun := interpreter.Run(&Program{Commands: []Command{{Args: args}}}, env)
		isCached := interpreter.Scripts.Find(script.SHA1(args[1])) != nil
		if hasMemory := gate == nil; hasRun != hasMemory || isCached != hasMemory {
			t.Errorf("with memory: %v, the script has run: %v, and is cached: %v", hasMemory, hasRun, isCached)
		}
	}
}
