package resp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// goRedis returns a go-redis client, the library that most Go programs use.
func goRedis(t *testing.T, s *Server, protocol int) *redis.Client {
	t.Helper()
	c := redis.NewClient(&redis.Options{Addr: s.Addr().String(), Protocol: protocol, ClientName: "test", MaxRetries: -1, ReadTimeout: testDeadline})
	t.Cleanup(func() { c.Close() })
	return c
}

func TestGoRedis(t *testing.T) {
	for _, protocol := range []int{2, 3} {
		t.Run(fmt.Sprint("RESP ", protocol), func(t *testing.T) {
			s, _ := startModel(t, 64, nil)
			c := goRedis(t, s, protocol)
			t.Run("strings", func(t *testing.T) { goRedisStrings(t, c) })
			t.Run("expiry", func(t *testing.T) { goRedisExpiry(t, c) })
			t.Run("transactions", func(t *testing.T) { goRedisTransactions(t, c) })
			t.Run("scan", func(t *testing.T) { goRedisScan(t, c) })
			t.Run("pipeline", func(t *testing.T) { goRedisPipeline(t, c) })
			t.Run("server", func(t *testing.T) { goRedisServer(t, c) })
		})
	}
}

// must returns a function that checks a command's error and returns its value.
func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func expectEqual[T comparable](t *testing.T, label string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: %v, want %v", label, got, want)
	}
}

func goRedisStrings(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	if err := c.Get(ctx, "none").Err(); !errors.Is(err, redis.Nil) {
		t.Errorf("GET of an absent key returned %v, want redis.Nil", err)
	}
	must[string](t)(c.Set(ctx, "k", "v", 0).Result())
	expectEqual(t, "GET", must[string](t)(c.Get(ctx, "k").Result()), "v")
	expectEqual(t, "SETNX", must[bool](t)(c.SetNX(ctx, "k", "w", 0).Result()), false)
	expectEqual(t, "SET XX", must[bool](t)(c.SetXX(ctx, "k", "w", time.Hour).Result()), true)
	expectEqual(t, "GETSET", must[string](t)(c.Do(ctx, "GETSET", "k", "x").Text()), "w")
	expectEqual(t, "GETDEL", must[string](t)(c.GetDel(ctx, "k").Result()), "x")
	expectEqual(t, "APPEND", must[int64](t)(c.Append(ctx, "a", "abc").Result()), 3)
	expectEqual(t, "STRLEN", must[int64](t)(c.StrLen(ctx, "a").Result()), 3)
	expectEqual(t, "INCRBY", must[int64](t)(c.IncrBy(ctx, "n", 41).Result()), 41)
	expectEqual(t, "DECR", must[int64](t)(c.Decr(ctx, "n").Result()), 40)
	expectEqual(t, "EXISTS", must[int64](t)(c.Exists(ctx, "a", "n", "none").Result()), 2)
	expectEqual(t, "TYPE", must[string](t)(c.Type(ctx, "a").Result()), "string")
	values := must[[]any](t)(c.MGet(ctx, "a", "none", "n").Result())
	expectEqual(t, "MGET", fmt.Sprint(values), "[abc <nil> 40]")
	expectEqual(t, "DEL", must[int64](t)(c.Del(ctx, "a", "n", "none").Result()), 2)
	must[string](t)(c.MSet(ctx, "a", 1, "b", 2, "c", 3, "d", 4).Result())
	expectEqual(t, "MSETNX", must[bool](t)(c.MSetNX(ctx, "x", 1, "d", 5).Result()), false)
	expectEqual(t, "COPY", must[int64](t)(c.Copy(ctx, "d", "y", 0 /* db */, false /* replace */).Result()), 1)
	expectEqual(t, "RENAMENX", must[bool](t)(c.RenameNX(ctx, "y", "z").Result()), true)
	must[string](t)(c.Rename(ctx, "z", "a").Result())
	expectEqual(t, "MGET", fmt.Sprint(must[[]any](t)(c.MGet(ctx, "a", "b", "x", "y", "z").Result())), "[4 2 <nil> <nil> <nil>]")
	big := strings.Repeat("b", limits.ValueBytesMax)
	must[string](t)(c.Set(ctx, "big", big, 0).Result())
	if got := must[string](t)(c.Get(ctx, "big").Result()); got != big {
		t.Errorf("a value of 4 MiB came back with %d bytes", len(got))
	}
	if err := c.Append(ctx, "big", "x").Err(); err == nil || err.Error() != errTooLarge {
		t.Errorf("APPEND past 4 MiB returned %v, want errTooLarge", err)
	}
}

