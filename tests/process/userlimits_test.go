//go:build process

package process

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// maxClients is how Redis refuses a connection.
const maxClients = "-ERR max number of clients reached"

// addBatchAndWeb creates two users that may do everything.
func addBatchAndWeb(c *processes.Cluster) {
	for _, user := range []string{"batch", "web"} {
		c.MustRun("user", "set", user, "on ~* &* +@all", ">secret")
	}
}

// logInAt returns a connection to a Redis port, even if the error says that the login has failed.
func logInAt(t testing.TB, addr, user string) (net.Conn, error) {
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	fmt.Fprintf(nc, "AUTH %s secret\r\n", user)
	nc.SetReadDeadline(time.Now().Add(wait.Deadline))
	defer nc.SetReadDeadline(time.Time{})
	if line, err := bufio.NewReader(nc).ReadString('\n'); line != "+OK\r\n" {
		return nc, fmt.Errorf("AUTH %s: %q, %v", user, line, err)
	}
	return nc, nil
}

// writeAs sends pipelines of SET on several connections. The function stop waits for the last replies. Any reply but
// OK fails the test.
func writeAs(t testing.TB, addr, user string, connections, depth int) (written *atomic.Int64, stop func()) {
	written = new(atomic.Int64)
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for i := range connections {
		nc, err := logInAt(t, addr, user)
		if err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			defer nc.Close()
			var pipeline []byte
			replies := bufio.NewReader(nc)
			for n := 0; ctx.Err() == nil; {
				pipeline = pipeline[:0]
				for range depth {
					n++
					pipeline = fmt.Appendf(pipeline, "SET %s:%d:%d %064d\r\n", user, i, n%10_000, n)
				}
				nc.Write(pipeline)
				for range depth {
					if line, err := replies.ReadSlice('\n'); string(line) != "+OK\r\n" {
						t.Errorf("a write of %s: %q, %v", user, line, err)
						return
					}
					written.Add(1)
				}
			}
		})
	}
	stop = func() { cancel(); writers.Wait() }
	t.Cleanup(stop)
	return written, stop
}

// A batch job sends 16 pipelines of 1,000 SET. BenchmarkLimitedBatchJob measures what the other user keeps.
func TestTeamsABatchJobIsHeldToItsRate(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	addBatchAndWeb(c)
	const rate = 2000
	c.MustRun("user", "set", "batch", "--max-rate", fmt.Sprint(rate))
	began := time.Now()
	batchWrites, stopBatch := writeAs(t, c.RESP(0), "batch", 16, 1000)
	webWrites, stopWeb := writeAs(t, c.RESP(0), "web", 4, 1)
	wait.For(t, "both users write", func() bool { return batchWrites.Load() > 3*rate && webWrites.Load() > 100 })

	type row struct {
		User     string
		WaitedMs int64 `json:"waited_ms"`
	}
	wait.NoError(t, func() error {
		var top struct{ Users []row }
		out := c.MustRun("top", "--sort", "waiting", "--interval", "500ms", "-o", "json")
		if err := json.Unmarshal([]byte(out), &top); err != nil || top.Users[0].User != "batch" || top.Users[0].WaitedMs == 0 {
			return fmt.Errorf("flotilla top does not name batch as the user that waits most: %s", out)
		}
		return nil
	})
	if n, allowed := float64(batchWrites.Load()), rate*(time.Since(began).Seconds()+0.25); n > allowed {
		t.Errorf("batch has written %.0f keys; its limit allows %.0f", n, allowed)
	}
	if c.Metric(0, `flotilla_user_waited_seconds_total{user="batch"}`) == 0 || c.Metric(0, `flotilla_user_waited_seconds_total{user="web"}`) != 0 {
		t.Error("the metrics do not show that only batch has waited")
	}

	if err := c.Redis(0).ConfigSet(t.Context(), "slowlog-log-slower-than", "0").Err(); err != nil {
		t.Fatal(err)
	}
	c.MustRun("user", "set", "batch", "--max-rate", "0")
	stopBatch()
	wait.For(t, "flotilla slow names web", func() bool {
		var slow []row
		json.Unmarshal([]byte(c.MustRun("slow", "--limit", "0", "-o", "json")), &slow)
		return slices.ContainsFunc(slow, func(r row) bool { return r.User == "web" })
	})
	stopWeb()
}

