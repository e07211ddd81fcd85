package node

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/recovery"
)

// ownersText is the content of files that a node has not made.
const ownersText = "the owner's"

// plant creates files in dir. A path that ends in a slash is a directory, and one that ends in "=" an empty file.
func plant(t *testing.T, dir string, paths ...string) {
	t.Helper()
	for _, path := range paths {
		name, isEmpty := strings.CutSuffix(filepath.Join(dir, path), "=")
		err := os.MkdirAll(filepath.Dir(name), 0o755)
		switch {
		case err != nil:
		case strings.HasSuffix(path, "/"):
			err = os.MkdirAll(name, 0o755)
		case isEmpty:
			err = os.WriteFile(name, nil, 0o644)
		default:
			err = os.WriteFile(name, []byte(ownersText), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// describeTree returns the permissions and the content of everything in dir.
func describeTree(t *testing.T, dir string) map[string]string {
	tree := make(map[string]string)
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		content, _ := os.ReadFile(path) // A directory has none.
		tree[path] = succeed(entry.Info())(t).Mode().String() + string(content)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

func TestANewDataDirWithATakenNameIsRefused(t *testing.T) {
	cases := []string{"log", "state", "log/syslog", "log/FORMAT", "log/LOCK", "log/segments/a", "state/install/a", "state/a",
		"state/LOCK= state/CURRENT", "log/LOCK= state/install/a", "etcd-snapshots/etcd-snapshot-1", "deleting= state/pebble/a", "ballast="}
	for _, name := range datadir.OfNode() {
		cases = append(cases, name, name+".tmp", name+"/")
	}
	inWorld(t, func(t *testing.T, cl *world) {
		cl.openEtcd(nil)
		i := cl.AddNode()
		for _, paths := range cases {
			o := cl.Options(i)
			o.DataDir = t.TempDir()
			plant(t, o.DataDir, strings.Fields(paths)...)
			before := describeTree(t, o.DataDir)
			n, startErr := cl.launch(i, o)
			if startErr == nil {
				startErr = n.Stop(t.Context())
			}
			errs := map[string]error{"Start": startErr, "DeleteData": DeleteData(o.DataDir)}
			if strings.HasPrefix(paths, "log") {
				_, errs["openStoppedLog"] = recovery.OpenStoppedLog(disk.Private(vfs.Default), o.DataDir)
			}
			for call, err := range errs {
				if !errors.Is(err, disk.ErrForeign) || !strings.Contains(err.Error(), o.DataDir) {
					t.Errorf("with %s, %s returns %v, want ErrForeign and the directory", paths, call, err)
				}
			}
			if after := describeTree(t, o.DataDir); !maps.Equal(before, after) {
				t.Errorf("with %s, the directory has changed from %.40q to %.40q", paths, before, after)
			}
		}
	})
}

func TestDataDirsThatAreNotRefused(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		for _, c := range []struct{ about, paths string }{
			{"other names", "notes.txt logs/a lost+found/"},
			{"mount points", "log/lost+found/ state/"},
			{"a crash after the first lock", "log/LOCK="},
			{"a crash while FORMAT was written", "log/LOCK= log/FORMAT.tmp"},
			{"a loss of power while FORMAT was written", "log/FORMAT.tmp="},
			{"a deletion by an earlier release", "log/LOCK= ballast= clients.json etcd-snapshots/"},
			{"an interrupted deletion by an earlier release", "deleting= log/LOCK= log/votes state/pebble/000001.sst"},
			{"an operator has deleted the stores", "ballast= ballast-deletes= running= checked"},
		} {
			t.Log(c.about)
			i := cl.AddNode()
			plant(t, cl.Nodes[i].DataDir, strings.Fields(c.paths)...)
			cl.start(i).stop()
			cl.start(i).stop()
		}
	})
}

// Earlier releases have accepted directories with other files, and an owner may add some at any time.
func TestANodeDeletesOnlyItsOwnFiles(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		dir := n.dir()
		first, _ := n.identity.log.Identity()
		n.stop()
		owners := []string{"etcd-snapshots/etcd-snapshot-1609459200", "log/syslog", "state/terraform/a"}
		plant(t, dir, append(owners, "deleting")...)
		cl.openEtcd(nil)
		n = cl.start(0)
		if second, _ := n.identity.log.Identity(); second.RandomID != first.RandomID {
			t.Error("the owner's file with the name of the mark has made the node delete its data")
		}
		n.stop()
		if err := DeleteData(dir); !errors.Is(err, os.ErrExist) {
			t.Errorf("DeleteData returns %v, although the name of its mark is taken", err)
		}
		if err := errors.Join(os.Remove(filepath.Join(dir, "deleting")), DeleteData(dir)); err != nil {
			t.Fatal(err)
		}
		if third, _ := cl.start(0).identity.log.Identity(); third.RandomID == first.RandomID {
			t.Error("the node has kept its identity")
		}
		for _, path := range owners {
			if content, err := os.ReadFile(filepath.Join(dir, path)); string(content) != ownersText {
				t.Errorf("%s has %q: %v", path, content, err)
			}
		}
	})
}