func goRedisExpiry(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	began := time.Now()
	must[string](t)(c.Set(ctx, "e", "v", 100*time.Second).Result())
	ttl := must[time.Duration](t)(c.TTL(ctx, "e").Result())
	if elapsed := time.Since(began).Round(time.Second); ttl > 100*time.Second || ttl < 100*time.Second-elapsed {
		t.Errorf("TTL is %v after %v, want the rest of 100 s", ttl, elapsed)
	}
	expectEqual(t, "PERSIST", must[bool](t)(c.Persist(ctx, "e").Result()), true)
	expectEqual(t, "TTL", must[time.Duration](t)(c.TTL(ctx, "e").Result()), -1)
	expectEqual(t, "TTL", must[time.Duration](t)(c.TTL(ctx, "none").Result()), -2)
	expectEqual(t, "EXPIRE", must[bool](t)(c.Expire(ctx, "e", time.Minute).Result()), true)
	expectEqual(t, "EXPIRE NX", must[bool](t)(c.ExpireNX(ctx, "e", time.Hour).Result()), false)
	expectEqual(t, "EXPIRE GT", must[bool](t)(c.ExpireGT(ctx, "e", time.Hour).Result()), true)
	expireAt := time.Now().Add(time.Hour).Truncate(time.Second)
	expectEqual(t, "EXPIREAT", must[bool](t)(c.ExpireAt(ctx, "e", expireAt).Result()), true)
	expectEqual(t, "EXPIRETIME", must[time.Duration](t)(c.ExpireTime(ctx, "e").Result()), time.Duration(expireAt.Unix())*time.Second)
	expectEqual(t, "GETEX", must[string](t)(c.GetEx(ctx, "e", 20*time.Millisecond).Result()), "v")
	wait.For(t, "the key expires", func() bool { return errors.Is(c.Get(ctx, "e").Err(), redis.Nil) })
}

// goRedisTransactions lets several clients increment a counter with WATCH, and checks that no increment is lost.
func goRedisTransactions(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	cmds := must[[]redis.Cmder](t)(c.TxPipelined(ctx, func(p redis.Pipeliner) error {
		p.Set(ctx, "ta", 1, 0)
		p.Incr(ctx, "ta")
		p.Set(ctx, "tb", 7, 0)
		p.MGet(ctx, "ta", "none", "tb")
		return nil
	}))
	expectEqual(t, "INCR in MULTI", cmds[1].(*redis.IntCmd).Val(), 2)
	expectEqual(t, "MGET in MULTI", fmt.Sprint(cmds[3].(*redis.SliceCmd).Val()), "[2 <nil> 7]")
	const clients, incrementsPerClient = 4, 25
	var wg sync.WaitGroup
	for range clients {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for increments := 0; increments < incrementsPerClient; {
				err := c.Watch(ctx, func(tx *redis.Tx) error {
					n, err := tx.Get(ctx, "counter").Int()
					if err != nil && !errors.Is(err, redis.Nil) {
						return err
					}
					_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
						p.Set(ctx, "counter", n+1, 0)
						return nil
					})
					return err
				}, "counter")
				switch {
				case err == nil:
					increments++
				case !errors.Is(err, redis.TxFailedErr):
					t.Error(err)
					return
				}
			}
		}()
	}
	wg.Wait()
	expectEqual(t, "the counter", must[string](t)(c.Get(ctx, "counter").Result()), strconv.Itoa(clients*incrementsPerClient))
}

func goRedisScan(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	must[string](t)(c.FlushDB(ctx).Result())
	var want []string
	p := c.Pipeline()
	for i := range 2000 {
		key := fmt.Sprintf("scan:%d", i)
		want = append(want, key)
		p.Set(ctx, key, i, 0)
		p.Set(ctx, "other:"+key, i, 0)
	}
	must[[]redis.Cmder](t)(p.Exec(ctx))
	expectEqual(t, "DBSIZE", must[int64](t)(c.DBSize(ctx).Result()), 4000)
	slices.Sort(want)
	for _, count := range []int64{0, 7, 100, 100_000} {
		for _, match := range []string{"scan:*", "s*[n]:*"} {
			iterator := c.Scan(ctx, 0, match, count).Iterator()
			got := slices.Collect(iterator.Vals(ctx))
			if err := iterator.Err(); err != nil {
				t.Fatal(err)
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("SCAN %s COUNT %d gave %d keys, want %d", match, count, len(got), len(want))
			}
		}
	}
	if err := c.Scan(ctx, 12345, "", 10).Err(); err != nil {
		t.Errorf("SCAN with an invented cursor returned %v, want a page", err)
	}
	expectEqual(t, "KEYS", len(must[[]string](t)(c.Keys(ctx, "scan:*").Result())), 2000)
	must[string](t)(c.FlushAll(ctx).Result())
	expectEqual(t, "DBSIZE", must[int64](t)(c.DBSize(ctx).Result()), 0)
}

