package devcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/privatedir"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

const (
	temporaryPrefix = "flotilla-dev-"
	// temporaryMark is an empty file in a data directory that must be deleted when its process has ended. The process
	// holds the lock of that directory. KeepDataDir removes the mark.
	temporaryMark = "dev.temporary"
)

// makeDataDir creates and locks the data directory. The returned function unlocks it, and deletes it if it is temporary.
func makeDataDir(dir string) (path string, release func(), err error) {
	if dir == "" {
		return makeTemporaryDir()
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", nil, fmt.Errorf("--data-dir: %w", err)
	}
	if err := KeepDataDir(dir); err != nil {
		return "", nil, err
	}
	// The nodes' own locks are not enough: a second process would start the killed nodes of the first at other ports.
	lock, err := privatedir.LockAny(dir)
	switch {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return "", nil, fmt.Errorf("--data-dir %s is in use by another flotilla dev: stop it, or choose another --data-dir", dir)
	case err != nil: // Some file systems cannot lock a directory.
		return dir, func() {}, nil
	}
	return dir, func() { lock.Close() }, nil
}

// KeepDataDir is called with the value of --data-dir, which need not exist. If that is a temporary directory of flotilla
// dev, or lies in one, the user wants to keep it. No process deletes that temporary directory afterwards.
func KeepDataDir(dir string) error {
	// A path that cannot be resolved leads to no temporary directory. The caller reports it when it uses the path.
	path, err := filepath.Abs(dir)
	if err != nil {
		return nil
	}
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
		if !isTemporaryDir(path) {
			continue
		}
		if err := os.Remove(filepath.Join(path, temporaryMark)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("--data-dir: flotilla dev would delete this temporary directory: %w", err)
		}
	}
	return nil
}

// isTemporaryDir reports whether a directory is to be deleted when its process has ended.
func isTemporaryDir(path string) bool {
	// os.MkdirTemp appends only digits. A directory with another name is a copy that the user wants to keep.
	if suffix, ok := strings.CutPrefix(filepath.Base(path), temporaryPrefix); !ok || strings.Trim(suffix, "0123456789") != "" {
		return false
	}
	_, err := os.Lstat(filepath.Join(path, temporaryMark))
	return err == nil
}

func makeTemporaryDir() (path string, remove func(), err error) {
	removeAbandonedDirs()
	path, err = os.MkdirTemp("", temporaryPrefix)
	if err != nil {
		return "", nil, err
	}
	dir, err := privatedir.Lock(path)
	if err != nil { // Without a lock the directory gets no mark, and no other process deletes it.
		return path, func() { os.RemoveAll(path) }, nil
	}
	if err := os.WriteFile(filepath.Join(path, temporaryMark), nil, 0o600); err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(path), dir.Close())
	}
	return path, func() {
		if isTemporaryDir(path) {
			os.RemoveAll(path)
		}
		dir.Close()
	}, nil
}

// removeAbandonedDirs deletes the temporary data directories that this user's killed processes have left behind. What it
// cannot delete does no harm.
func removeAbandonedDirs() {
	entries, _ := os.ReadDir(os.TempDir())
	for _, entry := range entries {
		path := filepath.Join(os.TempDir(), entry.Name())
		if !isTemporaryDir(path) {
			continue
		}
		if dir, err := privatedir.Lock(path); err == nil {
			os.RemoveAll(path)
			dir.Close()
		}
	}
}

// recordFile is the file in the data directory that stores the record. It is first written after the cluster has been
// initialized.
const recordFile = "dev.json"

// record is what a restart needs to know about a cluster.
type record struct {
	Shape
	// Added counts the nodes that were added after the creation.
	Added int `json:"added,omitempty"`
	// Removed names the nodes that have learned of their removal from the cluster. A restart skips them.
	Removed []string `json:"removed,omitempty"`
}

// nodeCount returns the number of nodes, including those that were removed.
func (r record) nodeCount() int { return r.Nodes + r.Added }

// slots returns a slot without a member for each node.
func (r record) slots() []slot {
	slots := make([]slot, r.nodeCount())
	for i := range slots {
		slots[i].isRemoved = slices.Contains(r.Removed, nodeName(i))
	}
	return slots
}

// loadRecord returns the record of the existing cluster, and refuses flags that contradict it. If there is no cluster yet,
// it returns the record for a new one.
func loadRecord(dir string, shape Shape, isFlagSet func(flag string) bool) (_ record, isNew bool, err error) {
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if errors.Is(err, os.ErrNotExist) {
		return record{Shape: shape}, true, nil
	}
	if err != nil {
		return record{}, false, err
	}
	var stored record
	if err := json.Unmarshal(content, &stored); err != nil || !stored.isValid() {
		return record{}, false, fmt.Errorf("%s is damaged, or belongs to another program: use another --data-dir", filepath.Join(dir, recordFile))
	}
	if shape.Nodes == stored.nodeCount() { // Both the first and the present number describe this cluster.
		shape.Nodes = stored.Nodes
	}
	for _, c := range []struct {
		flag              string
		requested, stored any
		remedy            string
	}{
		{"nodes", shape.Nodes, stored.Nodes, " and run flotilla dev add for more nodes"},
		{"groups", shape.Groups, stored.Groups, " and run flotilla group add for more groups"},
		{"shards", shape.Shards, stored.Shards, ""},
		{"hash", shape.Hash, stored.Hash, ""},
	} {
		if isFlagSet(c.flag) && c.requested != c.stored {
			return record{}, false, fmt.Errorf("--%s %v: the cluster in %s was created with %v: omit the flag%s, or use another --data-dir",
				c.flag, c.requested, dir, c.stored, c.remedy)
		}
	}
	return stored, false, nil
}

func (r record) isValid() bool {
	return r.Nodes >= 1 && r.Added >= 0 && r.Added <= NodesMax-r.Nodes && r.Groups >= 1 && r.Shards >= r.Groups
}

// checkNodeDirs refuses a data directory in which any node would take over other files. So a new cluster is not left
// half created.
func checkNodeDirs(dir string, nodes int) error {
	for i := range nodes {
		if err := datadir.OfNode().Check(vfs.Default, filepath.Join(dir, nodeName(i))); err != nil {
			return err
		}
	}
	return nil
}

func (r record) write(dir string) error {
	content, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return disk.WriteFile(vfs.Default, filepath.Join(dir, recordFile), append(content, '\n'))
}
