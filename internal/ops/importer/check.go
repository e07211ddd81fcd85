package importer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// namedMax is how many unsupported keys and commands are reported individually. The rest are only counted.
const namedMax = 1000

// smallBytes is the encoded size up to which a value is certain to fit, however well it is compressed.
const smallBytes = 32 << 10

// findings collects all problems that prevent an import, so that the operator sees them in one run.
type findings struct {
	im *Import
	// namesAll lifts the limit of namedMax.
	namesAll bool

	named, refused int
	errs           []error
}

// name tells the operator about one key or command. The caller must also record a failure.
func (f *findings) name(format string, args ...any) {
	f.named++
	switch {
	case f.named <= namedMax || f.namesAll:
		f.im.note("Cannot import "+format, args...)
	case f.named == namedMax+1:
		f.im.note("There is more: flotilla import --dry-run names all of it")
	}
}

// refuse records something that the cluster cannot store.
func (f *findings) refuse(format string, args ...any) {
	f.refused++
	f.name(format, args...)
}

// ok reports whether err is nil, and records it if not.
func (f *findings) ok(err error) bool {
	if err != nil {
		f.errs = append(f.errs, err)
	}
	return err == nil
}

// err returns nil if nothing was found.
func (f *findings) err(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("interrupted before the cluster's keys were changed: %w", err)
	}
	err := errors.Join(f.errs...)
	if f.refused > 0 {
		const text = "the source has what Flotilla cannot store (%d in all): move that to another server first"
		return errors.Join(err, stuck(text, f.refused))
	}
	return err
}

// check reads the dumps, and reports everything that the cluster cannot store.
func (im *Import) check(ctx context.Context, dumps []*dump) error {
	im.begin(Checking, sizeOf(dumps))
	found := &findings{im: im}
	for _, d := range dumps {
		found.checkDump(ctx, d, func(*rdb.Key) {})
	}
	return found.err(ctx)
}

// checkDump records what is wrong with a dump. It calls see with each key that can be stored.
func (f *findings) checkDump(ctx context.Context, d *dump, see func(*rdb.Key)) rdb.Extras {
	// beyond counts the keys in each database that Flotilla does not have.
	beyond := make(map[uint64]int)
	x, err := f.im.walk(ctx, d, func(k *rdb.Key, size int64) error {
		if k.Database >= keyname.Databases {
			beyond[k.Database]++
		} else if why := d.refusal(k, size); why != "" {
			f.refuse("the key %.200q of database %d: %s", k.Name, k.Database, why)
		} else {
			see(k)
		}
		return nil
	})
	for _, db := range slices.Sorted(maps.Keys(beyond)) {
		f.refuse("database %d (keys: %d): there are only the databases 0 to %d", db, beyond[db], keyname.Databases-1)
	}
	for _, library := range x.Libraries {
		f.refuse("the functions %q: use scripts instead", library)
	}
	if !f.ok(err) {
		return x
	}
	for _, module := range x.Modules {
		f.im.note("Leaving out what the module %s has stored besides keys, such as indexes", module)
	}
	d.database = int(min(x.Database, keyname.Databases))
	return x
}

// refusal returns the reason why a key cannot be stored, or "". size is the key's encoded size in the file.
func (d *dump) refusal(k *rdb.Key, size int64) string {
	if why := refuseName(int(k.Database), k.Name, d.slots); why != "" {
		return why
	}
	name := keyname.In(int(k.Database), k.Name)
	if k.Refusal != "" || size <= smallBytes && keyname.HasPages(name) {
		return k.Refusal
	}
	if _, err := commands.Records(name, k.Value, k.Expires, d.time); err != nil {
		return err.Error()
	}
	return ""
}

// refuseName returns the reason why a key name is not allowed, or "".
func refuseName(database int, name []byte, in *slots) string {
	switch {
	case len(name) == 0:
		return "its name is empty"
	case keyname.Reserved(name), database == 0 && isPositionKey(name):
		return "its name is reserved"
	case len(keyname.In(database, name)) > limits.KeyBytesMax:
		return "its name is too long"
	case !in.contains(name):
		return "its slot belongs to another master: " + slotsMustStay
	}
	return ""
}
