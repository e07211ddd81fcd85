package backupcmd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestRestoreChecksTempFirst checks that a restore with an unusable --temp fails before it contacts the cluster.
func TestRestoreChecksTempFirst(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	if err := restoreAll(new(cobra.Command), &RestorePoint{TempDir: missing}, nil /* repo */, "monday", nil /* plan */, nil /* nodes */, 1 /* bump */, nil /* users */); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want an error that the directory does not exist", err)
	}
}

// silentCluster is a cluster that does not respond.
type silentCluster struct{}

func (silentCluster) Map(context.Context) (*shardmap.Map, error) {
	return nil, errors.New("no node answers")
}
func (silentCluster) Conn(string) (grpc.ClientConnInterface, error) { return nil, nil }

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
		g, root := new(cli.Globals), new(cobra.Command)
		root.PersistentFlags().String("server", "", "")
		cli.AddTLSFlags(root.PersistentFlags(), &g.Cluster.TLS)
		root.AddCommand(NewBackupCommand(g))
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
		printTakeOverHint(c, repo, cluster, c.Flags().Arg(0))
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
