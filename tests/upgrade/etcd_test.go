//go:build process && long

package upgrade

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestEtcdSettingsWaitForLevel8 checks that a leader of 0.7.0 is never sent the settings that it would ignore, and that
// an etcd which it has written compacts itself after the upgrade.
func TestEtcdSettingsWaitForLevel8(t *testing.T) {
	old := releasedBuild(t, releases.Named("0.7.0"))
	c := newCluster(t, []build{old}, cluster.Shape{Shards: 4, Groups: 1, Replicas: 1})
	c.MustRun("etcd", "create", "default")
	kv := c.etcd()
	for range 20 {
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{"etcd create other --max-txn-ops 500", "etcd set default --keep-revisions 5"} {
		if _, stderr, code := c.Run(strings.Fields(line)...); code != 1 || !strings.Contains(stderr, "feature level 8") {
			t.Errorf("%s: exit %d: %s", line, code, stderr)
		}
	}
	c.finishAndVerify()
	c.waitSuccess("etcd", "set", "default", "--keep-revisions", "5")
	wait.NoError(t, func() error {
		var etcds []struct{ Compacted int64 }
		text := c.MustRun("etcd", "list", "-o", "json")
		if json.Unmarshal([]byte(text), &etcds) != nil || len(etcds) != 1 || etcds[0].Compacted != 16 {
			return fmt.Errorf("got %s, want one etcd that is compacted up to revision 16", text)
		}
		return nil
	})
}
