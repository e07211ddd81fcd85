package batches

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// store is an in-memory set of keys. Names that begin with "a" are in shard 0, which belongs to the group under test.
// Those that begin with "b" are in shard 1, which belongs to another group.
type store struct {
	stored map[string]keyspace.Stored
	// busyKeys holds the keys that another batch is using.
	busyKeys map[string]bool
	version  uint64
}

func (x *store) Shard(name []byte) shardmap.ShardID          { return shardmap.ShardID(name[0] - 'a') }
func (x *store) Serves(shard shardmap.ShardID) bool          { return shard == 0 }
func (x *store) IsInHigherGroup(shard shardmap.ShardID) bool { return false }
func (x *store) Level() uint32                               { return protocol.Highest }

func (x *store) Read(name []byte) (keyspace.Stored, ReadOutcome, error) {
	switch {
	case !x.Serves(x.Shard(name)):
		return keyspace.Stored{}, KeyNeedsFetch, nil
	case x.busyKeys[string(name)]:
		return keyspace.Stored{}, KeyBusy, nil
	}
	return x.stored[string(name)], KeyRead, nil
}

// apply applies an entry as the state machine does. It returns false if a key has changed.
func (x *store) apply(t *testing.T, entry *machine.ProgramBatch) bool {
	for _, p := range entry.Parts {
		for _, c := range p.Compares {
			version := x.stored[string(c.Key)].Version
			exists := c.Target == machine.Exists(nil).Target
			isMissing := exists && version == 0
			hasOtherVersion := !exists && version != c.Version
			if isMissing || hasOtherVersion {
				return false
			}
		}
	}
	for _, p := range entry.Parts {
		for _, op := range p.Ops {
			switch op.Kind {
			case machine.OpPut:
				x.put(string(op.Key), string(op.Value))
			case machine.OpDelete:
				delete(x.stored, string(op.Key))
			default:
				t.Fatalf("the entry has an operation of kind %v, want only puts and deletes", op.Kind)
			}
		}
	}
	return true
}

func (x *store) put(key, value string) {
	x.version++
	x.stored[key] = keyspace.Stored{Version: x.version, Body: []byte(value)}
}

// TestBatchesCountRight runs programs that increment random keys. Their batches lack keys, conflict with other batches,
// and fail because other clients write. Each program must get the same reply as if the programs ran one at a time.
func TestBatchesCountRight(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 3))
		keys := &store{stored: make(map[string]keyspace.Stored), busyKeys: make(map[string]bool)}
		// counts holds the expected value of each key.
		counts := make(map[string]int)
		interpreter := NewInterpreter(random.Uint64, slog.New(slog.DiscardHandler))
		var queue []*Program
		for range 30 {
			p := &Program{}
			for range 1 + random.IntN(3) {
				key := fmt.Sprint(string(rune('a'+random.IntN(2))), random.IntN(3))
				p.Commands = append(p.Commands, Command{Args: [][]byte{[]byte("incr"), []byte(key)}})
				// Declare only some keys, because scripts can use keys that they do not declare.
				if random.IntN(2) == 0 {
					p.AddKey([]byte(key))
				}
			}
			queue = append(queue, p)
		}
		failures := 0
		for steps := 0; len(queue) > 0; steps++ {
			if steps > 1_000 {
				t.Fatalf("seed %d: %d programs never finish", seed, len(queue))
			}
			n := min(len(queue), 1+random.IntN(5))
			b := &Batch{Programs: slices.Clone(queue[:n])}
			queue = queue[n:]
			keys.busyKeys = map[string]bool{fmt.Sprint("a", random.IntN(6)): true}
			if b.CrossesGroups() {
				b.PrepareFetch()
				for _, p := range b.Programs {
					for _, key := range p.Keys {
						b.Fetched[string(key)] = keys.stored[string(key)]
					}
				}
			}
			for _, p := range b.Programs {
				p.Rewind()
			}
			r := b.Run(interpreter, keys, 1 /* now */)
			if len(r.DonePrograms)+len(r.Unfinished) != n {
				t.Fatalf("seed %d: of %d programs, %d are done and %d are unfinished; want each to be one or the other", seed, n, len(r.DonePrograms), len(r.Unfinished))
			}
			var unfinished []*Program
			for _, u := range r.Unfinished {
				if u.Reason != NextBatch && u.Reason != UsesOtherGroups {
					t.Fatalf("seed %d: a program is unfinished for reason %v, want one that lets it run again", seed, u.Reason)
				}
				unfinished = append(unfinished, u.Program)
			}
			// Sometimes another client writes before the entry is applied.
			if stored := keys.stored["a0"]; stored.Version != 0 && random.IntN(4) == 0 {
				keys.put("a0", string(stored.Body))
			}
			if !keys.apply(t, r.Entry) {
				failures++
				for _, p := range r.DonePrograms {
					p.AddKeysReadBy(r.Entry)
				}
				queue = append(append(r.DonePrograms, unfinished...), queue...)
				continue
			}
			for _, p := range r.DonePrograms {
				for i, c := range p.Commands {
					key := string(c.Args[1])
					counts[key]++
					if got, err := reply.Decode(p.Answer.Results[i].Value); err != nil || got.N != int64(counts[key]) {
						t.Fatalf("seed %d: INCR %s replied %+v, want %d", seed, key, got, counts[key])
					}
				}
			}
			queue = append(unfinished, queue...)
		}
		if seed == 0 && failures == 0 {
			t.Error("no batch has failed, so the test does not cover conflicts")
		}
	}
}

