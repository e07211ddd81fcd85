//go:build process

package process

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestAnEmptyDiskUnderTheOldName restarts the node that ran init with an empty data directory. It must say why it waits,
// and then get all data without an order about nodes.
func TestAnEmptyDiskUnderTheOldName(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 4})
	const keys = 200
	kv := c.Client()
	for i := range keys {
		if _, err := kv.Put(t.Context(), fmt.Sprint("key", i), fmt.Append(nil, "value", i)); err != nil {
			t.Fatal(err)
		}
	}
	c.SetSetting("replace-after", "1h")
	clusterID, oldID := c.Map().ClusterId, c.ID(0)
	c.Kill(0)
	if err := os.RemoveAll(c.Nodes[0].DataDir); err != nil {
		t.Fatal(err)
	}
	c.Start(0)

	const reason = "the new node waits for replace-after (1h0m0s), until "
	c.Process(0).WaitLine(reason, wait.Deadline)
	for i := range 2 {
		wait.NoError(t, func() error {
			if stdout, stderr, _ := c.Run("status", "--server", c.GRPC(i)); !strings.Contains(stdout+stderr, reason) {
				return fmt.Errorf("the status at %s says\n%s%s", c.Nodes[i].Name, stdout, stderr)
			}
			return nil
		})
	}
	if code, text := c.HTTPGet(0, "/healthz"); code != http.StatusOK {
		t.Errorf("/healthz says %d %q, so Kubernetes would restart the node", code, text)
	}
	if code, text := c.HTTPGet(0, "/readyz?exclude=quorum"); code == http.StatusOK || !strings.Contains(text, "belongs to node 1") {
		t.Errorf("/readyz says %d %q, want the reason for the wait", code, text)
	}
	wantFailure(t, []string{"init", "--server", c.GRPC(0)}, "already")
	if stdout := c.MustRun("init", "--wait", "--server", strings.Join(c.Servers(), ",")); !strings.Contains(stdout, clusterID) {
		t.Errorf("init --wait says %q, want the cluster %s", stdout, clusterID)
	}

	c.MustRun("settings", "set", "replace-after", "2s")
	c.WaitReady(0)
	wait.For(t, "the old record is removed", func() bool { return len(c.Map().Nodes) == 3 && c.ID(0) != oldID })
	c.MustRun("status", "--check", "--wait", "2m")
	c.MustVerify()
	c.Kill(1) // Each majority now needs the new node.
	for i := range keys {
		if item, err := kv.Get(t.Context(), fmt.Sprint("key", i)); err != nil || string(item.Value) != fmt.Sprint("value", i) {
			t.Fatalf("key%d has the value %q (%v)", i, item.Value, err)
		}
	}
}
