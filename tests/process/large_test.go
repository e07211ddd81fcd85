//go:build process

package process

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

var (
	largeCommands = flag.Int("large-commands", 30_000, "commands of each transaction in TestLargeTransactions")
	largeBytes    = flag.Int("large-bytes", 12_000_000, "values of each transaction in TestLargeTransactions")
	largeRounds   = flag.Int("large-rounds", 6, "transactions in TestLargeTransactions")
)

// TestLargeTransactions: a MULTI that is much larger than a log entry has all of its effects or none, also if a node is
// killed meanwhile. Every second one has all of its keys in one group. Other clients hardly notice.
func TestLargeTransactions(t *testing.T) {
	c := startCluster(t, 3)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	others := redisAt(t, c.resp(0))
	waits := make(chan time.Duration, 1)
	go func() { // the longest command of another client
		longest := time.Duration(0)
		for ctx.Err() == nil {
			from := time.Now()
			others.Incr(context.Background(), "small")
			longest = max(longest, time.Since(from))
			time.Sleep(2 * time.Millisecond)
		}
		waits <- longest
	}()
	padding := strings.Repeat("x", *largeBytes / *largeCommands)
	last := map[string]string{} // what the transactions with each prefix have left
	for round := range *largeRounds {
		prefix := []string{"key:", "{one}key:"}[round%2]
		keys := make([]string, *largeCommands)
		for i := range keys {
			keys[i] = fmt.Sprint(prefix, i)
		}
		value := fmt.Sprintf("%d %s", round, padding)
		at := 1 + round%2 // not the node that dies
		if round >= 2 {
			victim := 2 - round%2
			go func() {
				time.Sleep(time.Duration(round) * 100 * time.Millisecond)
				c.nodes[victim].Kill()
			}()
		}
		client := redis.NewClient(&redis.Options{Addr: c.resp(at), MaxRetries: -1, ReadTimeout: 2 * time.Minute, WriteTimeout: 2 * time.Minute})
		from := time.Now()
		replies, err := client.TxPipelined(ctx, func(p redis.Pipeliner) error {
			for _, key := range keys {
				p.Set(ctx, key, value, 0)
			}
			return nil
		})
		t.Logf("round %d: %d replies in %v, %v", round, len(replies), time.Since(from).Round(time.Millisecond), err)
		if round >= 2 {
			victim := 2 - round%2
			c.nodes[victim].WaitExit(time.Minute)
			c.start(victim)
			c.waitReady(victim)
		} else if err != nil {
			t.Fatal(err)
		}
		found, readErr := client.MGet(ctx, keys...).Result()
		if readErr != nil {
			t.Fatal(readErr)
		}
		for i, v := range found {
			if v != found[0] {
				t.Fatalf("round %d: key %d has %.10q, key 0 has %.10q", round, i, v, found[0])
			}
		}
		if got, _ := found[0].(string); got != value && (err == nil || got != last[prefix]) {
			t.Fatalf("round %d: the keys have %.10q, the transaction ended with %v", round, got, err)
		} else {
			last[prefix] = got
		}
		client.Close()
	}
	stop()
	t.Logf("another client waited for up to %v", <-waits)
}

// TestALargeReplyIsKept: a client takes a job that is much larger than a log entry, and has not acknowledged the reply
// when the shard moves. If it repeats the request, it gets the same job.
func TestALargeReplyIsKept(t *testing.T) {
	c := startCluster(t, 3)
	job := strings.Repeat("job ", *largeBytes/2)
	producer := redis.NewClient(&redis.Options{Addr: c.resp(0), MaxRetries: -1, ReadTimeout: 2 * time.Minute, WriteTimeout: 2 * time.Minute})
	defer producer.Close()
	if err := producer.RPush(t.Context(), "jobs", job, "next").Err(); err != nil {
		t.Fatal(err)
	}
	shard := shardmap.Shard([]byte("jobs"), int(statusAt(t, c.grpc(0)).ShardsTotal))
	request := &flotillav1.Request{
		Shard: uint64(shard), TimeoutMs: 60_000,
		Session: &flotillav1.Session{ClientId: 7, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1},
		Ops:     []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: [][]byte{[]byte("LPOP"), []byte("jobs")}, Keys: []uint32{1}}}}},
	}
	for round := range 3 {
		r := askAll(t, c, request)
		if got := r.GetResults()[0].GetValue(); !strings.HasSuffix(string(got), job) || r.GetReplayed() != (round > 0) {
			t.Fatalf("round %d: %d bytes, replayed: %t", round, len(got), r.GetReplayed())
		}
		if round == 2 {
			break
		}
		to := fmt.Sprint(2 + (request.Group-1)%4)
		if _, stderr, code := flotilla(t, "shard", "move", fmt.Sprint(shard), to, "--server", c.servers()); code != 0 {
			t.Fatal(stderr)
		}
		listMoves(t, c) // waits
	}
	if left, err := producer.LRange(t.Context(), "jobs", 0, -1).Result(); err != nil || len(left) != 1 || left[0] != "next" {
		t.Errorf("the list has %.20q, %v", left, err)
	}
}

// askAll sends a request to all groups at all nodes until one carries it out, and leaves that group in the request.
func askAll(t *testing.T, c *cluster, q *flotillav1.Request) *flotillav1.Response {
	t.Helper()
	var last *flotillav1.Response
	for end := time.Now().Add(time.Minute); time.Now().Before(end); wait(t.Context(), 100*time.Millisecond) {
		for node := range c.nodes {
			conn, err := grpc.NewClient(c.grpc(node), grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			for q.Group = 2; q.Group <= 5; q.Group++ {
				last, err = flotillav1.NewKVClient(conn).Do(t.Context(), q, grpc.MaxCallRecvMsgSize(limits.ReceiveBytesMax))
				if err == nil && last.GetCode() == flotillav1.Code_OK {
					return last
				}
			}
		}
	}
	t.Fatalf("no group has carried the request out: %v", last)
	return nil
}
