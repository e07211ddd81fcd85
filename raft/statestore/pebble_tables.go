package statestore

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// In Pebble, a table is a range of keys in a file. Several tables share a file after a part was cut out of that file.

// endOf returns the first key after a table.
func endOf(t pebble.SSTableInfo) []byte {
	if t.Largest.IsExclusiveSentinel() {
		return t.Largest.UserKey
	}
	return span.KeyAfter(t.Largest.UserKey)
}

func boundsOf(t pebble.SSTableInfo) span.Span { return span.Of(t.Smallest.UserKey, endOf(t)) }

func fileName(t pebble.SSTableInfo) string { return t.BackingSSTNum.String() + ".sst" }

func (e *pebbleEngine) tablePath(file uint64) string {
	return e.fs.PathJoin(e.damage.dir, "pebble", fmt.Sprintf("%06d.sst", file))
}

// damagedPath returns the path of a damaged table file or blob file.
func (e *pebbleEngine) damagedPath(file uint64, d fileDamage) string {
	if d.inBlob {
		return e.blobPath(file)
	}
	return e.tablePath(file)
}

// tableNumberIn returns the number in the path of one of Pebble's table files.
func tableNumberIn(fs vfs.FS, path string) (file uint64, ok bool) {
	return numberBefore(".sst", fs, path)
}

// numberBefore returns the number that precedes the extension in the name of a file.
func numberBefore(extension string, fs vfs.FS, path string) (file uint64, ok bool) {
	digits, ok := strings.CutSuffix(fs.PathBase(path), extension)
	file, err := strconv.ParseUint(digits, 10, 64)
	return file, ok && err == nil
}

// tablesOf lists the live tables. If two tables contain the same key, the one with the newer version comes first.
func tablesOf(db *pebble.DB) []pebble.SSTableInfo { return slices.Concat(levelsOf(db)...) }

// levelsOf is like tablesOf, with a list for each level.
func levelsOf(db *pebble.DB) [][]pebble.SSTableInfo {
	levels, _ := db.SSTables() // It fails only if Open has not seen a file, which openDB prevents.
	if len(levels) > 0 {
		slices.Reverse(levels[0])
	}
	return levels
}

// hasTable reports whether a table is still live.
func hasTable(db *pebble.DB, t pebble.SSTableInfo) bool {
	return slices.ContainsFunc(tablesOf(db), func(current pebble.SSTableInfo) bool { return current.FileNum == t.FileNum })
}

// tablesIn lists the live tables of a table file, or those that have values in a blob file.
func (e *pebbleEngine) tablesIn(file uint64) []pebble.SSTableInfo {
	if f, isBlob := e.liveBlob(file); isBlob {
		return f.usersAmong(tablesOf(e.db))
	}
	return slices.DeleteFunc(tablesOf(e.db), func(t pebble.SSTableInfo) bool { return fileNumber(t) != file })
}

// tablesOver lists the live tables that overlap a span.
func (e *pebbleEngine) tablesOver(s span.Span) []pebble.SSTableInfo {
	return slices.DeleteFunc(tablesOf(e.db), func(t pebble.SSTableInfo) bool { return !boundsOf(t).Overlaps(s) })
}

// withTables calls visit with the live tables that overlap a span. Pebble does not delete their files until
// visit has returned.
func (e *pebbleEngine) withTables(s span.Span, visit func([]pebble.SSTableInfo) error) error {
	for {
		tables := e.tablesOver(s)
		pin, err := e.db.NewIter(nil)
		if err != nil {
			return err
		}
		if slices.EqualFunc(tables, e.tablesOver(s), func(a, b pebble.SSTableInfo) bool { return a.FileNum == b.FileNum }) {
			return errors.Join(visit(tables), pin.Close())
		}
		if err := pin.Close(); err != nil {
			return err
		}
	}
}

// openTable opens a file for reads that bypass the block cache. Its reads go through the
// file that wrapFile returns.
func (e *pebbleEngine) openTable(path string, wrapFile func(vfs.File) vfs.File) (*sstable.Reader, error) {
	file, err := tableFS{FS: e.fs, engine: e, readsKnownDamage: true}.Open(path)
	if err != nil {
		return nil, err
	}
	return e.newTableReader(wrapFile(file))
}

// newTableReader opens a reader on file. On failure it closes the file.
func (e *pebbleEngine) newTableReader(file vfs.File) (*sstable.Reader, error) {
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	reader, err := sstable.NewReader(context.Background(), readable, e.options.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return reader, nil
}

// readTable calls visit with a reader for the file of a table. It bypasses the block cache, and known
// damage fails at once.
func (e *pebbleEngine) readTable(t pebble.SSTableInfo, visit func(*sstable.Reader) error) error {
	file, err := e.options.FS.Open(e.tablePath(fileNumber(t)))
	if err != nil {
		return err
	}
	reader, err := e.newTableReader(file)
	if err != nil {
		return err
	}
	return errors.Join(visit(reader), reader.Close())
}

// iterate calls visit with an iterator over [lo, hi) of a file, and returns the error of its last move.
func iterate(reader *sstable.Reader, lo, hi []byte, visit func(sstable.Iterator)) error {
	iter, err := reader.NewIter(sstable.NoTransforms, lo, hi, handlesOnlyContext())
	if err != nil {
		return err
	}
	visit(iter)
	err = iter.Error()
	_ = iter.Close() // It would repeat the error.
	return err
}

// tableFS makes a bad sector or a short file look like a wrong checksum, if the store
// survives damage.
type tableFS struct {
	vfs.FS
	engine *pebbleEngine
	// readsKnownDamage is true if blocks are read although they are known to be damaged. That is slow, because Pebble searches
	// them for a flipped bit, and a disk tries a bad sector for seconds.
	readsKnownDamage bool
}

// errKnownDamage is the error of a read that was not even tried, because its block has failed before.
var errKnownDamage = errors.New("the block is known to be damaged")

// Unwrap implements vfs.FS.
func (fs tableFS) Unwrap() vfs.FS { return fs.FS }

// Open implements vfs.FS.
func (fs tableFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, options...)
	number, isTable := tableNumberIn(fs, name)
	switch {
	case !isTable:
		return f, err
	case isNotExist(err) || errors.Is(err, syscall.EIO):
		return nil, fs.asDamage(number, err)
	case err != nil:
		return nil, err
	}
	return &openedTable{File: f, fs: fs, number: number}, nil
}

