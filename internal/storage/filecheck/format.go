package filecheck

import (
	"context"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// FormatFile returns the FORMAT file of a store as a File that can be checked and repaired.
func FormatFile(claim *disk.Claim, fs vfs.FS, dir string) File {
	path := fs.PathJoin(dir, "FORMAT")
	return File{Path: path, Check: func(context.Context, Meter) (Finding, error) {
		_, err := ReadSmall(fs, path, 1) // This drops the cached pages, so that CheckFormat sees what the disk has.
		if err == nil {
			err = claim.CheckFormat()
		}
		return Repair(err, claim.RewriteFormat), nil
	}}
}
