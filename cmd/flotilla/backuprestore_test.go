package main

import (
	"context"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// restoredCluster is a fake cluster that has the ID "new" and no nodes.
type restoredCluster struct{ silentCluster }

func (restoredCluster) Map(context.Context) (*shardmap.Map, error) {
	return &shardmap.Map{ClusterID: "new"}, nil
}

// TestHintAfterARestore checks that the hint after a restore includes the flags that the next command needs. If the
// cluster does not respond, the message must still say that the restore succeeded.
func TestHintAfterARestore(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	if err := repo.Claim(t.Context(), "old", ""); err != nil {
		t.Fatal(err)
	}
	hintFor := func(cluster backup.Cluster, args ...string) string {
		root := newRootCommand()
		c, rest, err := root.Find(append([]string{"backup", "restore"}, args...))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.ParseFlags(rest); err != nil {
			t.Fatal(err)
		}
		var stderr strings.Builder
		c.SetErr(&stderr)
		c.SetContext(t.Context())
		backupcmd.PrintTakeOverHint(c, repo, cluster, c.Flags().Arg(0))
		return stderr.String()
	}
	const want = "Only if this cluster permanently replaces the old one: run `flotilla backup create 's3://b/p?endpoint=https://h&region=r' --take-over --server h:1 --tls-ca ca.crt --key-file 'my key'`. The old cluster can then no longer store backups there.\n"
	if got := hintFor(restoredCluster{}, "s3://b/p?endpoint=https://h&region=r", "--key-file", "my key", "--server", "h:1", "--tls-ca", "ca.crt", "--temp", "/tmp"); got != want {
		t.Errorf("%s\nwant:\n%s", got, want)
	}
	if got := hintFor(silentCluster{}, "/mnt/backups"); !strings.Contains(got, "All keys are restored") || !strings.Contains(got, "no node answers") {
		t.Errorf("got %q, want a message that the restore has succeeded, with the cause", got)
	}
}
