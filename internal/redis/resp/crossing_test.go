package resp

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// randomCommand returns a command on a few keys, which are in different shards.
func randomCommand(r *rand.Rand) []string {
	key := func() string { return string(rune('a' + r.IntN(7))) }
	value := func() string { return strconv.Itoa(r.IntN(50)) }
	farFutureMs := strconv.FormatInt(33177117420000+r.Int64N(3)*1000, 10)
	commands := [][]string{
		{"GET", key()}, {"SET", key(), value()}, {"SET", key(), value(), "NX"}, {"SET", key(), value(), "XX", "GET"},
		{"SET", key(), value(), "PXAT", farFutureMs}, {"SET", key(), value(), "KEEPTTL"}, {"SET", key(), value(), "GET"},
		{"INCR", key()}, {"APPEND", key(), value()}, {"STRLEN", key()}, {"GETDEL", key()}, {"GETSET", key(), value()},
		{"PEXPIREAT", key(), farFutureMs}, {"PEXPIREAT", key(), farFutureMs, "GT"}, {"PEXPIREAT", key(), farFutureMs, "LT"}, {"PEXPIREAT", key(), farFutureMs, "NX"},
		{"PEXPIREAT", key(), "1"}, {"PERSIST", key()}, {"PEXPIRETIME", key()}, {"GETEX", key(), "PXAT", farFutureMs},
		{"MGET", key(), key(), key()}, {"EXISTS", key(), key(), key()}, {"DEL", key(), key()}, {"DEL", key()},
		{"MSET", key(), value(), key(), value()}, {"MSET", key(), value(), key(), value(), key(), value()},
		{"MSETNX", key(), value(), key(), value()}, {"RENAME", key(), key()}, {"RENAMENX", key(), key()},
		{"COPY", key(), key()}, {"COPY", key(), key(), "REPLACE"},
		{"HSET", key(), "f", value()}, {"HGETALL", key()}, {"HINCRBY", key(), "f", "1"}, {"LPUSH", key(), value(), value()},
		{"LRANGE", key(), "0", "-1"}, {"LMOVE", key(), key(), "LEFT", "RIGHT"}, {"ZADD", key(), value(), "m"}, {"ZRANGE", key(), "0", "-1", "WITHSCORES"},
		{"TYPE", key()}, {"BLPOP", key(), key(), "0.001"}, {"ZUNIONSTORE", key(), "2", key(), key()},
		{"EVAL", "return redis.pcall('incr', KEYS[1])", "1", key()}, {"EVAL", "return {redis.call('type', KEYS[1]), redis.call('del', KEYS[2])}", "2", key(), key()},
	}
	return commands[r.IntN(len(commands))]
}

// randomPipeline returns random commands, some of them in transactions.
func randomPipeline(r *rand.Rand, n int) (commands [][]string) {
	for len(commands) < n {
		if r.IntN(8) > 0 {
			commands = append(commands, randomCommand(r))
			continue
		}
		commands = append(commands, []string{"MULTI"})
		for range r.IntN(6) {
			commands = append(commands, randomCommand(r))
		}
		commands = append(commands, []string{"EXEC"})
	}
	return commands
}

// comparePipelines sends random commands as one pipeline to a new server, and one by one to the reference server. The
// replies must be the same, because commands on the same keys keep their order.
func comparePipelines(t *testing.T, referenceAddr string, rounds int) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	for range rounds {
		s, _ := startModel(t, 64, nil)
		ours, reference := dial(t, s.Addr().String()), dial(t, referenceAddr)
		reference.do("FLUSHALL")
		commands := randomPipeline(r, 400)
		var input strings.Builder
		for _, args := range commands {
			input.WriteString(array(args...))
		}
		go io.WriteString(ours.nc, input.String())
		for i, args := range commands {
			if want, got := reference.do(args...), ours.reply(); got != want {
				t.Fatalf("command %d, %q: %q, want %q\nthe preceding commands: %q", i, args, got, want, commands[max(0, i-12):i])
			}
		}
	}
}

func TestPipelinesKeepTheirOrder(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	comparePipelines(t, s.Addr().String(), 10)
}

func TestRandomPipelinesAsRedis(t *testing.T) {
	comparePipelines(t, startRedis(t), size.Choose(t, 20, 60))
}

