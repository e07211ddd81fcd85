package devcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

// makeDataDir creates the data directory. The returned function deletes the directory if it is temporary.
func makeDataDir(dir string) (path string, remove func(), err error) {
	if dir == "" {
		dir, err = os.MkdirTemp("", "flotilla-dev-")
		return dir, func() { os.RemoveAll(dir) }, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", nil, fmt.Errorf("--data-dir: %w", err)
	}
	return dir, func() {}, nil
}

// shapeFile is the file in the data directory that stores the Shape. It is written after the cluster has been
// initialized.
const shapeFile = "dev.json"

// loadShape replaces shape with that of the existing cluster, and refuses flags that contradict it. It returns true
// if there is no cluster yet.
func loadShape(dir string, shape *Shape, isFlagSet func(flag string) bool) (isNew bool, err error) {
	content, err := os.ReadFile(filepath.Join(dir, shapeFile))
	if errors.Is(err, os.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	var stored Shape
	if err := json.Unmarshal(content, &stored); err != nil || !stored.isValid() {
		return false, fmt.Errorf("%s is damaged, or belongs to another program: use another --data-dir", filepath.Join(dir, shapeFile))
	}
	for _, c := range []struct {
		flag              string
		requested, stored any
	}{
		{"nodes", shape.Nodes, stored.Nodes}, {"groups", shape.Groups, stored.Groups},
		{"shards", shape.Shards, stored.Shards}, {"hash", shape.Hash, stored.Hash},
	} {
		if isFlagSet(c.flag) && c.requested != c.stored {
			return false, fmt.Errorf("--%s %v: the cluster in %s was created with %v: omit the flag, or use another --data-dir", c.flag, c.requested, dir, c.stored)
		}
	}
	*shape = stored
	return false, nil
}

func (s Shape) isValid() bool {
	return s.Nodes >= 1 && s.Nodes <= NodesMax && s.Groups >= 1 && s.Shards >= s.Groups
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

func writeShape(dir string, shape Shape) error {
	content, err := json.Marshal(shape)
	if err != nil {
		return err
	}
	return disk.WriteFile(vfs.Default, filepath.Join(dir, shapeFile), append(content, '\n'))
}
