//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestUsageErrors checks that an invalid command line exits with code 2 and a one-line message.
func TestUsageErrors(t *testing.T) {
	t.Setenv("FLOTILLA_SERVER", porttest.ClosedAddr(t)) // a command that is wrongly accepted must not reach a real cluster
	for _, args := range [][]string{
		{"nonsense"},
		{"status", "--nonsense"},
		{"status", "-o", "yaml"},
		{"status", "extra"},
		{"start"},
		{"start", "--name", "n", "--data-dir", "d", "--listen", "nonsense"},
		{"start", "--name", "n", "--data-dir", "d", "--listen", "127.0.0.1:99999"},
		{"start", "--name", "n", "--data-dir", "d", "--listen", "127.0.0.1:0", "--log-level", "loud"},
		{"dev", "--nodes", "0"},
		{"dev", "--shards", "100"},
		{"dev", "--groups", "-1"},
		{"dev", "--hash", "crc16"},
		{"dev", "--hash", "slots", "--shards", "32768"},
		{"dev", "--base-port", "65535"},
		{"init", "--shards", "3"},
		{"init", "--replicas", "0"},
		{"init", "--replicas", "4"},
		{"config", "show", "zero"},
		{"shard", "locate"},
		{"shard", "locate", ""},
		{"node"},
		{"get"},
		{"get", "k", "--server", ""},
		{"put", "k"},
		{"plan", "--what-if", "--add-groups", "-1"},
		{"plan", "--what-if", "--add-nodes", "1000000"},
		{"bench", "--reads", "101"},
		{"bench", "--clients", "0"},
		{"bench", "--duration", "-1s"},
		{"check", "--duration", "-1s"},
		{"get", "k", "--timeout", "-1s"},
		{"init", "--replace-after", "-1s"},
		{"move", "wait", "1", "--timeout", "-1s"},
		{"watch", "k", "--timeout", "-1s"},
		{"check", "--timeout", "-1s"},
		{"get", "k", "--stale", "-1s"},
		{"put", "k", "v", "--ttl", "-1s"},
	} {
		stdout, stderr, code := flotilla(t, args...)
		if code != 2 || len(lines(stderr)) != 1 || stdout != "" {
			t.Errorf("flotilla %s: exit %d, stdout %q, stderr %q; want 2 and one line on stderr", strings.Join(args, " "), code, stdout, stderr)
		}
	}
}

// wantFailure runs a command and checks that it exits with code 1, and that its last message contains all words.
func wantFailure(t *testing.T, args []string, words ...string) {
	t.Helper()
	_, stderr, code := flotilla(t, args...)
	if code != 1 {
		t.Errorf("flotilla %s: exit %d (%s), want 1", strings.Join(args, " "), code, stderr)
	}
	lastMessage := ""
	for _, line := range lines(stderr) {
		if strings.HasPrefix(line, "flotilla: ") {
			lastMessage = line
		}
	}
	for _, word := range words {
		if !strings.Contains(lastMessage, word) {
			t.Errorf("flotilla %s: %q, want a message that contains %q", strings.Join(args, " "), stderr, word)
		}
	}
}

