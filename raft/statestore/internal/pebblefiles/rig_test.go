package pebblefiles

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// rig is a real Pebble store on Files. It is the store's Lifetime and DamageHandler too.
type rig struct {
	*Files
	t *testing.T
	// disk has the files. Pebble reaches it through an observedFS.
	disk vfs.FS
	// configure, if set, changes the options of the next open.
	configure func(*pebble.Options)
	// mayRewrite is true while Pebble may rewrite blob files.
	mayRewrite atomic.Bool

	mu sync.Mutex // mu guards the fields below.
	// calls has the reads and writes that Pebble has made from the functions that calledBy knows.
	calls      map[call]bool
	categories map[vfs.DiskWriteCategory]bool
	reported   map[uint64]bool
}

// call is an operation on a kind of file, with a function that was on the stack.
type call struct {
	caller    function
	operation errorfs.OpKind
	extension string
}

const (
	rigDir   = "pebble"
	rowCount = 200
	// Values of largeBytes go to blob files, and those of smallBytes do not.
	smallBytes = 100
	largeBytes = 2000
)

func newRig(t *testing.T, configure func(*pebble.Options)) *rig {
	r := &rig{
		t: t, disk: vfs.NewMem(), configure: configure,
		calls: map[call]bool{}, categories: map[vfs.DiskWriteCategory]bool{}, reported: map[uint64]bool{},
	}
	r.open()
	t.Cleanup(r.close)
	return r
}

// open opens the store without a block cache, and returns the files that Open has found to be damaged.
func (r *rig) open() (damagedFiles []uint64) {
	log := slog.New(slog.DiscardHandler)
	stop := disk.NewStop(log, func(err error) { r.t.Errorf("the store has stopped: %v", err) })
	observed := observedFS{errorfs.Wrap(r.disk, errorfs.InjectorFunc(r.observe)), r}
	r.Files = New(Config{Dir: rigDir, FS: r.disk, PebbleFS: observed, Logger: log, Stop: stop, Lifetime: r, Damage: r})
	cache := pebble.NewCache(0)
	defer cache.Unref()
	options := &pebble.Options{
		FS: r.FS(), Logger: NewLogger(stop), EventListener: new(r.Listener(func() {})),
		Cache: cache, FormatMajorVersion: pebble.FormatValueSeparation, DisableWAL: true, DisableAutomaticCompactions: true,
	}
	options.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		policy := pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: largeBytes, MaxBlobReferenceDepth: 10, TargetGarbageRatio: 1}
		if r.mayRewrite.Load() {
			policy.TargetGarbageRatio = 0.1
		}
		return policy
	}
	if r.configure != nil {
		r.configure(options)
	}
	options.EnsureDefaults()
	_, damagedFiles, err := r.Open(options, true /* mayHaveBlobs */)
	r.must(err)
	return damagedFiles
}

func (r *rig) close() {
	if r.db != nil {
		r.must(r.db.Close())
		r.db = nil
	}
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func rowKey(row int) []byte { return fmt.Appendf(make([]byte, span.PrefixBytes), "row%03d", row) }

// flushRows writes every nth row with a value that cannot be compressed, and flushes.
func (r *rig) flushRows(nth, valueBytes int) {
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, valueBytes)
	for row := 0; row < rowCount; row += nth {
		_, _ = random.Read(value) // It cannot fail.
		r.must(r.db.Set(rowKey(row), value, pebble.NoSync))
	}
	r.must(r.db.Flush())
}

// flip flips a bit of a file, which may be open.
func (r *rig) flip(path string, offset uint64) {
	f, err := r.disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	r.must(err)
	var b [1]byte
	_, err = f.ReadAt(b[:], int64(offset))
	r.must(err)
	_, err = f.WriteAt([]byte{b[0] ^ 1}, int64(offset))
	r.must(errors.Join(err, f.Close()))
}

// newestTable returns the path and the layout of the newest table's file.
func (r *rig) newestTable() (path string, layout *sstable.Layout) {
	t := r.Tables()[0]
	r.must(r.ReadTable(t, func(reader Reader) (err error) {
		layout, err = reader.Layout()
		return err
	}))
	return r.TablePath(FileNumber(t)), layout
}

func (r *rig) observe(op errorfs.Op) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for caller := range functionCount {
		if calledBy(caller) {
			r.calls[call{caller, op.Kind, path.Ext(op.Path)}] = true
		}
	}
	return nil
}

// observedFS records the categories of writes.
type observedFS struct {
	vfs.FS
	rig *rig
}

func (fs observedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.rig.mu.Lock()
	fs.rig.categories[category] = true
	fs.rig.mu.Unlock()
	return fs.FS.Create(name, category)
}

func (r *rig) Sleep(time.Duration) bool                   { return true }
func (r *rig) ClosedErr() error                           { return nil }
func (r *rig) KeepOpen() (func(), error)                  { return func() {}, nil }
func (r *rig) SurvivesDamage() bool                       { return true }
func (r *rig) KnownDamage(uint64) Damage                  { return Damage{} }
func (r *rig) BlocksCompactions() bool                    { return false }
func (r *rig) ReportFailedCompaction(uint64, error) int64 { return 1 }

func (r *rig) Report(file uint64, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reported[file] = true
}

func (r *rig) wasReported(file uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reported[file]
}
