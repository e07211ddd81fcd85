package pebblefiles

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FormatMarker is the name of the marker files in which Pebble stores its
// format.
const FormatMarker = "format-version"

// CompactionWrites is Pebble's category for the files that compactions write.
const CompactionWrites vfs.DiskWriteCategory = "pebble-compaction"

// rewriteWrites is Pebble's write category for the output file of a rewrite.
const rewriteWrites vfs.DiskWriteCategory = "pebble-blob-file-rewrite"

// TablePath returns the path of a table file.
func (f *Files) TablePath(file uint64) string {
	return f.fs.PathJoin(f.dir, fmt.Sprintf("%06d.sst", file))
}

// BlobPath returns the path of a blob file.
func (f *Files) BlobPath(file uint64) string {
	return f.fs.PathJoin(f.dir, fmt.Sprintf("%06d.blob", file))
}

// DamagedPath returns the path of a damaged table file or blob file.
func (f *Files) DamagedPath(file uint64, d Damage) string {
	if d.InBlob {
		return f.BlobPath(file)
	}
	return f.TablePath(file)
}

// TableNumber returns the number in the path of one of Pebble's table files.
func TableNumber(fs vfs.FS, path string) (file uint64, ok bool) {
	return numberBefore(".sst", fs, path)
}

// blobNumber returns the number in the path of a blob file.
func blobNumber(fs vfs.FS, path string) (file uint64, ok bool) {
	return numberBefore(".blob", fs, path)
}

// numberBefore returns the number that precedes the extension in the name of a file.
func numberBefore(extension string, fs vfs.FS, path string) (file uint64, ok bool) {
	digits, ok := strings.CutSuffix(fs.PathBase(path), extension)
	file, err := strconv.ParseUint(digits, 10, 64)
	return file, ok && err == nil
}
