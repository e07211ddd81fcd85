//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestGoRedisOnACluster uses go-redis with RESP2 and RESP3. Data that is written through one node must be readable
// through the others.
func TestGoRedisOnACluster(t *testing.T) {
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	for _, protocol := range []int{2, 3} {
		t.Run(fmt.Sprint("RESP", protocol), func(t *testing.T) {
			clientOf := func(i int) *redis.Client {
				return d.RedisWith(redis.Options{Addr: d.RESP(i), Protocol: protocol})
			}
			a, b, c := clientOf(0), clientOf(1), clientOf(2)
			ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
			defer cancel()
			if err := a.FlushAll(ctx).Err(); err != nil {
				t.Fatal(err)
			}
			t.Run("HELLO", func(t *testing.T) { checkHello(ctx, t, a, protocol) })
			t.Run("strings", func(t *testing.T) { checkStringsAcrossNodes(ctx, t, a, b) })
			t.Run("TTL", func(t *testing.T) { checkTTLAcrossNodes(ctx, t, a, b) })
			t.Run("MULTI and WATCH", func(t *testing.T) { checkWatchAcrossNodes(ctx, t, a, b) })
			t.Run("a pipeline of 10,000, and SCAN", func(t *testing.T) { pipelineAndScan(ctx, t, a, []*redis.Client{a, b, c}) })
		})
	}
}

// checkHello sends HELLO itself, because go-redis would silently fall back to RESP2.
func checkHello(ctx context.Context, t *testing.T, c *redis.Client, protocol int) {
	reply, err := c.Do(ctx, "HELLO", protocol).Result()
	if err != nil {
		t.Fatal(err)
	}
	gotProtocol := ""
	switch fields := reply.(type) {
	case map[any]any: // RESP3 has maps
		gotProtocol = fmt.Sprint(fields["proto"])
		if protocol != 3 {
			t.Errorf("HELLO %d answers with a map", protocol)
		}
	case []any:
		for i := 0; i+1 < len(fields); i += 2 {
			if fields[i] == "proto" {
				gotProtocol = fmt.Sprint(fields[i+1])
			}
		}
		if protocol != 2 {
			t.Errorf("HELLO %d answers with a list", protocol)
		}
	}
	if gotProtocol != strconv.Itoa(protocol) {
		t.Errorf("HELLO %d says proto %q: %v", protocol, gotProtocol, reply)
	}
}

func checkStringsAcrossNodes(ctx context.Context, t *testing.T, a, b *redis.Client) {
	if err := a.Set(ctx, "bin\x00\r\nkey", "bin\x00\r\nvalue", 0).Err(); err != nil {
		t.Fatal(err)
	}
	if got, err := b.Get(ctx, "bin\x00\r\nkey").Result(); err != nil || got != "bin\x00\r\nvalue" {
		t.Errorf("GET at another node returned %q and error %v, want the binary value", got, err)
	}
	if err := b.Get(ctx, "absent").Err(); !errors.Is(err, redis.Nil) {
		t.Errorf("GET of an absent key returned %v, want nil", err)
	}
	for i, client := range []*redis.Client{a, b, a} {
		if n, err := client.IncrBy(ctx, "n", 5).Result(); err != nil || n != int64(5*(i+1)) {
			t.Errorf("INCRBY returned %d and error %v, want %d", n, err, 5*(i+1))
		}
	}
	if n, err := b.Append(ctx, "bin\x00\r\nkey", "!").Result(); err != nil || n != 12 {
		t.Errorf("APPEND returned %d and error %v, want 12", n, err)
	}
	var keys []string
	// These keys are spread over many shards.
	for i := range 100 {
		keys = append(keys, fmt.Sprint("m", i))
		if err := a.Set(ctx, keys[i], i, 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	values, err := b.MGet(ctx, keys...).Result()
	for i, value := range values {
		if value != strconv.Itoa(i) {
			t.Fatalf("MGET over shards: value %d is %v, want its index", i, value)
		}
	}
	if n, delErr := b.Del(ctx, keys...).Result(); err != nil || delErr != nil || n != 100 {
		t.Errorf("DEL over shards deleted %d keys, want 100 (MGET error %v, DEL error %v)", n, err, delErr)
	}
}

func checkTTLAcrossNodes(ctx context.Context, t *testing.T, a, b *redis.Client) {
	if err := a.Set(ctx, "short", "v", 300*time.Millisecond).Err(); err != nil {
		t.Fatal(err)
	}
	if err := a.Set(ctx, "long", "v", time.Hour).Err(); err != nil {
		t.Fatal(err)
	}
	if ttl, err := b.TTL(ctx, "long").Result(); err != nil || ttl < 59*time.Minute || ttl > time.Hour {
		t.Errorf("TTL at another node is %s (error %v), want about an hour", ttl, err)
	}
	wait.NoError(t, func() error {
		if err := b.Get(ctx, "short").Err(); !errors.Is(err, redis.Nil) {
			return fmt.Errorf("GET of a key with a TTL of 300 ms returned %v, want it to have expired", err)
		}
		return nil
	})
	if n, err := b.Exists(ctx, "long", "short").Result(); err != nil || n != 1 {
		t.Errorf("EXISTS returned %d and error %v, want 1", n, err)
	}
}

// checkWatchAcrossNodes checks that a transaction fails if its watched key is changed through another node, and is otherwise
// applied as a whole.
func checkWatchAcrossNodes(ctx context.Context, t *testing.T, a, b *redis.Client) {
	if err := a.Set(ctx, "{w}balance", 10, 0).Err(); err != nil {
		t.Fatal(err)
	}
	transfer := func(interfere bool) error {
		return a.Watch(ctx, func(tx *redis.Tx) error {
			balance, err := tx.Get(ctx, "{w}balance").Int()
			if err != nil {
				return err
			}
			if interfere {
				if err := b.Incr(ctx, "{w}balance").Err(); err != nil {
					return err
				}
			}
			_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
				p.Set(ctx, "{w}balance", balance-1, 0)
				p.Incr(ctx, "{w}spent")
				return nil
			})
			return err
		}, "{w}balance")
	}
	if err := transfer(true /* interfere */); !errors.Is(err, redis.TxFailedErr) {
		t.Errorf("EXEC after a change at another node: %v, want it to fail", err)
	}
	if err := transfer(false /* interfere */); err != nil {
		t.Errorf("EXEC: %v", err)
	}
	if values, err := b.MGet(ctx, "{w}balance", "{w}spent").Result(); err != nil || fmt.Sprint(values) != "[10 1]" {
		t.Errorf("after one transfer: %v, %v; want [10 1]", values, err)
	}
}

