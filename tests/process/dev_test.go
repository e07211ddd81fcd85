//go:build process

package process

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestDevGrowsAndIsKilled changes the nodes of flotilla dev, kills the whole process, and restarts it with its original
// command. The cluster starts with one node, so it has fewer replicas than a new one of its later size would have.
func TestDevGrowsAndIsKilled(t *testing.T) {
	t.Parallel()
	d := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 4, Groups: 1})
	base := d.Nodes[0].Port
	expect := func(line string, wantCode int, want string) {
		t.Helper()
		if stdout, stderr, code := d.Run(strings.Fields(line)...); code != wantCode || !strings.Contains(stdout+stderr, want) {
			t.Fatalf("%s: exit %d, %q, %q; want exit %d and %q", line, code, stdout, stderr, wantCode, want)
		}
	}
	d.MustRun("put", "key", "value")

	taken, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", base+11))
	if err != nil {
		t.Fatal(err)
	}
	expect("dev add", 1, "already in use")
	taken.Close()
	expect("dev add 99", 1, "there is room for 98")
	expect(fmt.Sprint("dev add --server 127.0.0.1:", base+10), 1, "no node of flotilla dev has the gRPC port")
	expect("dev add 2", 0, fmt.Sprint("node3: grpc 127.0.0.1:", base+20))
	expect("dev kill node4", 1, "want node1 to node3")
	expect("dev start 2", 0, "node2 is running already")
	expect(fmt.Sprint("dev --base-port ", base), 1, "another flotilla dev")

	// The config group must survive the kill.
	wait.NoError(t, func() error {
		if stdout, stderr, code := d.Run("node", "can-stop", "node3"); code != 0 {
			return fmt.Errorf("%s%s", stdout, stderr)
		}
		return nil
	})
	expect("dev kill node3", 0, "killed node3")
	expect("dev kill node3", 0, "killed already")
	expect(fmt.Sprint("status --server 127.0.0.1:", base+20), 1, "no node is running")
	expect("dev start node3", 0, "node3: grpc")
	wait.For(t, "the cluster learns that node3 has crashed", func() bool {
		stdout, _, _ := d.Run("explain", "node", "node3")
		return strings.Contains(stdout, "a crash")
	})

	expect("dev kill node2", 0, "killed node2")
	d.Kill(0)
	expect(fmt.Sprint("dev add --base-port ", base), 1, "flotilla dev")
	d.Start(0)
	d.WaitReady(0)
	expect("dev start node2", 0, "node2 is running already")
	expect(fmt.Sprint("get key --server 127.0.0.1:", base+20), 0, "value")
}

// TestStartKeepsTheDirectoryOfAKilledDev starts a node in a temporary directory, as a killed flotilla dev leaves it behind.
// The next dev deletes that directory only if it still has its mark.
func TestStartKeepsTheDirectoryOfAKilledDev(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "flotilla-dev-123")
	mark := filepath.Join(dir, "dev.temporary")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(mark, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	c := processes.New(t, 1)
	c.Nodes[0].DataDir = filepath.Join(dir, "node1")
	c.Start(0)
	c.Process(0).WaitLine("flotilla: waiting for init", wait.Deadline)
	if _, err := os.Stat(mark); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory is still marked as temporary (error: %v)", err)
	}
}
