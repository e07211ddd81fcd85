//go:build process && long

package process

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestLargeTransactions runs largeRounds transactions. Each has largeCommands commands, whose values add up to largeBytes.
const (
	largeCommands = 30_000
	largeBytes    = 12_000_000
	largeRounds   = 6
)

// TestLargeTransactions checks that a MULTI much larger than a log entry is atomic, even if a node is killed
// meanwhile. Every second transaction has all its keys in one group. The test also logs how long another client has to
// wait.
func TestLargeTransactions(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	otherClient := c.Redis(0)
	longestWaitResult := make(chan time.Duration, 1)
	// Measure the longest command of another client.
	go func() {
		longest := time.Duration(0)
		for ctx.Err() == nil {
			began := time.Now()
			otherClient.Incr(context.Background(), "small")
			longest = max(longest, time.Since(began))
			time.Sleep(2 * time.Millisecond)
		}
		longestWaitResult <- longest
	}()
	padding := strings.Repeat("x", largeBytes/largeCommands)
	lastValues := map[string]string{} // the last committed value, by key prefix
	for round := range largeRounds {
		prefix := []string{"key:", "{one}key:"}[round%2]
		keys := make([]string, largeCommands)
		for i := range keys {
			keys[i] = fmt.Sprint(prefix, i)
		}
		value := fmt.Sprintf("%d %s", round, padding)
		survivor := 1 + round%2 // a node that survives this round
		if round >= 2 {
			victim := c.Process(2 - round%2)
			go func() {
				time.Sleep(time.Duration(round) * 100 * time.Millisecond)
				victim.Kill()
			}()
		}
		client := c.Redis(survivor)
		began := time.Now()
		replies, err := client.TxPipelined(ctx, func(p redis.Pipeliner) error {
			for _, key := range keys {
				p.Set(ctx, key, value, 0)
			}
			return nil
		})
		t.Logf("round %d: %d replies in %v, %v", round, len(replies), time.Since(began).Round(time.Millisecond), err)
		if round >= 2 {
			victim := 2 - round%2
			c.Process(victim).WaitExit(wait.Deadline)
			c.Start(victim)
			c.WaitReady(victim)
		} else if err != nil {
			t.Fatal(err)
		}
		values, readErr := client.MGet(ctx, keys...).Result()
		if readErr != nil {
			t.Fatal(readErr)
		}
		for i, v := range values {
			if v != values[0] {
				t.Fatalf("round %d: key %d has %.10q, key 0 has %.10q", round, i, v, values[0])
			}
		}
		if got, _ := values[0].(string); got != value && (err == nil || got != lastValues[prefix]) {
			t.Fatalf("round %d: the keys have %.10q, the transaction ended with %v", round, got, err)
		} else {
			lastValues[prefix] = got
		}
		client.Close()
	}
	stop()
	t.Logf("another client waited for up to %v", <-longestWaitResult)
}

// TestALargeReplyIsKept pops a job that is much larger than a log entry, and moves the shard before the client has
// acknowledged the reply. A retry of the request must return the same job.
func TestALargeReplyIsKept(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	job := strings.Repeat("job ", largeBytes/2)
	producer := c.Redis(0)
	if err := producer.RPush(t.Context(), "jobs", job, "next").Err(); err != nil {
		t.Fatal(err)
	}
	shard := shardmap.Shard([]byte("jobs"), len(c.Map().Shards))
	request := &flotillav1.Request{
		Shard: uint64(shard), TimeoutMs: 60_000,
		Session: &flotillav1.Session{ClientId: 7, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1},
		Ops:     []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: [][]byte{[]byte("LPOP"), []byte("jobs")}, Keys: []uint32{1}}}}},
	}
	for round := range 3 {
		r := askAll(t, c, request)
		if got := r.GetResults()[0].GetValue(); !strings.HasSuffix(string(got), job) || r.GetReplayed() != (round > 0) {
			t.Fatalf("round %d: got %d bytes, replayed: %t; want the job, replayed in every round but the first", round, len(got), r.GetReplayed())
		}
		if round == 2 {
			break
		}
		c.MoveShardOf("jobs")
	}
	if remaining, err := producer.LRange(t.Context(), "jobs", 0, -1).Result(); err != nil || len(remaining) != 1 || remaining[0] != "next" {
		t.Errorf("the list has %.20q (error %v), want only the next job", remaining, err)
	}
}

// askAll addresses q to the group that serves its shard, and sends it to each node in turn until one executes it.
func askAll(t *testing.T, c *processes.Cluster, q *flotillav1.Request) (r *flotillav1.Response) {
	t.Helper()
	wait.NoError(t, func() (err error) {
		q.Group = c.Map().Shards[q.Shard].Group
		for node := range c.Nodes {
			if r, err = flotillav1.NewKVClient(c.Conn(node)).Do(t.Context(), q); err == nil && r.GetCode() == flotillav1.Code_OK {
				return nil
			}
		}
		return fmt.Errorf("no node has carried the request out: %v, %v", r, err)
	})
	return r
}
