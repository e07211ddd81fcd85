package batches

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/stopwatch"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
)

// slowKeys takes a millisecond for each key and page.
type slowKeys map[string]keyspace.Stored

func (s slowKeys) Load(name []byte) (keyspace.Stored, bool, error) {
	time.Sleep(time.Millisecond)
	return s[string(name)], true, nil
}

type timeByShard [3]time.Duration

func (a *timeByShard) Charge(_ int, shard shardmap.ShardID, used time.Duration) { a[shard] += used }

func newTimedProgram(lines ...string) (*Interpreter, *Program, *timeByShard) {
	x, account := NewInterpreter(func() uint64 { return 1 }, slog.Default()), new(timeByShard)
	x.Clock = stopwatch.NewClock(1)
	p := &Program{Account: account}
	for _, line := range lines {
		p.Commands = append(p.Commands, Command{Args: bytes.Fields([]byte(line))})
	}
	return x, p, account
}

const scriptWithOneRead = "eval redis.call('get',KEYS[1]) 1 b"

func TestAProgramIsNotChargedForItsWait(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		x, p, account := newTimedProgram("hget a f", scriptWithOneRead)
		for range ConcurrentScriptsMax {
			x.ScriptSlots <- struct{}{}
		}
		time.AfterFunc(time.Second, func() { <-x.ScriptSlots })
		p.Shard = 1
		x.Run(p, x.NewEnv(slowKeys{}, 1, new(admit.Claim)))
		if want := (timeByShard{1: 2 * time.Millisecond}); *account != want {
			t.Errorf("got %v, want %v", *account, want)
		}
	})
}

func TestAFrameTimesOnlyScriptsAndLargeCommands(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		keys := slowKeys{}
		x, fill, _ := newTimedProgram("rpush c" + strings.Repeat(" element", 20_000))
		x.Run(fill, x.NewEnv(keys, 1, new(admit.Claim)))
		for _, c := range fill.changes {
			keys[string(c.Key)] = keyspace.Stored{Version: 1, Kind: c.Kind, Body: c.Body}
		}
		x, p, account := newTimedProgram("lindex c 10000", scriptWithOneRead, "lpos c absent")
		p.Parts = make([]leader.Part, len(p.Commands))
		for i := range p.Parts {
			p.Parts[i].Shard = uint32(i)
		}
		var f *Frames
		f = x.NewFrames(keys, func([]byte) shardmap.ShardID { return shardmap.ShardID(f.part.Shard) }, 1, new(admit.Claim))
		f.Run(p)
		if account[0] != 0 || account[1] != time.Millisecond || account[2] < 5*time.Millisecond {
			t.Errorf("got %v, want 0, 1 ms and at least 5 ms", *account)
		}
	})
}

type noKeys struct{}

func (noKeys) Load([]byte) (keyspace.Stored, bool, error) { return keyspace.Stored{}, true, nil }

// BenchmarkTiming shows what each clock adds to a small program.
func BenchmarkTiming(b *testing.B) {
	for _, clock := range []string{"none", "passing", "thread"} {
		b.Run(clock, func(b *testing.B) {
			x, p, _ := newTimedProgram("hget a f")
			p.IsLengthy = clock == "thread"
			if clock == "none" {
				x.Clock = nil
			}
			for b.Loop() {
				x.Run(p, x.NewEnv(noKeys{}, 1, new(admit.Claim)))
			}
		})
	}
}
