package recovery

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
)

// NewerUsers is the path of the file in which a recovery of the config group has saved the users that this node knew. It
// is empty if there was no such file at the node's start.
type NewerUsers string

// FindNewerUsers looks for that file in a data dir.
func FindNewerUsers(dataDir string) NewerUsers {
	path := filepath.Join(dataDir, datadir.NewerUsersFile)
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	return NewerUsers(path)
}

// Remove deletes the file, once the cluster has its users. If that fails, the warning stays.
func (path NewerUsers) Remove() {
	if path != "" {
		_ = os.Remove(string(path))
	}
}

// Warnings reminds the operator of the file until it is deleted.
func (path NewerUsers) Warnings() []string {
	if path == "" {
		return nil
	}
	if _, err := os.Stat(string(path)); err != nil {
		return nil
	}
	return []string{fmt.Sprintf("the recovery of the config group may have brought back deleted users or old passwords: "+
		"compare flotilla user list with %s on this node, and then delete that file", path)}
}
