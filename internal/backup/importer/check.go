package importer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// listedProblemsMax is how many unsupported keys and commands are reported individually. The rest are only counted.
const listedProblemsMax = 1000

// smallBytes is the encoded size up to which a value is certain to fit into Flotilla's limits, however much it grows
// when it is decompressed.
const smallBytes = 32 << 10

// problemList collects all problems that prevent an import, so that the operator sees them in one run.
type problemList struct {
	im *Import
	// shouldListAll lifts the limit of listedProblemsMax.
	shouldListAll bool

	listedCount, refusedCount int
	errs                      []error
}

// list tells the operator about one key or command. That alone does not fail the import, so the caller must also call
// record.
func (f *problemList) list(format string, args ...any) {
	f.listedCount++
	switch {
	case f.listedCount <= listedProblemsMax || f.shouldListAll:
		f.im.note("Cannot import "+format, args...)
	case f.listedCount == listedProblemsMax+1:
		f.im.note("There is more: flotilla import --dry-run names all of it")
	}
}

// refuse records something that the cluster cannot store.
func (f *problemList) refuse(format string, args ...any) {
	f.refusedCount++
	f.list(format, args...)
}

// record adds err to the problems, unless it is nil. It returns true if err is nil.
func (f *problemList) record(err error) bool {
	if err != nil {
		f.errs = append(f.errs, err)
	}
	return err == nil
}

// err returns nil if nothing was found.
func (f *problemList) err(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("interrupted before the cluster's keys were changed: %w", err)
	}
	err := errors.Join(f.errs...)
	if f.refusedCount > 0 {
		const text = "the source has what Flotilla cannot store (%d in all): move that to another server first"
		return errors.Join(err, stuckErrorf(text, f.refusedCount))
	}
	return err
}

// check reads the dumps, and reports everything that the cluster cannot store.
func (im *Import) check(ctx context.Context, dumps []*dump) error {
	im.begin(Checking, sizeOf(dumps))
	problems := &problemList{im: im}
	for _, d := range dumps {
		problems.checkDump(ctx, d, func(*rdb.Key) {})
	}
	return problems.err(ctx)
}

// checkDump records what is wrong with a dump. It calls visit with each key that can be stored.
func (f *problemList) checkDump(ctx context.Context, d *dump, visit func(*rdb.Key)) rdb.Extras {
	// keysInMissingDatabases counts the keys of each database whose number is too high for Flotilla.
	keysInMissingDatabases := make(map[uint64]int)
	extras, err := f.im.walk(ctx, d, func(k *rdb.Key, size int64) error {
		if k.Database >= keyname.DatabaseCount {
			keysInMissingDatabases[k.Database]++
		} else if reason := d.whyUnsupported(k, size); reason != "" {
			f.refuse("the key %.200q of database %d: %s", k.Name, k.Database, reason)
		} else {
			visit(k)
		}
		return nil
	})
	for _, db := range slices.Sorted(maps.Keys(keysInMissingDatabases)) {
		f.refuse("database %d (keys: %d): there are only the databases 0 to %d", db, keysInMissingDatabases[db], keyname.DatabaseCount-1)
	}
	for _, library := range extras.Libraries {
		f.refuse("the functions %q: use scripts instead", library)
	}
	if !f.record(err) {
		return extras
	}
	for _, module := range extras.Modules {
		f.im.note("Leaving out what the module %s has stored besides keys, such as indexes", module)
	}
	d.database = int(min(extras.Database, keyname.DatabaseCount))
	return extras
}

// whyUnsupported returns the reason why a key cannot be stored, or "". size is the key's encoded size in the file.
func (d *dump) whyUnsupported(k *rdb.Key, size int64) string {
	if reason := whyNameIsRefused(int(k.Database), k.Name, d.slots); reason != "" {
		return reason
	}
	name := keyname.InDatabase(int(k.Database), k.Name)
	if k.Refusal != "" {
		return k.Refusal
	}
	if size <= smallBytes && keyname.CanHavePages(name) {
		return k.Refusal
	}
	if _, err := commands.ToRecords(name, k.Value, k.Expires, d.time); err != nil {
		return err.Error()
	}
	return ""
}

// whyNameIsRefused returns the reason why a key name is not allowed, or "".
func whyNameIsRefused(database int, name []byte, allowedSlots *slots) string {
	switch {
	case len(name) == 0:
		return "its name is empty"
	case keyname.IsReserved(name), database == 0 && isPositionKey(name):
		return "its name is reserved"
	case len(keyname.InDatabase(database, name)) > limits.KeyBytesMax:
		return "its name is too long"
	case !allowedSlots.contains(name):
		return "its slot belongs to another master: " + slotsMustStay
	}
	return ""
}
