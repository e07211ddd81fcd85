package statestore

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

const (
	// asideDir has a numbered directory for each Pebble store that was set aside.
	asideDir = "aside"
	// asideMarkSuffix, after the number, names an empty file beside such a directory. It shows that SetAside has made the
	// directory, and not an operator.
	asideMarkSuffix = ".set-aside"
	// pendingMapName is the file with the damage map that takes effect once the Pebble store has been moved.
	pendingMapName = damageMapName + "-PENDING"
	// asidesMax limits how many stores wait there. If a disk damages even more before one repair ends, it is of no use.
	asidesMax = 3
	// asideCheckEvery is how often a store with such directories checks whether it may delete them.
	asideCheckEvery = 10 * time.Second
)

// SetAside lets a node whose Pebble store no longer opens start over, and get its data from other replicas. It moves the
// damaged files out of the way, and returns their new directory. The next Open finds an empty store in which the keys of all
// Options.Replicas are recorded as unreadable (as holes), so that each needs an Install of a snapshot. The store deletes the
// old files once no replica is marked as damaged or unconfirmed. It does not wait for a replica that was removed.
//
// The store must be closed, and options.OnDamage must be set. SetAside prepares the store for feature level 5. After a
// crash the store either still has its old files, or is set aside completely.
func SetAside(options Options) (oldDir string, err error) {
	options, err = options.withDefaults()
	if err != nil {
		return "", err
	}
	if options.OnDamage == nil {
		return "", errors.New("statestore: SetAside requires OnDamage")
	}
	fs := options.FS
	claim, err := disk.ClaimDir(fs, options.Dir, disk.StateStore)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, claim.Close()) }()
	oldDir, err = nextAsideDir(fs, options.Dir)
	if err != nil {
		return "", err
	}
	if err := claim.Prepare(protocol.Level5); err != nil {
		return "", err
	}
	// The holes must be durable first. Otherwise a crash could leave a store whose replicas seem to have no keys.
	var holes []span.Span
	for _, id := range options.Replicas() {
		holes = append(holes, spanOf(id))
	}
	m := damageMap{holes: span.Set{}.With(holes...)}
	if err := disk.WriteFile(fs, fs.PathJoin(options.Dir, pendingMapName), m.encode()); err != nil {
		return "", err
	}
	if err := disk.WriteFile(fs, oldDir+asideMarkSuffix, nil); err != nil {
		return "", err
	}
	if err := fs.Rename(fs.PathJoin(options.Dir, "pebble"), oldDir); err != nil {
		return "", errors.Join(err, fs.Remove(oldDir+asideMarkSuffix))
	}
	return oldDir, errors.Join(disk.SyncDir(fs, fs.PathDir(oldDir)), disk.SyncDir(fs, options.Dir))
}

// finishSettingAside puts the holes of SetAside into effect if it has moved the Pebble store, and drops them otherwise.
// So a store that has stayed in its place loses nothing, and is whole again if its files are repaired.
func finishSettingAside(fs vfs.FS, storeDir string) error {
	pending := fs.PathJoin(storeDir, pendingMapName)
	if _, err := fs.Stat(pending); isNotExist(err) {
		return nil
	}
	_, err := fs.Stat(fs.PathJoin(storeDir, "pebble"))
	switch {
	case err == nil:
		err = fs.Remove(pending)
	case isNotExist(err):
		err = fs.Rename(pending, fs.PathJoin(storeDir, damageMapName))
	}
	if err != nil {
		return err
	}
	return disk.SyncDir(fs, storeDir)
}

// nextAsideDir returns an unused path in asideDir, which it creates.
func nextAsideDir(fs vfs.FS, storeDir string) (string, error) {
	dir := fs.PathJoin(storeDir, asideDir)
	if err := disk.MakeDir(fs, dir); err != nil {
		return "", err
	}
	for i := range asidesMax {
		path := fs.PathJoin(dir, strconv.Itoa(i+1))
		if _, err := fs.Stat(path); isNotExist(err) {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s already has %d damaged stores", dir, asidesMax)
}

// asideCleaner deletes the stores that were set aside.
type asideCleaner struct {
	fs     vfs.FS
	damage *containment
	// sleep returns false if the store closes.
	sleep func(time.Duration) bool
}

// run returns when nothing is left to delete, or the store closes.
func (c asideCleaner) run() {
	dir := c.fs.PathJoin(c.damage.dir, asideDir)
	names, _ := c.fs.List(dir) // The directory usually does not exist.
	marks := slices.DeleteFunc(names, func(name string) bool { return !isAsideMark(name) })
	if len(marks) == 0 {
		return
	}
	c.damage.log.Info("keeping the state that was set aside until all copies have arrived and are confirmed", "dir", dir)
	for c.sleep(asideCheckEvery) {
		if !c.areCopiesConfirmed() {
			continue
		}
		if err := c.remove(dir, marks); err != nil {
			c.damage.log.Warn("could not delete the state that was set aside; the next start tries again", "err", err.Error())
		} else {
			c.damage.log.Info("deleted the state that was set aside, because no replica is damaged or unconfirmed", "dir", dir)
		}
		return
	}
}

func isAsideMark(name string) bool {
	number, hasSuffix := strings.CutSuffix(name, asideMarkSuffix)
	n, err := strconv.Atoi(number)
	return hasSuffix && err == nil && n >= 1 && n <= asidesMax
}

// remove deletes the marked stores in dir, and then dir itself if it is empty.
func (c asideCleaner) remove(dir string, marks []string) error {
	for _, mark := range marks {
		if err := c.fs.RemoveAll(c.fs.PathJoin(dir, strings.TrimSuffix(mark, asideMarkSuffix))); err != nil {
			return err
		}
		if err := c.fs.RemoveAll(c.fs.PathJoin(dir, mark)); err != nil {
			return err
		}
	}
	_ = c.fs.Remove(dir) // This fails if the directory has other files, which must stay.
	return nil
}

// areCopiesConfirmed reports whether no replica is damaged or unconfirmed, that is, holds copied data that no third replica
// has verified. It looks at the damage first, because a replica is marked as unconfirmed before its Install ends.
func (c asideCleaner) areCopiesConfirmed() bool {
	return len(c.damage.damageMap.Load().holes) == 0 && len(c.damage.marks.list()) == 0 && len(c.damage.unconfirmedMarks.list()) == 0
}
