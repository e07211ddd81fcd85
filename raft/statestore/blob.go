package statestore

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// separatedBytesMin is the size from which a value goes to a blob file. Scans of smaller values would be
	// three times slower if they were in blob files.
	separatedBytesMin = 4 << 10
	// referenceDepthMax limits the number of blob files that one table refers to. Above the
	// limit, a compaction copies the values. Each reference takes about 60 bytes of memory.
	referenceDepthMax = 1000
	// garbageMax is the share of dead values in all blob files above which Pebble rewrites the file with the most dead
	// values.
	garbageMax = 0.2
	// garbageMaxReclaiming replaces garbageMax during Reclaim.
	garbageMaxReclaiming = 0.02
)

// separation is the state behind the policy that decides which values Pebble stores in blob files, separately from
// their keys. Pebble reads the policy under its lock, so nothing here may block.
type separation struct {
	// bytesMin is separatedBytesMin, except in tests.
	bytesMin int
	// enabled is true from feature level 5 on. Older releases would panic if a blob file were damaged, or if the disk
	// became full while one is written.
	enabled atomic.Bool
	// mayRewrite is true while Pebble may rewrite blob files. A failed rewrite clears it, because Pebble would otherwise
	// retry at once.
	mayRewrite atomic.Bool
	// reclaiming is true while Reclaim waits for rewrites.
	reclaiming atomic.Bool
	// rewritingFile is the number of the file that is being rewritten, or 0. Pebble rewrites one at a time.
	rewritingFile atomic.Uint64
	// due wakes garbageLoop.
	due chan struct{}
}

func (e *pebbleEngine) separationPolicy() pebble.ValueSeparationPolicy {
	s := &e.separation
	policy := pebble.ValueSeparationPolicy{
		Enabled: s.enabled.Load(), MinimumSize: s.bytesMin, MaxBlobReferenceDepth: referenceDepthMax, TargetGarbageRatio: garbageMax,
	}
	if len(e.damage.damageMap.Load().files) > 0 {
		policy.MaxBlobReferenceDepth = math.MaxInt // Compactions then copy no values, so a damaged value cannot make them fail.
	}
	switch {
	case !s.mayRewrite.Load():
		policy.TargetGarbageRatio = 1
	case s.reclaiming.Load():
		policy.TargetGarbageRatio = garbageMaxReclaiming
	}
	return policy
}

// compressBlobsOnly is the compression profile for all levels except the last. Tables of
// those levels are soon merged into others, so only their long-lived blob files are worth
// compressing.
func compressBlobsOnly() *sstable.CompressionProfile {
	profile := *sstable.NoCompression // The copy keeps the name, because Pebble refuses unknown names.
	profile.ValueBlocks = sstable.SnappyCompression.ValueBlocks
	profile.MinReductionPercent = sstable.SnappyCompression.MinReductionPercent
	return &profile
}

// blobFile is a live blob file.
type blobFile struct {
	// id identifies the file in tables. A rewrite keeps the id and changes the number.
	id uint64
	// number is part of the file name. It is unique among blob files and table files.
	number uint64
	bytes  int64
}

func (e *pebbleEngine) blobPath(file uint64) string {
	return e.fs.PathJoin(e.damage.dir, "pebble", fmt.Sprintf("%06d.blob", file))
}

// blobNumberIn returns the number in the path of a blob file.
func blobNumberIn(fs vfs.FS, path string) (file uint64, ok bool) {
	return numberBefore(".blob", fs, path)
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

// blobFiles lists the live blob files.
func (e *pebbleEngine) blobFiles() (files []blobFile) {
	version, release := pinVersion(e.db, e.db.DebugCurrentVersion)
	defer release()
	for f := range version.BlobFiles.All() {
		files = append(files, blobFile{id: uint64(f.FileID), number: uint64(f.Physical.FileNum), bytes: int64(f.Physical.Size)})
	}
	return files
}

// liveBlob returns the blob file with the given number. ok is false for a table file, and
// for a file that is no longer used.
func (e *pebbleEngine) liveBlob(number uint64) (_ blobFile, ok bool) {
	for _, f := range e.blobFiles() {
		if f.number == number {
			return f, true
		}
	}
	return blobFile{}, false
}

// blobsOf lists the live blob files that the given tables refer to.
func (e *pebbleEngine) blobsOf(tables []pebble.SSTableInfo) []blobFile {
	isUsed := make(map[uint64]bool)
	for _, t := range tables {
		for _, id := range t.GetBlobReferenceFiles() {
			isUsed[uint64(id)] = true
		}
	}
	return slices.DeleteFunc(e.blobFiles(), func(f blobFile) bool { return !isUsed[f.id] })
}

// referenceIn returns the position of the file among the references of a table, or -1.
func (f blobFile) referenceIn(t pebble.SSTableInfo) int {
	for i, id := range t.GetBlobReferenceFiles() {
		if uint64(id) == f.id {
			return i
		}
	}
	return -1
}

// usersAmong returns the tables that refer to the file. It modifies the slice in place.
func (f blobFile) usersAmong(tables []pebble.SSTableInfo) []pebble.SSTableInfo {
	return slices.DeleteFunc(tables, func(t pebble.SSTableInfo) bool { return f.referenceIn(t) < 0 })
}
