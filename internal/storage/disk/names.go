package disk

import (
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// The kinds of stores, as their FORMAT files name them.
const (
	LogStore   = "logstore"
	StateStore = "statestore"
)

const (
	lockFile   = "LOCK"
	formatFile = "FORMAT"
	// TempSuffix ends the name of the file that WriteFile writes before it renames it.
	TempSuffix = ".tmp"
	// lostAndFound belongs to the file system, if the directory is a mount point.
	lostAndFound = "lost+found"
)

// dataNames returns the patterns of all names that a store creates in its directory, besides LOCK and FORMAT.
func dataNames(kind string) []string {
	switch kind {
	case LogStore:
		return []string{"segments", "evidence", "votes"}
	case StateStore:
		return []string{"pebble", "install", "kept", "aside", "UNREADABLE", "UNREADABLE-PENDING",
			"OWNER-*", "DAMAGED-*-*", "DIFFERENT-*-*", "UNCONFIRMED-*-*"}
	}
	return nil
}

// Contents describes what is in the directory of a store.
type Contents struct {
	// IsClaimed is true if ClaimDir has been used on the directory.
	IsClaimed bool
	// Data lists the names that a store uses for its data. They belong to somebody else unless IsClaimed is true.
	Data []string
	// Foreign lists the names that no store of this kind creates.
	Foreign []string
}

// ReadContents lists the directory of a store, and changes nothing. A directory that does not exist is empty.
func ReadContents(fs vfs.FS, dir, kind string) (Contents, error) {
	names, err := fs.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		return Contents{}, nil
	}
	if err != nil {
		return Contents{}, err
	}
	slices.Sort(names)
	var c Contents
	hasLock := IsEmptyFile(fs, fs.PathJoin(dir, lockFile))
	format, formatErr := readSmall(fs, fs.PathJoin(dir, formatFile))
	hasFormat := strings.HasPrefix(string(format), "flotilla ")
	if IsOSRefusal(formatErr) {
		return Contents{}, formatErr
	}
	for _, name := range names {
		switch {
		case name == lostAndFound, name == formatFile+TempSuffix:
		case name == lockFile && (hasLock || hasFormat):
		case name == formatFile && (hasLock || hasFormat):
		case isDataName(kind, name):
			c.Data = append(c.Data, name)
		default:
			c.Foreign = append(c.Foreign, name)
		}
	}
	// FORMAT may be lost or not yet written. A lock alone proves little, because other databases have such a file too.
	c.IsClaimed = hasFormat || (hasLock && len(c.Foreign) == 0)
	return c, nil
}

func isDataName(kind, name string) bool {
	return slices.ContainsFunc(dataNames(kind), func(pattern string) bool {
		matches, _ := path.Match(pattern, strings.TrimSuffix(name, TempSuffix))
		return matches
	})
}

// IsEmptyFile reports whether name is a regular file without content.
func IsEmptyFile(fs vfs.FS, name string) bool {
	info, err := fs.Stat(name)
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

// EmptyStore durably deletes the data of a store that is not open, so that it opens like a new one. Files that the
// store has not made stay. The caller must repeat the call after a crash.
func EmptyStore(fs vfs.FS, dir, kind string) error {
	contents, err := ReadContents(fs, dir, kind)
	if err != nil || (!contents.IsClaimed && len(contents.Data) == 0) {
		return err
	}
	for _, name := range contents.Data {
		if err := fs.RemoveAll(fs.PathJoin(dir, name)); err != nil {
			return err
		}
	}
	if err := SyncDir(fs, dir); err != nil {
		return err
	}
	return writeFormat(fs, dir, kind, protocol.Lowest)
}
