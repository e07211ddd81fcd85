//go:build process

package process

import (
	"bufio"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// launch starts flotilla with args. The process is killed when the test ends.
func launch(t testing.TB, name string, args ...string) *processes.Process {
	t.Helper()
	return processes.Launch(t, processes.ProductBinary(t), name, args...)
}

// flotilla runs a command that needs no cluster, and waits for it to exit.
func flotilla(t testing.TB, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	return processes.StartCommand(t, processes.ProductBinary(t), args...).Wait(wait.Deadline)
}

// redisAt connects to the Redis port at addr, which need not belong to a node.
func redisAt(t testing.TB, addr string) *redis.Client { return databaseAt(t, addr, 0) }

// databaseAt connects to a database at a Redis port.
func databaseAt(t testing.TB, addr string, database int) *redis.Client {
	r := redis.NewClient(&redis.Options{Addr: addr, DB: database, MaxRetries: -1, ReadTimeout: wait.Deadline})
	t.Cleanup(func() { r.Close() })
	return r
}

// pause sleeps for d as a step of a scenario. It returns false if ctx has ended.
func pause(ctx context.Context, d time.Duration) bool { return tick.Sleep(ctx, d) == nil }

// statusAt waits until node i returns the cluster's status.
func statusAt(t testing.TB, c *processes.Cluster, i int) (s *flotillav1.ClusterStatus) {
	t.Helper()
	wait.NoError(t, func() (err error) {
		s, err = c.StatusAt(i)
		return err
	})
	return s
}

// processesOf returns the most recent process of each node.
func processesOf(c *processes.Cluster) (result []*processes.Process) {
	for i := range c.Nodes {
		result = append(result, c.Process(i))
	}
	return result
}

// lines splits text into lines.
func lines(text string) []string {
	var result []string
	scanner := bufio.NewScanner(strings.NewReader(text))
	for scanner.Scan() {
		result = append(result, scanner.Text())
	}
	return result
}