func goRedisPipeline(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	const n = 10_000
	p := c.Pipeline()
	gets := make([]*redis.StringCmd, n)
	for i := range n {
		key := fmt.Sprint("p:", i%1000)
		p.Set(ctx, key, i, 0)
		gets[i] = p.Get(ctx, key)
	}
	must[[]redis.Cmder](t)(p.Exec(ctx))
	for i, get := range gets {
		if got := get.Val(); got != strconv.Itoa(i) {
			t.Fatalf("GET %d after its SET returned %q, want the value just set", i, got)
		}
	}
}

func goRedisServer(t *testing.T, c *redis.Client) {
	ctx := t.Context()
	info := must[string](t)(c.Info(ctx).Result())
	for _, line := range []string{"redis_version:7.0.15", "role:master", "cluster_enabled:0", "flotilla_version:test", "connected_clients:"} {
		if !strings.Contains(info, line) {
			t.Errorf("INFO has no %q", line)
		}
	}
	if got := must[string](t)(c.Info(ctx, "replication").Result()); strings.Contains(got, "redis_version") {
		t.Error("INFO replication gives other sections")
	}
	expectEqual(t, "CLIENT GETNAME", must[string](t)(c.ClientGetName(ctx).Result()), "test")
	if list := must[string](t)(c.ClientList(ctx).Result()); !strings.Contains(list, "name=test") || !strings.Contains(list, "cmd=client|list") {
		t.Errorf("CLIENT LIST lacks the client's name or command: %s", list)
	}
	must[*redis.ClientInfo](t)(c.ClientInfo(ctx).Result())
	config := must[map[string]string](t)(c.ConfigGet(ctx, "max*").Result())
	expectEqual(t, "CONFIG GET", config["maxclients"], "10000")
	commands := must[map[string]*redis.CommandInfo](t)(c.Command(ctx).Result())
	if get := commands["get"]; get == nil || !get.ReadOnly || get.Arity != 2 {
		t.Errorf("COMMAND describes GET as: %+v", get)
	}
	now := must[time.Time](t)(c.Time(ctx).Result())
	if d := time.Since(now); d < -time.Second || d > testDeadline {
		t.Errorf("TIME is %v off", d)
	}
}

// runTool runs an installed executable until it exits, and returns its output.
func runTool(t *testing.T, name string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skip(name + " is not installed")
	}
	ctx, cancel := context.WithTimeout(t.Context(), testDeadline)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
	return string(out)
}

func TestRedisCLI(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	host, port, _ := net.SplitHostPort(s.Addr().String())
	cli := func(args ...string) string {
		return strings.TrimSpace(runTool(t, "redis-cli", append([]string{"-h", host, "-p", port}, args...)...))
	}
	expectEqual(t, "SET", cli("SET", "k", "v"), "OK")
	expectEqual(t, "GET", cli("-3", "GET", "k"), "v")
	expectEqual(t, "CLUSTER INFO", cli("CLUSTER", "INFO"), "ERR This instance has cluster support disabled")
	expectEqual(t, "--scan", cli("--scan", "--pattern", "k*"), "k")
	expectEqual(t, "-r", cli("-r", "3", "INCR", "n"), "1\n2\n3")
}

func TestRedisBenchmark(t *testing.T) {
	s, _ := startModel(t, 256, nil)
	host, port, _ := net.SplitHostPort(s.Addr().String())
	for _, pipeline := range []string{"1", "16"} {
		out := runTool(t, "redis-benchmark", "-h", host, "-p", port, "-t", "set,get,incr", "-n", "10000", "-c", "20", "-P", pipeline, "-r", "1000", "-q")
		if strings.Contains(out, "Error") || strings.Count(out, "requests per second") != 3 {
			t.Errorf("redis-benchmark -P %s reported an error or fewer than three results: %s", pipeline, out)
		}
		t.Logf("-P %s: %s", pipeline, strings.ReplaceAll(out, "\r", "\n"))
	}
	oneShardServer, _ := startModel(t, 1, nil)
	_, port, _ = net.SplitHostPort(oneShardServer.Addr().String())
	if out := runTool(t, "redis-benchmark", "-h", host, "-p", port, "-t", "mset", "-n", "2000", "-c", "10", "-P", "16", "-q"); !strings.Contains(out, "requests per second") || strings.Contains(out, "Error") {
		t.Errorf("redis-benchmark -t mset reported an error or no result: %s", out)
	}
}
