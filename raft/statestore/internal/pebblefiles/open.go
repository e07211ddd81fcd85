package pebblefiles

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
)

// ReadFormat returns the content of the marker with the format of the store in a directory. It fails if the directory
// does not exist, or if the name of a marker is malformed.
func ReadFormat(fs vfs.FS, dir string) (string, error) {
	return atomicfs.ReadMarker(fs, dir, FormatMarker)
}

// Open opens Pebble. If the store survives damage, it accepts files that are truncated or
// missing, and returns them. The argument mayHaveBlobs is false if the store has never been allowed to write blob files.
//
// The options must have their defaults, and the results of FS, Listener and NewLogger. Their policy must not let Pebble
// rewrite a blob file before Open has returned, because checkRewrite needs the open store.
func (f *Files) Open(options *pebble.Options, mayHaveBlobs bool) (db *pebble.DB, damagedFiles []uint64, err error) {
	f.options = options
	f.dropDamagedOptions()
	var missingBlobs []uint64
	if mayHaveBlobs {
		if missingBlobs, err = f.replaceMissingBlobs(); err != nil {
			return nil, nil, err
		}
	}
	f.db, damagedFiles, err = f.openDespiteDamage()
	return f.db, append(damagedFiles, missingBlobs...), err
}

// openDespiteDamage opens Pebble, and returns the table files that are truncated or missing.
func (f *Files) openDespiteDamage() (db *pebble.DB, damagedFiles []uint64, err error) {
	db, openErr := f.openPebble(f.options)
	if openErr == nil || !f.damage.SurvivesDamage() {
		return db, nil, openErr
	}
	var missingFiles []uint64
	for _, file := range inconsistentFiles(openErr) {
		reader, err := f.openTable(f.TablePath(file), func(file vfs.File) vfs.File { return file })
		if err == nil { // The file holds a different, intact table. No checksum would reveal that.
			err = reader.Close()
		}
		if !IsDamage(err) {
			return nil, nil, openErr
		}
		if errors.Is(err, os.ErrNotExist) {
			missingFiles = append(missingFiles, file)
		}
		damagedFiles = append(damagedFiles, file)
	}
	if len(damagedFiles) == 0 {
		return nil, nil, openErr
	}
	if len(missingFiles) > 0 && !f.manifestIsCurrent(missingFiles) {
		return nil, nil, openErr
	}
	// Create the missing files, because Pebble treats an empty file as damaged, but cannot
	// handle a missing one.
	for _, file := range missingFiles {
		if err := disk.WriteFile(f.fs, f.TablePath(file), nil); err != nil {
			return nil, nil, err
		}
	}
	f.options.DisableConsistencyCheck = true
	db, err = f.openPebble(f.options)
	return db, damagedFiles, err
}

// dropDamagedOptions removes the OPTIONS files that would keep Pebble from opening. Pebble only compares them with
// the current options, in points that never change, and then writes a new one.
func (f *Files) dropDamagedOptions() {
	names, _ := f.fs.List(f.dir) // Pebble will report the error, unless the store is new.
	for _, name := range names {
		if !strings.HasPrefix(name, "OPTIONS-") {
			continue
		}
		path := f.fs.PathJoin(f.dir, name)
		content, err := filecheck.ReadSmall(f.fs, path, math.MaxInt64)
		if err == nil {
			err = f.options.CheckCompatibility(f.dir, string(content))
		}
		if err != nil && f.fs.Remove(path) == nil {
			f.log.Warn("a file was damaged, and is written again", "file", path, "err", err.Error())
		}
	}
}

// manifestIsCurrent reports whether the manifest names all files that are newer than a
// missing one. If not, the manifest may have lost its end. The data would then be in those
// files, and opening the store would delete them.
func (f *Files) manifestIsCurrent(missingFiles []uint64) bool {
	tables, blobs, readErr := f.namedFiles()
	names, err := f.fs.List(f.dir)
	return readErr == nil && err == nil && !slices.ContainsFunc(names, func(name string) bool {
		file, hasData := TableNumber(f.fs, name)
		if !hasData {
			file, hasData = blobNumber(f.fs, name)
		}
		return hasData && file > slices.Min(missingFiles) && !tables[file] && !blobs[file]
	})
}

// namedFiles returns the numbers of the files that the manifest names. It changes nothing on the disk.
func (f *Files) namedFiles() (tables, blobs map[uint64]bool, err error) {
	options := f.options.Clone()
	options.FS = f.fs
	options.ReadOnly = true
	options.DisableConsistencyCheck = true
	options.DisableTableStats = true
	db, err := f.openPebble(options)
	if err != nil {
		return nil, nil, err
	}
	tables = make(map[uint64]bool)
	blobs = make(map[uint64]bool)
	version := db.DebugCurrentVersion()
	for level := range version.Levels {
		for t := range version.Levels[level].All() {
			tables[uint64(t.TableBacking.DiskFileNum)] = true
		}
	}
	for blobFile := range version.BlobFiles.All() {
		blobs[uint64(blobFile.Physical.FileNum)] = true
	}
	return tables, blobs, db.Close()
}

// replaceMissingBlobs creates an empty file for each missing blob file, and returns their numbers. Pebble would open
// without them, and panic at the first read.
func (f *Files) replaceMissingBlobs() (missingFiles []uint64, err error) {
	_, blobs, _ := f.namedFiles() // If this fails, the store is new or will not open.
	for file := range blobs {
		if _, err := f.fs.Stat(f.BlobPath(file)); errors.Is(err, os.ErrNotExist) {
			missingFiles = append(missingFiles, file)
		}
	}
	if len(missingFiles) == 0 {
		return nil, nil
	}
	if !f.damage.SurvivesDamage() || !f.manifestIsCurrent(missingFiles) {
		return nil, fmt.Errorf("%s is missing", f.BlobPath(slices.Min(missingFiles)))
	}
	for _, file := range missingFiles {
		if err := disk.WriteFile(f.fs, f.BlobPath(file), nil); err != nil {
			return nil, err
		}
	}
	return missingFiles, nil
}

// openPebble runs pebble.Open in disk.Stop.Try.
func (f *Files) openPebble(options *pebble.Options) (*pebble.DB, error) {
	opened := make(chan *pebble.DB, 1)
	err := f.stop.Try(func() error {
		db, err := pebble.Open(f.dir, options)
		opened <- db
		return err
	})
	if err != nil {
		return nil, err
	}
	return <-opened, nil
}
