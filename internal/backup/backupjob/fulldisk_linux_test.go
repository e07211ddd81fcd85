package backupjob

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestKeepOnAFullDisk checks that old backups are deleted even if the disk is completely full. It needs root to
// mount a small disk.
func TestKeepOnAFullDisk(t *testing.T) {
	dir, repo := smallLocation(t)
	b := &Creation{Repository: repo, nodes: clusterWithID{id: "other"}}
	if err := b.lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.unlock()
	for _, cut := range []int64{1000, 2000, 3000} {
		r := &backup.Record{ClusterID: "c", Cut: cut, Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}}}}
		if err := backup.Save(t.Context(), repo, r); err != nil {
			t.Fatal(err)
		}
	}
	_ = os.WriteFile(filepath.Join(dir, "others"), make([]byte, 2<<20), 0o600) // Fill the disk.
	if err := b.lock(t.Context()); !repository.IsFull(err) {
		t.Fatalf("the disk is not full: %v", err)
	}
	b.Retention = 24 * time.Hour
	if err := b.lock(t.Context()); !repository.IsFull(err) {
		t.Fatalf("a cluster that does not own the location: got %v, want a full disk", err)
	}
	b.nodes = clusterWithID{id: "c"}
	b.mustKeepAll = true
	if err := b.lock(t.Context()); !repository.IsFull(err) {
		t.Fatalf("a cluster with broken values: got %v, want a full disk", err)
	}
	b.mustKeepAll = false
	if err := b.lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.unlock()
	if names, err := repo.Names(t.Context()); err != nil || len(names) != 1 {
		t.Errorf("got the records %q and the error %v, want only the last backup", names, err)
	}
}

// clusterWithID is a cluster that only reports its ID.
type clusterWithID struct {
	backup.Cluster
	id string
}

func (c clusterWithID) Map(context.Context) (*shardmap.Map, error) {
	return &shardmap.Map{ClusterID: c.id}, nil
}

// smallLocation creates an empty repository on a disk of 1 MiB.
func smallLocation(t *testing.T) (dir string, repo *repository.Repository) {
	dir = t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skip("cannot mount a small disk:", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	repo, err := repository.Create(t.Context(), dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { repo.Close() })
	return dir, repo
}

// TestAnArchiveOnAFullDisk checks that an archive deletes outdated records without writing anything first, not even
// joined records.
func TestAnArchiveOnAFullDisk(t *testing.T) {
	dir, repo := smallLocation(t)
	var groups []backup.Group
	for id := range uint64(200) {
		groups = append(groups, backup.Group{ID: 2 + id, After: 1, Last: 1})
	}
	var out strings.Builder
	a := &Archiver{Out: &out, Repository: repo, Retention: 24 * time.Hour}
	now := time.Now().UnixMilli()
	for i, r := range []*backup.Record{
		{Cut: 1000, Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}}}},
		{Cut: 2000, Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}}}},
		{Cut: now, Groups: groups}, {Cut: now + 1, Groups: groups},
	} {
		r.ClusterID, r.Began = "c", time.Unix(int64(i), 0)
		if err := backup.Save(t.Context(), repo, r); err != nil {
			t.Fatal(err)
		}
	}
	unlock, err := repo.Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	unlock()
	_ = os.WriteFile(filepath.Join(dir, "others"), make([]byte, 2<<20), 0o600) // Fill the disk.
	a.freeSpace(t.Context())
	if names, err := repo.Names(t.Context()); err != nil || len(names) != 3 || out.Len() > 0 {
		t.Errorf("got records %q, error %v and output %q; want all records but the first, and no output", names, err, &out)
	}
}
