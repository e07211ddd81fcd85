//go:build process

package process

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestANodeWithAnotherHistoryKeepsIt loses a write to an old copy of a data dir. When the node with that write returns,
// it or its followers must stop, and stay stopped. The test then follows docs/runbooks/diverged.md.
func TestANodeWithAnotherHistoryKeepsIt(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 4, Groups: 1})
	const oddNode, copiedNode, laggingNode = 0, 1, 2
	put := func(node int, key string) {
		c.MustRun("--server", c.GRPC(node), "--timeout", "1m", "put", key, "value")
	}
	c.Stop(laggingNode)
	c.Stop(copiedNode)
	oldCopy := t.TempDir()
	replaceDir(t, oldCopy, c.Nodes[copiedNode].DataDir)
	c.Start(copiedNode)
	put(oddNode, "lost")
	put(oddNode, "lost too") // Its entry tells the odd node that the first one is committed.
	c.Stop(oddNode)
	c.Stop(copiedNode)
	replaceDir(t, c.Nodes[copiedNode].DataDir, oldCopy)
	c.Start(copiedNode)
	c.Start(laggingNode)
	put(copiedNode, "later")

	c.Start(oddNode)
	markOf := func(node int) string { return filepath.Join(c.Nodes[node].DataDir, datadir.DivergedFile) }
	markedNodes := func() (nodes []int) {
		for node := range c.Nodes {
			if _, err := os.Stat(markOf(node)); err == nil {
				nodes = append(nodes, node)
			}
		}
		return nodes
	}
	wait.NoError(t, func() error {
		if len(markedNodes()) == 0 {
			return errors.New("no node has stopped")
		}
		return nil
	})
	wantExitWithMessage(t, c.Process(markedNodes()[0]), "has another history here than at its leader", "docs/runbooks/diverged.md")
	wait.NoError(t, func() error {
		if out, err := c.TryRun(t.Context(), "status"); !strings.Contains(out, "docs/runbooks/diverged.md") {
			return fmt.Errorf("the status does not name the runbook: %s (error %v)", out, err)
		}
		return nil
	})
	c.KillAll()
	for _, node := range markedNodes() {
		before := readFiles(t, c.Nodes[node].DataDir)
		for range 2 {
			c.Start(node)
			wantExitWithMessage(t, c.Process(node), "cannot start while", "has another history")
		}
		if !maps.Equal(before, readFiles(t, c.Nodes[node].DataDir)) {
			t.Errorf("the restarts have changed the files of node %d", node+1)
		}
	}

	t.Logf("the nodes %v have stopped; replace the odd node", markedNodes())
	saved := processes.New(t, 1)
	replaceDir(t, saved.Nodes[0].DataDir, c.Nodes[oddNode].DataDir)
	if err := errors.Join(os.RemoveAll(c.Nodes[oddNode].DataDir), os.RemoveAll(markOf(copiedNode)), os.RemoveAll(markOf(laggingNode))); err != nil {
		t.Fatal(err)
	}
	c.Start(copiedNode)
	c.Start(laggingNode)
	wait.NoError(t, func() error {
		_, err := c.TryRun(t.Context(), "--server", c.GRPC(copiedNode), "node", "remove", c.Nodes[oddNode].Name)
		return err
	})
	c.Start(oddNode)
	waitFullyReplicated(t, c, copiedNode, 3 /* replicas */)

	t.Log("save its writes, beside the real cluster")
	if err := os.RemoveAll(filepath.Join(saved.Nodes[0].DataDir, datadir.DivergedFile)); err != nil {
		t.Fatal(err)
	}
	saved.MustRun("config", "recover", "--data-dir", saved.Nodes[0].DataDir, "--accept-loss")
	saved.Start(0)
	wait.NoError(t, func() error {
		_, recoverErr := saved.TryRun(t.Context(), "group", "recover", "--all", "--accept-loss")
		if _, err := saved.TryRun(t.Context(), "get", "--timeout", "2s", "lost"); err != nil {
			return fmt.Errorf("%w; the recovery: %v", err, recoverErr)
		}
		return nil
	})
	c.MustRun("get", "later")
	c.MustRun("status", "--check", "--wait", "1m")
	c.MustVerify()
}

func replaceDir(t *testing.T, target, source string) {
	t.Helper()
	if err := errors.Join(os.RemoveAll(target), os.CopyFS(target, os.DirFS(source))); err != nil {
		t.Fatal(err)
	}
}

// readFiles returns the size and the time of each file in a directory.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := make(map[string]string)
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files[path] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
