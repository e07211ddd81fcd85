package pebblefiles

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableFS makes a bad sector or a short file look like a wrong checksum, if the store
// survives damage.
type tableFS struct {
	vfs.FS
	files *Files
	// readsKnownDamage is true if blocks are read although they are known to be damaged. That is slow, because Pebble searches
	// them for a flipped bit, and a disk tries a bad sector for seconds.
	readsKnownDamage bool
}

// Unwrap implements vfs.FS.
func (fs tableFS) Unwrap() vfs.FS { return fs.FS }

// Open implements vfs.FS.
func (fs tableFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, options...)
	number, isTable := TableNumber(fs, name)
	switch {
	case !isTable:
		return f, err
	case errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.EIO):
		return nil, fs.asDamage(number, err)
	case err != nil:
		return nil, err
	}
	return &openedTable{File: f, fs: fs, number: number}, nil
}

func (fs tableFS) asDamage(file uint64, err error) error {
	if err == nil || !fs.files.damage.SurvivesDamage() {
		return err
	}
	return damageError{fmt.Errorf("file %06d: %w", file, err)}
}

type openedTable struct {
	vfs.File
	fs     tableFS
	number uint64
}

func (f *openedTable) ReadAt(p []byte, offset int64) (int, error) {
	if !f.fs.readsKnownDamage && slices.Contains(f.fs.files.damage.KnownDamage(f.number).Offsets, offset) {
		return 0, f.fs.asDamage(f.number, ErrKnownDamage)
	}
	n, err := f.File.ReadAt(p, offset)
	return n, f.fs.asDamage(f.number, err)
}
