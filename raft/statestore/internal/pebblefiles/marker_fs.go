package pebblefiles

import (
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// markerFS orders the steps with which Pebble moves a marker, an empty file whose name holds the name of the manifest
// or the format. Pebble 2.1.7 creates a manifest, creates the new marker and removes the old one, and only then syncs
// the directory. A power cut could therefore leave no marker, or one without its manifest. So markerFS syncs the
// directory before each step.
type markerFS struct {
	vfs.FS
	stop *disk.Stop
}

// Unwrap implements vfs.FS.
func (fs markerFS) Unwrap() vfs.FS { return fs.FS }

// Create implements vfs.FS.
func (fs markerFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.syncIfMarker(name); err != nil {
		return nil, err
	}
	return fs.FS.Create(name, category)
}

// Remove implements vfs.FS.
func (fs markerFS) Remove(name string) error {
	if err := fs.syncIfMarker(name); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

// syncIfMarker syncs the directory of a marker. A failure stops the store, because Pebble would ignore a failed removal
// and trust its own next sync.
func (fs markerFS) syncIfMarker(name string) error {
	if !strings.HasPrefix(fs.PathBase(name), "marker.") {
		return nil
	}
	err := disk.SyncDir(fs.FS, fs.PathDir(name))
	if err != nil {
		fs.stop.Fail(fmt.Errorf("move the marker %s: %w", name, err))
	}
	return err
}
