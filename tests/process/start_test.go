//go:build process

package process

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestANodeUnderAServiceManager runs a node as a service manager would, with its password in a file. Every log line must be
// JSON, even that of a refused start, and SIGHUP must not stop the node.
func TestANodeUnderAServiceManager(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	passwordFile := filepath.Join(dir, "password")
	if err := os.WriteFile(passwordFile, []byte("sesame\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := processes.New(t, 1)
	c.Adjust = func(_ int, line []string) []string {
		return append(line, "--log-format", "json", "--resp-password-file", passwordFile)
	}
	c.Bootstrap(1, cluster.Shape{Replicas: 1, Groups: 2})
	n := c.Process(0)
	for password, want := range map[string]string{"sesame": "", "": "NOAUTH"} {
		r := c.RedisWith(redis.Options{Addr: c.RESP(0), Password: password})
		err := r.Set(context.Background(), "key", "value", 0).Err()
		isOtherError := err != nil && !strings.Contains(err.Error(), want)
		if (err == nil) != (want == "") || isOtherError {
			t.Errorf("with the password %q, SET returned %v, want the error %q", password, err, want)
		}
	}
	n.Signal(syscall.SIGHUP)
	// A node that stops would close its port during these writes.
	for range 100 {
		r := c.RedisWith(redis.Options{Addr: c.RESP(0), Password: "sesame", MaxRetries: -1})
		if err := r.Incr(t.Context(), "counter").Err(); err != nil {
			t.Fatalf("after SIGHUP: %v", err)
		}
	}
	n.Signal(syscall.SIGTERM)
	if code := n.WaitExit(wait.Deadline); code != 0 {
		t.Errorf("exit code %d after SIGTERM, want 0", code)
	}
	checkJSONLog(t, n, "node started", "leader changed", "node stopping")

	c.Nodes[0].Name = "n2"
	c.Start(0)
	renamedNode := c.Process(0)
	if code := renamedNode.WaitExit(wait.Deadline); code != 1 {
		t.Errorf("exit code %d of a node under another name, want 1", code)
	}
	checkJSONLog(t, renamedNode, "belongs to node n1")
}

func TestThePasswordLeavesTheListOfProcesses(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	c := processes.New(t, 2)
	c.Adjust = func(i int, line []string) []string {
		return append(line, [][]string{{"--resp-password", "sesame"}, {"--resp-password=sesame"}}[i]...)
	}
	c.Bootstrap(2, cluster.Shape{Replicas: 1, Groups: 2})
	for i := range 2 {
		shown, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", c.Process(i).Cmd.Process.Pid))
		if err != nil || !bytes.Contains(shown, []byte("--resp-password")) || bytes.Contains(shown, []byte("sesame")) {
			t.Errorf("the list of processes shows %q (%v), want the flag without its value", shown, err)
		}
		if err := c.RedisWith(redis.Options{Addr: c.RESP(i), Password: "sesame"}).Set(t.Context(), "key", "value", 0).Err(); err != nil {
			t.Error(err)
		}
	}
}

// checkJSONLog checks that every log line is a JSON object without duplicate keys, and that the log contains all
// words.
func checkJSONLog(t *testing.T, p *processes.Process, words ...string) {
	t.Helper()
	var log []string
	for _, line := range lines(p.Tail(1_000_000)) {
		if strings.HasPrefix(line, p.Name+": grpc ") || strings.HasPrefix(line, "flotilla: waiting for") || line == "flotilla: ready" {
			continue // this line is from stdout, not from the log
		}
		log = append(log, line)
		seen := make(map[string]bool)
		d := json.NewDecoder(strings.NewReader(line))
		if _, err := d.Token(); err != nil {
			t.Errorf("no JSON: %s", line)
			continue
		}
		for d.More() {
			key, err := d.Token()
			var value any
			if err == nil {
				err = d.Decode(&value)
			}
			if name, ok := key.(string); err != nil || !ok || seen[name] {
				t.Errorf("the log line has the key %v twice, or is not valid JSON (%v): %s", key, err, line)
				break
			}
			seen[key.(string)] = true
		}
	}
	for _, word := range words {
		if !strings.Contains(strings.Join(log, "\n"), word) {
			t.Errorf("the log of %s says nothing of %q:\n%s", p.Name, word, strings.Join(log, "\n"))
		}
	}
}
