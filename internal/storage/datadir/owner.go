package datadir

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// ownerPrefix, followed by the node's random ID, is the name of an empty file in the state directory. It ties that
// directory to the log, which holds the node's identity. Without it, a node would serve the state of another cluster if
// the replica IDs happen to match, and otherwise delete it as a leftover. Directories from before 0.5.0 lack the file.
const ownerPrefix = "OWNER-"

var errOtherOwner = errors.New("belong to different nodes")

// CheckOwner reports whether a state directory is marked as belonging to randomID. It returns an error if it belongs to
// another node. randomID is empty if the log is new.
func CheckOwner(fs vfs.FS, dir, randomID string) (isMarked bool, err error) {
	names, err := fs.List(dir)
	for _, name := range names {
		switch owner, isMark := strings.CutPrefix(name, ownerPrefix); {
		case !isMark || filepath.Ext(name) != "": // A crash may have left a temporary file.
		case owner == randomID:
			isMarked = true
		case randomID == "":
			return false, fmt.Errorf("%s has the data of a node, but the directory log beside it is empty: mount it or "+
				"put it back. If it is permanently lost, remove the node from the cluster, and then use a new data dir", dir)
		default:
			return false, fmt.Errorf("%s and the directory log beside it %w: check the mounts, or put the right one back", dir, errOtherOwner)
		}
	}
	return isMarked, err
}

// MarkOwner marks a state directory as belonging to randomID.
func MarkOwner(fs vfs.FS, dir, randomID string) error {
	return disk.WriteFile(fs, filepath.Join(dir, ownerPrefix+randomID), nil)
}