// TestStartRefusals checks the conditions under which a node refuses to start.
func TestStartRefusals(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	startArgs := func(name, dir string, port int, extraFlags ...string) []string {
		return append([]string{"start", "--name", name, "--data-dir", dir, "--listen", fmt.Sprintf("127.0.0.1:%d", port)}, extraFlags...)
	}
	freePort := porttest.ReserveBlock(t)

	t.Run("port in use", func(t *testing.T) {
		wantFailure(t, startArgs("x", filepath.Join(t.TempDir(), "x"), c.Nodes[0].Port), "in use")
	})
	t.Run("data dir of a running node", func(t *testing.T) {
		wantFailure(t, startArgs("n1", c.Nodes[0].DataDir, freePort), "in use")
	})
	t.Run("data dir is a file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		wantFailure(t, startArgs("x", file, freePort), file)
	})
	t.Run("data dir that cannot be made", func(t *testing.T) {
		wantFailure(t, startArgs("x", "/proc/flotilla", freePort), "/proc/flotilla")
	})
	t.Run("data dir of a running node, renamed", func(t *testing.T) {
		// The node would end if it created a file while its directory has the other name.
		c.Process(1).Signal(syscall.SIGSTOP)
		movedDir := c.Nodes[1].DataDir + ".moved"
		if err := os.Rename(c.Nodes[1].DataDir, movedDir); err != nil {
			t.Fatal(err)
		}
		wantFailure(t, startArgs("n2", movedDir, freePort), "in use")
		if err := os.Rename(movedDir, c.Nodes[1].DataDir); err != nil {
			t.Fatal(err)
		}
		c.Process(1).Signal(syscall.SIGCONT)
		if _, stderr, code := c.Run("put", "k", "v", "--server", c.GRPC(1)); code != 0 {
			t.Errorf("the running node does not go on: %s", stderr)
		}
	})
	t.Run("newer format", func(t *testing.T) {
		wantFailure(t, startArgs("n1", newerDataDir(t), freePort), "format")
	})
	t.Run("beyond loopback without --insecure", func(t *testing.T) {
		wantFailure(t, []string{"start", "--name", "x", "--data-dir", t.TempDir(), "--listen", fmt.Sprintf("0.0.0.0:%d", freePort)}, "--insecure")
	})
	t.Run("data dir of another node", func(t *testing.T) {
		c.Stop(2)
		wantFailure(t, startArgs("other", c.Nodes[2].DataDir, freePort), "n3")
		c.Start(2)
		c.WaitReady(2)
	})
	t.Run("second init", func(t *testing.T) {
		before := c.Status()
		for i := range c.Nodes {
			wantFailure(t, []string{"init", "--server", c.GRPC(i)}, "already")
		}
		if after := c.Status(); after.ClusterId != before.ClusterId || after.ShardsTotal != before.ShardsTotal {
			t.Errorf("a second init changed %+v to %+v", before, after)
		}
	})
	t.Run("wiped data dir", func(t *testing.T) {
		c.Kill(2)
		if err := os.RemoveAll(c.Nodes[2].DataDir); err != nil {
			t.Fatal(err)
		}
		c.Start(2)
		c.Process(2).WaitLine("flotilla node remove n3", wait.Deadline)
	})
}

// newerDataDir returns a data dir with a format version that this build does not know.
func newerDataDir(t *testing.T) (dir string) {
	t.Helper()
	c := processes.New(t, 1)
	c.Start(0)
	c.Process(0).WaitLine("flotilla: waiting for init", wait.Deadline)
	c.Stop(0)
	dir = c.Nodes[0].DataDir
	found := false
	err := filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.EqualFold(entry.Name(), "format") {
			return err
		}
		found = true
		return os.WriteFile(path, []byte("flotilla 999\n"), 0o644)
	})
	if err != nil || !found {
		t.Fatalf("no format file under %s: %v", dir, err)
	}
	return dir
}

// TestDevRefusals checks that flotilla dev refuses flags that contradict its data dir.
func TestDevRefusals(t *testing.T) {
	t.Parallel()
	d := processes.BootstrapDev(t, 3, cluster.Shape{Shards: 64, Hash: "slots"})
	d.Stop(0)
	dir, base := filepath.Dir(d.Nodes[0].DataDir), fmt.Sprint(d.Nodes[0].Port)
	wantFailure(t, []string{"dev", "--data-dir", dir, "--base-port", base, "--shards", "128"}, "--shards", "64")
	wantFailure(t, []string{"dev", "--data-dir", dir, "--base-port", base, "--nodes", "5"}, "--nodes", "3")
	wantFailure(t, []string{"dev", "--data-dir", dir, "--base-port", base, "--hash", "xxhash"}, "--hash", "slots")
	d.Start(0)
	d.WaitReady(0)
	if s := d.Status(); s.ShardsTotal != 64 || s.Hash.String() != "SLOTS" {
		t.Errorf("%d shards with the hash %v after the refusals, want 64 with slots", s.ShardsTotal, s.Hash)
	}
}