func (fs tableFS) asDamage(file uint64, err error) error {
	if err == nil || !fs.engine.survivesDamage() {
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
	if !f.fs.readsKnownDamage && slices.Contains(f.fs.engine.damage.damageMap.Load().files[f.number].offsets, offset) {
		return 0, f.fs.asDamage(f.number, errKnownDamage)
	}
	n, err := f.File.ReadAt(p, offset)
	return n, f.fs.asDamage(f.number, err)
}

// inconsistentFile matches what Pebble's Open says about each file that is missing or has the wrong size.
var inconsistentFile = regexp.MustCompile(`(?m)^L\d: (\d+): `)

// openDB opens Pebble. If the store survives damage, it accepts files that are truncated or
// missing, and returns them.
func (e *pebbleEngine) openDB(dir string) (db *pebble.DB, damagedFiles []uint64, err error) {
	missingBlobs, err := e.replaceMissingBlobs(dir)
	if err != nil {
		return nil, nil, err
	}
	db, openErr := e.stop.Open(dir, e.options)
	if openErr == nil || !e.survivesDamage() {
		return db, missingBlobs, openErr
	}
	var missingFiles []uint64
	for _, match := range inconsistentFile.FindAllStringSubmatch(openErr.Error(), -1) {
		file, _ := strconv.ParseUint(match[1], 10, 64)
		reader, err := e.openTable(e.tablePath(file), func(f vfs.File) vfs.File { return f })
		if err == nil { // The file holds a different, intact table. No checksum would reveal that.
			err = reader.Close()
		}
		if !IsDamage(err) {
			return nil, nil, openErr
		}
		if isNotExist(err) {
			missingFiles = append(missingFiles, file)
		}
		damagedFiles = append(damagedFiles, file)
	}
	if len(damagedFiles) == 0 {
		return nil, nil, openErr
	}
	if len(missingFiles) > 0 && !e.manifestIsCurrent(dir, missingFiles) {
		return nil, nil, openErr
	}
	// Create the missing files, because Pebble treats an empty file as damaged, but cannot
	// handle a missing one.
	for _, file := range missingFiles {
		if err := disk.WriteFile(e.fs, e.tablePath(file), nil); err != nil {
			return nil, nil, err
		}
	}
	e.options.DisableConsistencyCheck = true
	db, err = e.stop.Open(dir, e.options)
	return db, append(damagedFiles, missingBlobs...), err
}

// manifestIsCurrent reports whether the manifest names all files that are newer than a
// missing one. If not, the manifest may have lost its end. The data would then be in those
// files, and opening the store would delete them.
func (e *pebbleEngine) manifestIsCurrent(dir string, missingFiles []uint64) bool {
	tables, blobs, readErr := e.namedFiles(dir)
	names, err := e.fs.List(dir)
	return readErr == nil && err == nil && !slices.ContainsFunc(names, func(name string) bool {
		file, hasData := tableNumberIn(e.fs, name)
		if !hasData {
			file, hasData = blobNumberIn(e.fs, name)
		}
		return hasData && file > slices.Min(missingFiles) && !tables[file] && !blobs[file]
	})
}

// namedFiles returns the numbers of the files that the manifest names. It changes nothing on the disk.
func (e *pebbleEngine) namedFiles(dir string) (tables, blobs map[uint64]bool, err error) {
	options := e.options.Clone()
	options.FS = e.fs
	options.ReadOnly = true
	options.DisableConsistencyCheck = true
	options.DisableTableStats = true
	db, err := e.stop.Open(dir, options)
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
	for f := range version.BlobFiles.All() {
		blobs[uint64(f.Physical.FileNum)] = true
	}
	return tables, blobs, db.Close()
}

// replaceMissingBlobs creates an empty file for each missing blob file, and returns their numbers. Pebble would open
// without them, and panic at the first read.
func (e *pebbleEngine) replaceMissingBlobs(dir string) (missingFiles []uint64, err error) {
	if !e.separation.enabled.Load() {
		return nil, nil
	}
	_, blobs, _ := e.namedFiles(dir) // If this fails, the store is new or will not open.
	for file := range blobs {
		if _, err := e.fs.Stat(e.blobPath(file)); isNotExist(err) {
			missingFiles = append(missingFiles, file)
		}
	}
	if len(missingFiles) == 0 {
		return nil, nil
	}
	if !e.survivesDamage() || !e.manifestIsCurrent(dir, missingFiles) {
		return nil, fmt.Errorf("%s is missing", e.blobPath(slices.Min(missingFiles)))
	}
	for _, file := range missingFiles {
		if err := disk.WriteFile(e.fs, e.blobPath(file), nil); err != nil {
			return nil, err
		}
	}
	return missingFiles, nil
}
