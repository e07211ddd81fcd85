package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/rejoin"
)

// DeleteData may be interrupted at any point. The next start completes the deletion and
// creates a new node.
func TestDeleteDataIsCompleted(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		dir := n.dir()
		oldIdentity, _ := n.identity.log.Identity()
		n.stop()
		if err := os.RemoveAll(filepath.Join(dir, "state")); err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(filepath.Join(dir, "log", "FORMAT")); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, datadir.DeletingMark), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		cl.Nodes[0].Name = "renamed"
		n = cl.start(0)
		if current, _ := n.identity.log.Identity(); current.RandomID == oldIdentity.RandomID {
			t.Error("the node has kept its identity")
		}
		if _, err := os.Stat(filepath.Join(dir, datadir.DeletingMark)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the mark is still there: %v", err)
		}
	})
}

// TestADataDirThatIsAFile checks that the error does not mention deleting data, because
// nothing is deleted.
func TestADataDirThatIsAFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Start(Options{Name: "n", DataDir: file, Listen: "127.0.0.1:0", GossipListen: "127.0.0.1:0"})
	if err == nil || !strings.Contains(err.Error(), file) || strings.Contains(err.Error(), "deleting") {
		t.Errorf("Start returns %v, want an error that names the file and does not mention deleting", err)
	}
}

// TestDeleteDataOfARunningNode checks that nothing is deleted while a node uses the data,
// even if that node has just completed an earlier deletion.
func TestDeleteDataOfARunningNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		dir := n.dir()
		mark := filepath.Join(dir, datadir.DeletingMark)
		if err := DeleteData(dir); !errors.Is(err, disk.ErrInUse) {
			t.Errorf("DeleteData returns %v, want ErrInUse", err)
		}
		if _, err := os.Stat(mark); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the next start would delete the data: %v", err)
		}
		if err := os.WriteFile(mark, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := rejoin.FinishDeletion(dir); !errors.Is(err, disk.ErrInUse) {
			t.Errorf("FinishDeletion returns %v, want ErrInUse", err)
		}
		if err := os.Remove(mark); err != nil {
			t.Fatal(err)
		}
		oldIdentity, _ := n.identity.log.Identity()
		n.stop()
		n = cl.start(0)
		if current, _ := n.identity.log.Identity(); current.RandomID != oldIdentity.RandomID {
			t.Error("the node has lost its identity")
		}
	})
}
