package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// The names in a data directory. A new one must also enter OfNode or OfHost.
const (
	LogDir   = "log"
	StateDir = "state"
	// CheckedFile records how far the files have been checked.
	CheckedFile = "checked"
	// DecisionsFile is the ledger of a host of package rsm.
	DecisionsFile = "decisions"
	// DivergedFile says in words that a replica has another history than its leader. Only an operator removes it.
	DivergedFile = "diverged"

	// Ballast reserves disk space for a start, and DeletesBallast for deleting data.
	Ballast        = "ballast"
	DeletesBallast = "ballast-deletes"
	// RunningMark is an empty file. It exists from the node's start until its orderly stop.
	RunningMark = "running"
	// DiskErrorMark is an empty file. It exists from a disk error until the next start has recorded it.
	DiskErrorMark = "disk-error"
	// DeletingMark is an empty file. It exists while the node's data is being deleted. Without it, a node that starts
	// after a crash would mistake the remaining files for damaged data.
	DeletingMark = "deleting"
	// FailuresFile has the node's latest failures as JSON, the oldest first.
	FailuresFile = "failures"
	// FindingsFile has the node's latest findings of damage as JSON, the oldest first.
	FindingsFile = "findings"
	// DifferencesFile has one line of JSON for each record in which replicas have differed, the oldest first.
	DifferencesFile = "differences"
	// LostKeysFile has a line of text for each key, or range of keys, that a recovery has deleted on the node.
	LostKeysFile = "lost-keys"
	// NewerUsersFile has the users that the node knew, if a recovery of the config group may have lost their last change.
	NewerUsersFile = "newer-users.acl"
	// ClientsFile lists the clients of the last few days, for flotilla access status. Nothing else depends on it.
	ClientsFile = "clients.json"
	// NewClientsFile is renamed to ClientsFile once it is complete.
	NewClientsFile = ClientsFile + ".new"
	// EtcdRosterFile has the addresses of the etcd ports that the node has seen.
	EtcdRosterFile = "etcd-addresses"
	// etcdSnapshotsDir is no longer used. It stays reserved, because releases 0.3.0 to 0.5.0 delete what is in it.
	etcdSnapshotsDir = "etcd-snapshots"
)

// Layout lists the names that a program uses in its data directory, besides the two stores.
type Layout []string

// OfNode returns the layout of a node's data directory.
func OfNode() Layout {
	return Layout{CheckedFile, DivergedFile, Ballast, DeletesBallast, RunningMark, DiskErrorMark, DeletingMark, FailuresFile, FindingsFile,
		DifferencesFile, LostKeysFile, NewerUsersFile, ClientsFile, NewClientsFile, EtcdRosterFile, etcdSnapshotsDir}
}

// OfHost returns the layout of the directory of a host of package rsm.
func OfHost() Layout { return Layout{CheckedFile, DivergedFile, DecisionsFile} }

// store is one of the two stores of a data directory.
type store struct{ dir, kind string }

func stores() []store { return []store{{LogDir, disk.LogStore}, {StateDir, disk.StateStore}} }

// namesShownMax limits the names in an error.
const namesShownMax = 5

// Check returns an error that matches disk.ErrForeign if the program would take over somebody else's files in dir. It
// also refuses a new directory whose volume is not mounted. It changes nothing, and must be called before anything is
// written there.
//
// A new directory may hold other files, but none with a name of the layout. The directories of the stores may exist if they
// are empty, so that they can be mount points. The log is claimed (it gets its LOCK and FORMAT files) before anything else
// is created, so a directory no longer counts as new after a crash during the first start.
func (l Layout) Check(fs vfs.FS, dir string) error {
	found, err := l.inventory(fs, dir)
	if err != nil {
		return WrapError(dir, err)
	}
	taken := found.inUnclaimedStores
	if !found.wasUsed {
		if err := checkMounted(fs, dir); err != nil {
			return err
		}
		taken = append(taken, found.inLayout...)
	}
	if len(taken) == 0 {
		return nil
	}
	list := strings.Join(taken[:min(len(taken), namesShownMax)], ", ")
	if len(taken) > namesShownMax {
		list += fmt.Sprintf(" and %d more", len(taken)-namesShownMax)
	}
	return fmt.Errorf("data dir %s: %w: a node would overwrite or take over %s. Nothing was changed: "+
		"choose an empty directory, or move that away", dir, disk.ErrForeign, list)
}