func TestTeamsLeakedConnectionsKeepNobodyOut(t *testing.T) {
	c := processes.New(t, 1)
	c.Adjust = func(_ int, line []string) []string { return append(line, "--memory", "512MiB") }
	c.Bootstrap(1, cluster.Shape{Replicas: 1})
	addBatchAndWeb(c)
	webGetsIn := func() error {
		nc, err := logInAt(t, c.RESP(0), "web")
		nc.Close()
		return err
	}
	slots := 0
	for ; ; slots++ {
		if _, err := logInAt(t, c.RESP(0), "batch"); err != nil {
			break
		}
	}
	t.Logf("without a limit, batch takes %d connections", slots)
	if webGetsIn() == nil {
		t.Fatal("the node is not full")
	}

	c.MustRun("user", "set", "batch", "--max-connections", "100")
	wait.NoError(t, webGetsIn)
	// The refused connections are leaked too.
	for i := range slots + 100 {
		if _, err := logInAt(t, c.RESP(0), "batch"); err == nil || !strings.Contains(err.Error(), maxClients) {
			t.Fatalf("a further connection of batch: %v; want a refusal", err)
		}
		if i%100 == 0 {
			if err := webGetsIn(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if n := c.Metric(0, `flotilla_user_connections{user="batch"}`); n != 100 {
		t.Errorf("batch has %v connections; want 100", n)
	}

	// These connections send nothing, so they belong to default. Without TLS, so do the operator's.
	c.MustRun("user", "set", "default", "--max-connections", "10")
	var last net.Conn
	for i := range slots + 100 {
		nc, err := net.Dial("tcp", c.RESP(0))
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		if last = nc; i%100 == 0 {
			if err := webGetsIn(); err != nil {
				t.Fatal(err)
			}
		}
	}
	last.SetReadDeadline(time.Now().Add(wait.Deadline))
	if text, err := io.ReadAll(last); err != nil || !strings.Contains(string(text), maxClients) {
		t.Errorf("a silent connection reads %q, %v; want a refusal and the end", text, err)
	}
	for _, command := range [][]string{{"status"}, {"get", "k", "--timeout", "1s"}} {
		if _, stderr, code := c.Run(command...); code == 0 || !strings.Contains(stderr, "--max-connections") {
			t.Errorf("flotilla %s: exit %d, %q; want an error that names the limit", command[0], code, stderr)
		}
	}
	c.MustRun("user", "set", "default", "--max-connections", "0")
	c.MustRun("status")
}

func TestTeamsLimitsAreSavedWithTheUsers(t *testing.T) {
	c := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1})
	addBatchAndWeb(c)
	acl := func() string {
		redis := c.Redis(0)
		return fmt.Sprint(redis.Do(t.Context(), "ACL", "LIST").Val(), redis.Do(t.Context(), "ACL", "GETUSER", "batch").Val())
	}
	load := func(text string) (stderr string) {
		file := filepath.Join(t.TempDir(), "users.acl")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, stderr, code := c.Run("user", "set", "--file", file)
		if listed := c.MustRun("user", "list"); code != 0 || listed != text {
			t.Fatalf("exit %d, %q; the users are\n%swant\n%s", code, stderr, listed, text)
		}
		return stderr
	}
	aclBefore, listBefore := acl(), c.MustRun("user", "list")
	c.MustRun("user", "set", "batch", "--max-rate", "500", "--max-connections", "20")
	c.MustRun("user", "set", "default", "--max-rate", "9000")
	saved := c.MustRun("user", "list")
	if after := acl(); after != aclBefore || !strings.Contains(saved, "+@all max-rate=500 max-connections=20\n") || !strings.Contains(saved, "# unchanged: user default") {
		t.Fatalf("ACL LIST and GETUSER have changed from %s to %s, or the list is wrong:\n%s", aclBefore, after, saved)
	}
	c.MustRun("user", "set", "default", "--max-rate", "0")
	if stderr := load(listBefore); !strings.Contains(stderr, `"batch" no longer has max-rate=500 and max-connections=20`) {
		t.Errorf("a file without limits has dropped them with %q; want a warning", stderr)
	}
	c.MustRun("user", "delete", "batch")
	load(saved)
	c.Kill(0)
	c.Start(0)
	c.WaitReady(0)
	if listed := c.MustRun("user", "list"); listed != saved {
		t.Errorf("after a restart, the users are\n%swant\n%s", listed, saved)
	}
}