// pipelineAndScan sends 10,000 pairs of SET and GET in one pipeline. SCAN at each node must then find each key exactly
// once.
func pipelineAndScan(ctx context.Context, t *testing.T, a *redis.Client, clients []*redis.Client) {
	const n = 10_000
	pipeline := a.Pipeline()
	gets := make([]*redis.StringCmd, n)
	for i := range n {
		pipeline.Set(ctx, fmt.Sprint("scan:", i), i, 0)
		gets[i] = pipeline.Get(ctx, fmt.Sprint("scan:", i))
	}
	if _, err := pipeline.Exec(ctx); err != nil {
		t.Fatal(err)
	}
	for i, get := range gets {
		if got := get.Val(); got != strconv.Itoa(i) {
			t.Fatalf("GET %d after its SET: %q", i, got)
		}
	}
	for i, client := range clients {
		timesByKey := make(map[string]int)
		iterator := client.Scan(ctx, 0, "scan:*", 500).Iterator()
		for key := range iterator.Vals(ctx) {
			timesByKey[key]++
		}
		if err := iterator.Err(); err != nil || len(timesByKey) != n {
			t.Errorf("SCAN at node %d finds %d keys, %v; want %d", i+1, len(timesByKey), err, n)
		}
		for key, times := range timesByKey {
			if times != 1 {
				t.Errorf("SCAN at node %d gave %s %d times, want once, because nothing was written meanwhile", i+1, key, times)
				break
			}
		}
	}
}

// TestRedisBenchmarkOnACluster checks that redis-benchmark completes without errors.
func TestRedisBenchmarkOnACluster(t *testing.T) {
	needProgram(t, "redis-benchmark")
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	for i, depth := range []string{"1", "16"} {
		host, port, _ := net.SplitHostPort(d.RESP(i))
		ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
		defer cancel()
		out, err := exec.CommandContext(ctx, "redis-benchmark", "-h", host, "-p", port,
			"-t", "set,get,incr", "-n", soakOrShort("100000", "5000"), "-r", "100000", "-P", depth, "--csv").CombinedOutput()
		if err != nil || strings.Contains(strings.ToLower(string(out)), "error") {
			t.Fatalf("redis-benchmark -P %s: %v\n%s", depth, err, out)
		}
		for _, test := range []string{"SET", "GET", "INCR"} {
			if !strings.Contains(string(out), `"`+test+`","`) {
				t.Errorf("redis-benchmark -P %s did not finish %s:\n%s", depth, test, out)
			}
		}
		t.Logf("-P %s:\n%s", depth, out)
	}
}

// TestRedisCLIWithTLS connects redis-cli to the Redis port with TLS, as the manual describes.
func TestRedisCLIWithTLS(t *testing.T) {
	needProgram(t, "redis-cli")
	ca, clientFiles := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir())
	clientFiles.Write(t, ca.Client(t), ca)
	c := newTLSCluster(t, ca)
	c.Flags = tlsFlags(clientFiles)
	c.Bootstrap(3, cluster.Shape{Shards: 16})
	c.MustRun("put", "k", "v")

	host, port, _ := net.SplitHostPort(c.RESP(1))
	run := func(args ...string) string {
		stdout, stderr, _ := processes.StartCommand(t, "redis-cli", append([]string{"-h", host, "-p", port}, args...)...).Wait(wait.Deadline)
		return strings.TrimSpace(stdout + stderr)
	}
	withCert := []string{"--tls", "--cacert", clientFiles.CA, "--cert", clientFiles.Cert, "--key", clientFiles.Key}
	if got := run(append(withCert, "SET", "from-redis-cli", "1")...); got != "OK" {
		t.Errorf("SET through redis-cli --tls printed %q, want OK", got)
	}
	if got := run(append(withCert, "GET", "k")...); got != "v" {
		t.Errorf("GET through redis-cli --tls printed %q, want v", got)
	}
	if got := run("--tls", "--cacert", clientFiles.CA, "GET", "k"); got == "v" {
		t.Error("redis-cli is let in without a certificate, and there is no password")
	}
	if got := run("GET", "k"); !strings.Contains(got, "this port speaks TLS") {
		t.Errorf("redis-cli without TLS printed %q, want a hint that the port needs TLS", got)
	}
}