// TestTransfers moves money between accounts in different shards, while other clients add up the balances. Every sum
// must be the same.
func TestTransfers(t *testing.T) {
	const accounts, clients, transfersPerClient, total = 20, 4, 100, 20 * 1000
	s, _ := startModel(t, 64, nil)
	keys, pairs := []string{"MGET"}, []string{"MSET"}
	for i := range accounts {
		key := fmt.Sprint("account:", i)
		keys, pairs = append(keys, key), append(pairs, key, "1000")
	}
	dial(t, s.Addr().String()).expect("+OK\r\n", pairs...)
	sum := func(reply string) (sum int) {
		for i, line := range strings.Split(reply, "\r\n") {
			if n, err := strconv.Atoi(line); i > 0 && err == nil {
				sum += n
			}
		}
		return sum
	}
	var writers, readers sync.WaitGroup
	var done atomic.Bool
	for range clients {
		writers.Go(func() {
			c := dial(t, s.Addr().String())
			for transfers := 0; transfers < transfersPerClient; {
				from := keys[1+rand.IntN(accounts)]
				to := keys[1+rand.IntN(accounts)]
				n := rand.IntN(100)
				c.do("WATCH", from, to)
				balance := strings.Split(c.do("GET", from), "\r\n")[1]
				c.do("MULTI")
				if funds, _ := strconv.Atoi(balance); funds >= n {
					c.do("DECRBY", from, strconv.Itoa(n))
					c.do("INCRBY", to, strconv.Itoa(n))
				}
				if reply := c.do("EXEC"); reply[:2] == "*2" {
					transfers++
				} else if reply[:2] != "*-" && reply[:2] != "*0" {
					t.Errorf("EXEC got %q, want two replies, none, or null", reply)
					return
				}
			}
		})
	}
	for i := range 2 {
		readers.Go(func() {
			c := dial(t, s.Addr().String())
			for !done.Load() {
				if i == 0 {
					if n := sum(c.do(keys...)); n != total {
						t.Errorf("the accounts that MGET returns have %d together, want %d", n, total)
						return
					}
					continue
				}
				c.do("MULTI")
				c.do(keys...)
				if reply := c.do("EXEC"); sum(strings.TrimPrefix(reply, "*1\r\n")) != total {
					t.Errorf("the balances in a transaction do not add up to %d: %q", total, reply)
					return
				}
			}
		})
	}
	writers.Wait()
	done.Store(true)
	readers.Wait()
}

// TestRenamingLosesNoWrite renames a counter while other clients keep incrementing it. Each increment must end up in
// one of the keys.
func TestRenamingLosesNoWrite(t *testing.T) {
	s, _ := startModel(t, 64, nil)
	const clients, renames = 3, 50
	var wg sync.WaitGroup
	var incrementCount atomic.Int64
	var done atomic.Bool
	for range clients {
		wg.Go(func() {
			c := dial(t, s.Addr().String())
			for !done.Load() {
				if reply := c.do("INCR", "n"); reply[0] != ':' {
					t.Errorf("INCR got %q, want an integer", reply)
					return
				}
				incrementCount.Add(1)
			}
		})
	}
	c := dial(t, s.Addr().String())
	keys := []string{"MGET", "n"}
	for i := range renames {
		key := fmt.Sprint("n:", i)
		for {
			reply := c.do("RENAME", "n", key)
			if reply == "+OK\r\n" {
				break
			}
			if reply != "-ERR no such key\r\n" {
				t.Fatalf("RENAME got %q, want OK or that there is no such key", reply)
			}
		}
		keys = append(keys, key)
	}
	done.Store(true)
	wg.Wait()
	total := int64(0)
	for i, line := range strings.Split(c.do(keys...), "\r\n") {
		if n, err := strconv.ParseInt(line, 10, 64); err == nil && i > 0 {
			total += n
		}
	}
	if total != incrementCount.Load() {
		t.Errorf("%d of %d increments are left", total, incrementCount.Load())
	}
}

