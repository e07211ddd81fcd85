package filecheck

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// File is how a store offers one of its files to the Checker, which reads all files to find damage before the data is
// needed. The store supplies the function that verifies and repairs the file.
type File struct {
	Path string
	// Bytes is about how much Check reads.
	Bytes int64
	// Number is higher for newer files, which lets a pass continue after a restart. It is 0 for the files that the
	// store reads anyway whenever it starts. A pass reads those last.
	Number uint64
	// Suspect is true if the store has found damage in the file, and waits for a check to
	// repair it.
	Suspect bool
	// Check reads the file, and repairs it if it can. It finds nothing if the store no longer needs the file.
	// It returns an error only if ctx has ended, the meter has returned an error, or the store was closed.
	Check func(ctx context.Context, meter Meter) (Finding, error)
}

// Finding is the result of checking a file. It is zero if the file is intact.
type Finding struct {
	// Replicas lists the replicas that have data in the damaged file. They have been marked as damaged, and their
	// repair removes the damage.
	Replicas []raft.ReplicaKey
	// Cause describes a problem that no repair of a replica will solve.
	Cause error
	// Repaired is true if the store has solved that problem.
	Repaired bool
}

// Meter is called before each read. It may wait to slow the reader down. If it returns an error, the read fails.
type Meter func(bytes int) error

// Unmetered is a Meter that never waits.
func Unmetered(int) error { return nil }

// Uncached returns a file whose ReadAt is metered, and is served by the disk instead of the page cache.
func Uncached(f vfs.File, meter Meter) vfs.File {
	dropCachedPages(f)
	return meteredFile{File: f, meter: meter}
}

type meteredFile struct {
	vfs.File
	meter Meter
}

func (f meteredFile) ReadAt(p []byte, offset int64) (int, error) {
	if err := f.meter(len(p)); err != nil {
		return 0, err
	}
	return f.File.ReadAt(p, offset)
}

// ReadSmall reads at most limit bytes of a file from the disk.
func ReadSmall(fs vfs.FS, path string, limit int64) ([]byte, error) {
	f, err := fs.Open(path)
	if err != nil {
		return nil, err
	}
	content, err := io.ReadAll(io.NewSectionReader(Uncached(f, Unmetered), 0, limit))
	return content, errors.Join(err, f.Close())
}

// IsDamage reports whether the cause of a problem lies in the file. It is false if the process merely lacks
// permission or resources.
func IsDamage(cause error) bool {
	return cause != nil && (!disk.IsOSRefusal(cause) || errors.Is(cause, syscall.EIO))
}

// Repair calls the function repair if the cause of a problem is damage, and returns the outcome. The cause is nil for
// an intact file.
func Repair(cause error, repair func() error) Finding {
	if !IsDamage(cause) {
		return Finding{Cause: cause}
	}
	if err := repair(); err != nil {
		return Finding{Cause: fmt.Errorf("%w; it could not be repaired: %v", cause, err)}
	}
	return Finding{Cause: cause, Repaired: true}
}
