package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestAWrongTempClosesNothing: if there is no room for temporary files, the cluster is not even asked.
func TestAWrongTempClosesNothing(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	if err := restoreAll(new(cobra.Command), missing, nil, "monday", nil, nil, 1); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}

// foundCluster has an id, and no nodes.
type foundCluster struct{ silentCluster }

func (foundCluster) Map(context.Context) (*shardmap.Map, error) {
	return &shardmap.Map{ClusterID: "new"}, nil
}

// TestTellOwner: the hint after a restore has the flags that the next command needs. If it cannot be made, the restore has succeeded nevertheless.
func TestTellOwner(t *testing.T) {
	from, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	if err := from.Claim(t.Context(), "old", ""); err != nil {
		t.Fatal(err)
	}
	said := func(cluster backup.Cluster, args ...string) string {
		root := newRootCommand()
		c, rest, err := root.Find(append([]string{"backup", "restore"}, args...))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.ParseFlags(rest); err != nil {
			t.Fatal(err)
		}
		var notes strings.Builder
		c.SetErr(&notes)
		c.SetContext(t.Context())
		tellOwner(c, from, cluster, c.Flags().Arg(0))
		return notes.String()
	}
	const want = "Only if this cluster permanently replaces the old one: run `flotilla backup create 's3://b/p?endpoint=https://h&region=r' --take-over --server h:1 --tls-ca ca.crt --key-file 'my key'`. The old cluster can then no longer store backups there.\n"
	if got := said(foundCluster{}, "s3://b/p?endpoint=https://h&region=r", "--key-file", "my key", "--server", "h:1", "--tls-ca", "ca.crt", "--temp", "/tmp"); got != want {
		t.Errorf("%s\nwant:\n%s", got, want)
	}
	if got := said(silentCluster{}, "/mnt/backups"); !strings.Contains(got, "All keys are restored") || !strings.Contains(got, "no node answers") {
		t.Error(got)
	}
}
