package backupjob

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestASavedBackupIsAnnounced checks that the operator learns of a saved backup even if the cluster is unreachable.
func TestASavedBackupIsAnnounced(t *testing.T) {
	var out strings.Builder
	err := announceBackup(t.Context(), &out, silentCluster{}, &backup.Record{Name: "monday", Groups: []backup.Group{{ID: 2}}})
	if err == nil || !strings.Contains(err.Error(), "backup monday is complete, but") || !strings.HasPrefix(out.String(), "backup monday: ") {
		t.Errorf("got %q, %v; want the announcement, and an error that says the backup is complete", out.String(), err)
	}
}

// silentCluster is a cluster that does not respond.
type silentCluster struct{}

func (silentCluster) Map(context.Context) (*shardmap.Map, error) {
	return nil, errors.New("no node answers")
}
func (silentCluster) Conn(string) (grpc.ClientConnInterface, error) { return nil, nil }
