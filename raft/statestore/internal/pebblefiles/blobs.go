package pebblefiles

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Blob is a live blob file.
type Blob struct {
	// id identifies the file in tables. A rewrite keeps the id and changes the number.
	id uint64
	// Number is part of the file name. It is unique among blob files and table files.
	Number uint64
	Bytes  int64
}

// pinVersion returns Pebble's current version, that is, its list of files. The list stays valid until the returned
// function release is called. It is the only record of the live blob files. The argument currentVersion must be
// db.DebugCurrentVersion. It is a parameter because its result type is internal to Pebble.
func pinVersion[V comparable](db *pebble.DB, currentVersion func() V) (version V, release func()) {
	for {
		version = currentVersion()
		pin, _ := db.NewIter(nil) // It cannot fail without options.
		release = func() { _ = pin.Close() }
		if version == currentVersion() {
			return version, release
		}
		release()
	}
}

// Blobs lists the live blob files.
func (f *Files) Blobs() (files []Blob) {
	version, release := pinVersion(f.db, f.db.DebugCurrentVersion)
	defer release()
	for blobFile := range version.BlobFiles.All() {
		files = append(files, Blob{id: uint64(blobFile.FileID), Number: uint64(blobFile.Physical.FileNum), Bytes: int64(blobFile.Physical.Size)})
	}
	return files
}

// liveBlob returns the blob file with the given number. ok is false for a table file, and
// for a file that is no longer used.
func (f *Files) liveBlob(number uint64) (_ Blob, ok bool) {
	for _, blobFile := range f.Blobs() {
		if blobFile.Number == number {
			return blobFile, true
		}
	}
	return Blob{}, false
}

// BlobsOf lists the live blob files that the given tables refer to.
func (f *Files) BlobsOf(tables []pebble.SSTableInfo) []Blob {
	isUsed := make(map[uint64]bool)
	for _, t := range tables {
		for _, id := range t.GetBlobReferenceFiles() {
			isUsed[uint64(id)] = true
		}
	}
	return slices.DeleteFunc(f.Blobs(), func(blobFile Blob) bool { return !isUsed[blobFile.id] })
}

// referenceIn returns the position of the file among the references of a table, or -1.
func (f Blob) referenceIn(t pebble.SSTableInfo) int {
	for i, id := range t.GetBlobReferenceFiles() {
		if uint64(id) == f.id {
			return i
		}
	}
	return -1
}

// usersAmong returns the tables that refer to the file. It modifies the slice in place.
func (f Blob) usersAmong(tables []pebble.SSTableInfo) []pebble.SSTableInfo {
	return slices.DeleteFunc(tables, func(t pebble.SSTableInfo) bool { return f.referenceIn(t) < 0 })
}