// TestManyScriptsShareRequests checks that calls of a long script are merged, even in the first pipeline of a
// connection. Neither the size of the source nor the unknown size of the replies may give each call its own request.
func TestManyScriptsShareRequests(t *testing.T) {
	s, m := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	m.hold = make(chan struct{})
	call := array("EVAL", "return redis.call('incr', KEYS[1]) --"+strings.Repeat("x", 10<<10), "2", "a", "b")
	c.send(strings.Repeat(call, 100))
	wait.For(t, "all commands are read", func() bool { return s.stats.commands.total.Load() >= 100 })
	close(m.hold)
	for i := range 100 {
		if got := c.reply(); got != fmt.Sprintf(":%d\r\n", i+1) {
			t.Fatalf("script %d replied %q, want %d", i, got, i+1)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.requests > 20 {
		t.Errorf("%d requests for 100 scripts, want at most 20", m.requests)
	}
}

// TestMoreThanARequestTakes checks that a command such as MGET is refused if it does not fit into one request, or if the
// cluster refuses it as a whole. Key by key, it would not be atomic.
func TestMoreThanARequestTakes(t *testing.T) {
	s, m := startModel(t, 64, nil)
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		if len(req.Ops) > 5 {
			return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "the answer is too large"}, nil
		}
		return nil, nil
	}
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "MSET", "a", "1", "b", "2")
	for _, name := range []string{"MGET", "EXISTS", "TOUCH", "DEL", "UNLINK"} {
		for _, keys := range [][]string{{"a"}, {"a", "b"}} {
			c.expect("-UNSUPPORTED the answer is too large\r\n", append([]string{name}, slices.Repeat(keys, 6)...)...)
		}
		c.expectPrefix("-UNSUPPORTED the request has more than", name+strings.Repeat(" a b", limits.RequestOpsMax/2+1))
	}
	c.expect(":2\r\n", "EXISTS", "a", "b")
}

// TestLargeTransactions checks that a transaction above a limit has no effect, and that its error names the limit.
func TestLargeTransactions(t *testing.T) {
	s, _ := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	exec := func(want string, commands ...[]string) {
		t.Helper()
		c.expect("+OK\r\n", "MULTI")
		for _, command := range commands {
			c.expect("+QUEUED\r\n", command...)
		}
		if got := c.do("EXEC"); !strings.HasPrefix(got, want) {
			t.Errorf("EXEC: %.200q, want %q", got, want)
		}
	}
	largeDel := append([]string{"DEL"}, slices.Repeat([]string{"k", "l"}, limits.RequestOpsMax/2)...)
	big := strings.Repeat("v", 3<<20)
	c.expect("+OK\r\n", "SET", "big", big)
	exec("*1\r\n:0\r\n", largeDel)
	exec("-UNSUPPORTED the request has more than 524288 operations", []string{"SET", "x", "1"}, largeDel)
	exec("*2\r\n-ERR no such key\r\n:0\r\n", []string{"RENAME", "x", "y"}, largeDel)
	exec("*2\r\n:1\r\n+OK\r\n", []string{"COPY", "big", "a"}, []string{"RENAME", "a", "b"})
	c.expect(":1\r\n", "EXISTS", "x", "a", "b")
	c.expect(fmt.Sprintf(":%d\r\n", len(big)), "STRLEN", "b")
	commands := [][]string{{"RENAME", "b", "c"}, {"INCR", "n"}}
	for range 22 {
		// The values add up to 66 MiB.
		commands = append(commands, []string{"GET", "big"})
	}
	exec("*24\r\n+OK\r\n:1\r\n", commands...)
}

// TestNoErrorClaimsNoEffectAfterAPartialEffect checks that no error claims that a command had no effect if a part of it
// has taken effect.
func TestNoErrorClaimsNoEffectAfterAPartialEffect(t *testing.T) {
	for _, fault := range []string{
		errReplyTooLarge, "UNSUPPORTED the request is larger than 8 MiB", errBadResponse, unknownOutcome("no answer in time"), notApplied + "busy",
		"OOM no space left for new data", codeText(flotillav1.Code_INTERNAL, refusals.Other, ""), codeText(flotillav1.Code_INVALID, refusals.Other, "too large"),
	} {
		got := partialFailure(fault)
		isOtherError := !strings.HasPrefix(got, errUnknownOutcome) && !strings.HasPrefix(got, "INTERNAL internal error")
		if isOtherError || strings.Count(got, "outcome unknown") > 1 {
			t.Errorf("partialFailure(%q) = %q, want an internal error or an unknown outcome, stated once", fault, got)
		}
	}
	// The values that a write returns may exist nowhere else, so the client gets them however large they are.
	s, _ := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	big := strings.Repeat("v", 4<<20)
	existsArgs := []string{"EXISTS"}
	for i := range replyBytesMax/len(big) + 1 {
		existsArgs = append(existsArgs, fmt.Sprint("big", i))
		c.expect("+OK\r\n", "SET", existsArgs[1+i], big)
	}
	c.expect("+OK\r\n", "MULTI")
	for _, key := range existsArgs[1:] {
		c.expect("+QUEUED\r\n", "GETDEL", key)
	}
	if got := c.do("EXEC"); strings.Count(got, big) != len(existsArgs)-1 {
		t.Errorf("EXEC got %.100q, want all deleted values", got)
	}
	c.expect(":0\r\n", existsArgs...)
}
