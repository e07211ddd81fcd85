//go:build process && long

package process

import (
	"context"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestPipelinesThroughRestarts repeatedly stops and restarts the node that a Redis client is connected to. No INCR may
// count twice. That would happen if the node closed the connection partway through a pipeline, because the client then
// resends the whole pipeline by default.
func TestPipelinesThroughRestarts(t *testing.T) {
	const restarts, pipelineLength = 4, 5000
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	client := redis.NewClient(&redis.Options{Addr: c.RESP(0), ReadTimeout: wait.Deadline})
	t.Cleanup(func() { client.Close() })
	ctx, stop := context.WithCancel(context.Background())
	type counts struct{ pipelines, done, unknown int }
	result := make(chan counts)
	go func() {
		var n counts
		for ctx.Err() == nil {
			commands, _ := client.Pipelined(context.Background(), func(p redis.Pipeliner) error {
				for range pipelineLength {
					p.Incr(context.Background(), "counter")
				}
				return nil
			})
			n.pipelines++
			for _, command := range commands {
				switch err := command.Err(); {
				case err == nil:
					n.done++
				case strings.Contains(err.Error(), "outcome unknown"):
					n.unknown++
				}
			}
		}
		result <- n
	}()
	otherNode := c.Redis(1)
	for range restarts {
		count, _ := otherNode.Get(t.Context(), "counter").Int() // 0 if the counter does not exist yet
		waitCounter(t, otherNode, "counter", count+5*pipelineLength)
		c.Stop(0)
		c.Start(0)
		c.WaitReady(0)
	}
	stop()
	n := <-result
	total, err := otherNode.Get(t.Context(), "counter").Int()
	if err != nil {
		t.Fatal(err)
	}
	if total < n.done || total > n.done+n.unknown {
		t.Errorf("the counter is %d after %d increments, and %d of which the outcome is unknown", total, n.done, n.unknown)
	}
	t.Logf("%d pipelines, %d increments, %d unknown", n.pipelines, n.done, n.unknown)
}
