package pebblefiles

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// Lifetime tells Files when the store closes.
type Lifetime interface {
	// Sleep waits for d and returns true. If the store closes, it returns false at once.
	Sleep(d time.Duration) bool
	// ClosedErr returns an error once the store closes.
	ClosedErr() error
	// KeepOpen keeps Pebble open until release is called. It fails if the store has stopped or is closed.
	KeepOpen() (release func(), err error)
}

// DamageHandler decides what happens after damage. Pebble may hold its lock during a call, so no method may block.
type DamageHandler interface {
	// SurvivesDamage reports whether the store tries to continue after damage. If not, damage stops it.
	SurvivesDamage() bool
	// KnownDamage returns what Locate has found in a file earlier. Reads of those blocks fail at once.
	KnownDamage(file uint64) Damage
	// Report says that a read of a file has failed because of damage.
	Report(file uint64, cause error)
	// ReportFailedCompaction is like Report for a read of a compaction. It returns how many compactions have failed since
	// BlocksCompactions was last false.
	ReportFailedCompaction(file uint64, cause error) (failures int64)
	// BlocksCompactions reports whether there is damage on which a compaction has failed.
	BlocksCompactions() bool
}

// Config is the argument of New. All fields are required.
type Config struct {
	// Dir is Pebble's directory.
	Dir string
	// FS is the file system for checks and repairs.
	FS vfs.FS
	// PebbleFS is the file system below the guards of Files.FS. It has the same files as FS.
	PebbleFS vfs.FS
	Logger   *slog.Logger
	Stop     *disk.Stop
	Lifetime Lifetime
	Damage   DamageHandler
}

// Files opens a Pebble store, guards it against the failures that it mishandles, and reads its files directly. Before
// Open, only FS, Listener and the methods for paths may be called. Afterwards it is safe for concurrent use.
type Files struct {
	dir    string
	fs     vfs.FS
	log    *slog.Logger
	stop   *disk.Stop
	life   Lifetime
	damage DamageHandler
	// guarded is the result of FS, and mirror is one of its layers.
	guarded vfs.FS
	mirror  *mirrorFS
	// rewritingFile is the number of the file that is being rewritten, or 0. Pebble rewrites one at a time.
	rewritingFile atomic.Uint64
	// fileWithUnneededDamage is the last blob file in which checkBlocks found damage that no table refers to.
	fileWithUnneededDamage atomic.Uint64

	// Open sets options and db.
	options *pebble.Options
	db      *pebble.DB
}

// New returns the Files of a store that is not open yet.
func New(c Config) *Files {
	f := &Files{dir: c.Dir, fs: c.FS, log: c.Logger, stop: c.Stop, life: c.Lifetime, damage: c.Damage}
	f.mirror = &mirrorFS{FS: markerFS{FS: c.PebbleFS, stop: c.Stop}}
	f.guarded = tableFS{FS: blobFS{FS: f.mirror, files: f}, files: f}
	return f
}

// FS returns the file system for Pebble's options.
func (f *Files) FS() vfs.FS { return f.guarded }