// slowSource blocks reads until the test releases them.
type slowSource struct {
	readCount atomic.Int32
	release   chan struct{}
}

func (x *slowSource) Load([]byte) (keyspace.Stored, bool, error) {
	x.readCount.Add(1)
	<-x.release
	return keyspace.Stored{}, true, nil
}

// TestConcurrentScriptsAreLimited checks that only a limited number of scripts run at once, because each may use much memory. The
// others must run later.
func TestConcurrentScriptsAreLimited(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
		source := &slowSource{release: make(chan struct{})}
		var finishedCount atomic.Int32
		for range ConcurrentScriptsMax + 8 {
			go func() {
				args := [][]byte{[]byte("eval"), []byte("redis.call('GET', KEYS[1]) return 7"), []byte("1"), []byte("k")}
				if r, _ := interpreter.RunCommand(interpreter.NewEnv(source, 1, new(admit.Claim)), &Command{Args: args}); r.N == 7 {
					finishedCount.Add(1)
				}
			}()
		}
		synctest.Wait()
		if n := source.readCount.Load(); n != ConcurrentScriptsMax {
			t.Errorf("%d scripts run at once, want %d", n, ConcurrentScriptsMax)
		}
		close(source.release)
		synctest.Wait()
		if n := finishedCount.Load(); n != ConcurrentScriptsMax+8 {
			t.Errorf("%d scripts have finished, want all", n)
		}
	})
}

// TestEndlessChannels checks that a script finishes even if it publishes to a different channel each time it runs.
func TestEndlessChannels(t *testing.T) {
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	keys := &store{stored: make(map[string]keyspace.Stored)}
	code := "return redis.call('PUBLISH', tostring(math.random(1e9)), 'message') + 1"
	p := &Program{Commands: []Command{{Args: [][]byte{[]byte("eval"), []byte(code), []byte("0")}}}}
	for range 2 * countRoundsMax {
		p.Rewind()
		r := (&Batch{Programs: []*Program{p}}).Run(interpreter, keys, 1 /* now */)
		if len(r.DonePrograms) == 1 {
			return
		}
		if r.Unfinished[0].Reason != NeedsReceivers {
			t.Fatalf("the script runs again for reason %d, want NeedsReceivers", r.Unfinished[0].Reason)
		}
		p.SetSubscriberCounts(r.Unfinished[0].Messages, make([]int, len(r.Unfinished[0].Messages)))
	}
	t.Error("the script has not finished after twice countRoundsMax runs")
}

// TestAnEndedScriptSaysWhy checks the message for a script that exceeds its memory. The message has no error code,
// because the client adds one.
func TestAnEndedScriptSaysWhy(t *testing.T) {
	source := `local t = {} for i = 1, 1000 do t[i] = ('x'):rep(1e6) .. i end`
	p := &Program{Commands: []Command{{Args: [][]byte{[]byte("eval"), []byte(source), []byte("0")}}}}
	keys := &store{stored: make(map[string]keyspace.Stored)}
	(&Batch{Programs: []*Program{p}}).Run(NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler)), keys, 1 /* now */)
	if text := p.Answer.Message; !strings.HasPrefix(text, "not enough memory, so it was ended") {
		t.Errorf("the message is %q, want it to begin with \"not enough memory\"", text)
	}
}

// TestFlushWhileOthersWrite checks that commands on all keys take effect even if other clients keep writing some of
// those keys.
func TestFlushWhileOthersWrite(t *testing.T) {
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	keys := &store{stored: make(map[string]keyspace.Stored)}
	p := new(Program)
	p.Listings = map[string][][]byte{"": nil}
	for i := range 10 {
		name := fmt.Sprint("a", i)
		keys.put(name, "value")
		p.Listings[""] = append(p.Listings[""], []byte(name))
	}
	for _, command := range []string{"dbsize", "keys *", "flushdb"} {
		p.Commands = append(p.Commands, Command{Args: bytes.Fields([]byte(command))})
	}
	r := (&Batch{Programs: []*Program{p}}).Run(interpreter, keys, 1 /* now */)
	keys.put("a3", "another value")
	if len(r.DonePrograms) != 1 || !keys.apply(t, r.Entry) || len(keys.stored) != 0 {
		t.Errorf("%d programs are done, and %d keys are left; want the program applied and no keys", len(r.DonePrograms), len(keys.stored))
	}
}