// Unlisted returns the paths in dir that neither the layout nor a store accounts for, relative to dir.
func (l Layout) Unlisted(fs vfs.FS, dir string) ([]string, error) {
	found, err := l.inventory(fs, dir)
	return found.unlisted, err
}

// inventory describes a data directory. Its paths are relative to that directory.
type inventory struct {
	// wasUsed is true if a node or host has run in the directory.
	wasUsed bool
	// inLayout lists the entries that have a name of the layout.
	inLayout []string
	// inUnclaimedStores lists what is in the place of a store, but is not part of one.
	inUnclaimedStores []string
	// unlisted lists the entries with names that the program never uses.
	unlisted []string
}

func (l Layout) inventory(fs vfs.FS, dir string) (found inventory, err error) {
	names, err := fs.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		return found, nil
	}
	if err != nil {
		return found, err
	}
	slices.Sort(names)
	for _, name := range names {
		switch {
		case l.has(fs, dir, name):
			found.inLayout = append(found.inLayout, name)
		case name != LogDir && name != StateDir:
			found.unlisted = append(found.unlisted, name)
		}
	}
	// The ballast files remain if an operator has deleted both stores. Their space is reserved beyond their length.
	found.wasUsed = disk.IsEmptyFile(fs, fs.PathJoin(dir, Ballast)) && disk.IsEmptyFile(fs, fs.PathJoin(dir, DeletesBallast))
	// An interrupted deletion by release 0.5.0 or earlier may have left data in a store that is no longer claimed.
	isDeleting := IsBeingDeleted(fs, dir)
	for _, s := range stores() {
		contents, err := disk.ReadContents(fs, fs.PathJoin(dir, s.dir), s.kind)
		if errors.Is(err, syscall.ENOTDIR) {
			found.inUnclaimedStores = append(found.inUnclaimedStores, s.dir)
			continue
		}
		if err != nil {
			return found, err
		}
		found.unlisted = append(found.unlisted, s.paths(contents.Foreign)...)
		switch {
		case contents.IsClaimed:
			found.wasUsed = true
		case isDeleting && found.wasUsed:
			found.inUnclaimedStores = append(found.inUnclaimedStores, s.paths(contents.Foreign)...)
		default:
			found.inUnclaimedStores = append(found.inUnclaimedStores, s.paths(slices.Concat(contents.Data, contents.Foreign))...)
		}
	}
	return found, nil
}

// has reports whether an entry of dir has a name of the layout, or that of a temporary file for one.
func (l Layout) has(fs vfs.FS, dir, entry string) bool {
	name := strings.TrimSuffix(entry, disk.TempSuffix)
	if lower := strings.ToLower(entry); lower != entry {
		if _, err := fs.Stat(fs.PathJoin(dir, lower)); err == nil { // The file system may ignore case.
			name = strings.TrimSuffix(lower, disk.TempSuffix)
		}
	}
	return slices.Contains(l, name)
}

func (s store) paths(names []string) (paths []string) {
	for _, name := range names {
		paths = append(paths, filepath.Join(s.dir, name))
	}
	return paths
}

// IsBeingDeleted reports whether dir has a DeletingMark. A file with content is somebody else's.
func IsBeingDeleted(fs vfs.FS, dir string) bool {
	return disk.IsEmptyFile(fs, fs.PathJoin(dir, DeletingMark))
}

// DeleteNode durably deletes the data of a node, and the records that describe that data. It leaves all files that the
// node has not made. The caller must have locked the log, and must repeat the call after a crash.
func DeleteNode(fs vfs.FS, dir string) error {
	for _, s := range slices.Backward(stores()) {
		if err := disk.EmptyStore(fs, fs.PathJoin(dir, s.dir), s.kind); err != nil {
			return err
		}
	}
	for _, name := range []string{RunningMark, DiskErrorMark, FailuresFile, CheckedFile, FindingsFile, DivergedFile} {
		if err := fs.Remove(fs.PathJoin(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return disk.SyncDir(fs, dir)
}
