package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// dump is a memory-mapped RDB file: a full copy of one Redis server's keys, with which an import replaces the cluster's.
type dump struct {
	// name identifies the dump in messages.
	name string
	// data is the memory-mapped file.
	data []byte
	// time is in Unix milliseconds. Keys that expire by then are skipped.
	time int64
	// slots has the hash slots that the keys must be in. nil allows all slots.
	slots *slots

	// file is set when the dump is first read.
	file *rdb.File
	// database is the database that is selected when the commands after the dump begin. checkDump sets it.
	database int

	// flushes records the databases that later commands of the same AOF have flushed. Their keys are skipped.
	flushes flushes
	// isSpare is true if the file must outlive the process, as a spare copy of the source's keys; see spare.go.
	isSpare bool
	// sparePath names that file once it exists.
	sparePath string
}

// Counts summarizes an imported copy.
type Counts struct {
	// Keys and Bytes count the stored data.
	Keys, Bytes int64
	// Expired counts the keys that were skipped because they had expired.
	Expired int64
	// WasAlreadyStored is true if nothing was stored because an earlier run had already done so.
	WasAlreadyStored bool

	// Commands is how many commands of AOFs were applied after the keys were stored.
	Commands int64
}

// String formats the numbers of keys and bytes.
func (n Counts) String() string {
	if n.Keys == 1 {
		return "1 key, " + bytesize.Text(n.Bytes)
	}
	return fmt.Sprintf("%d keys, %s", n.Keys, bytesize.Text(n.Bytes))
}

func (d *dump) mapFile(f *os.File) (err error) {
	d.data, err = mapWhole(f)
	return err
}

func (d *dump) close() { unmapFile(d.data) }

var errFileChanged = errors.New("the file has changed, or its disk has failed")

// catchFaults calls the function read, and returns an error if the mapped file has shrunk or cannot be read.
func catchFaults(read func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		failure := recover()
		if _, isFault := failure.(interface{ Addr() uintptr }); isFault {
			err = errFileChanged
		} else if failure != nil {
			panic(failure)
		}
	}()
	return read()
}

// walk visits the keys of a dump, and reports its progress.
func (im *Import) walk(ctx context.Context, d *dump, visit func(*rdb.Key, int64) error) (extras rdb.Extras, err error) {
	previousEnd := int64(0)
	err = catchFaults(func() (err error) {
		if d.file == nil {
			if d.file, err = rdb.OpenFile(d.data); err != nil {
				return err
			}
		}
		extras, err = d.file.Walk(func(k *rdb.Key) error {
			size := k.End - previousEnd
			previousEnd = k.End
			im.done.Add(size)
			if err := ctx.Err(); err != nil || d.flushes.erases(0, int(k.Database)) {
				return err
			}
			return visit(k, size)
		})
		return err
	})
	if err != nil {
		return extras, fmt.Errorf("%s: %w", d.name, err)
	}
	return extras, nil
}

func sizeOf(dumps []*dump) (bytes int64) {
	for _, d := range dumps {
		bytes += int64(len(d.data))
	}
	return bytes
}

// replace replaces the cluster's keys with those of the dumps, which must have been checked. positions are the import's
// progress keys, as claimed by this process. It returns the new ones, which still mark the copy as incomplete.
//
// Another importer may claim the positions at any time. It then fences the cluster, so that the writes of this process
// are refused, and clears it. So this process's copy is intact only if its last fence succeeds, and the positions are
// unchanged since it cleared the cluster.
func (im *Import) replace(ctx context.Context, positions []position, dumps []*dump) (_ []position, counts Counts, err error) {
	im.begin(Writing, sizeOf(dumps))
	positions, err = im.positions.swap(ctx, positions, make([]position, len(positions)))
	if err != nil {
		return nil, counts, err
	}
	if current, err := backup.FindImport(ctx, im.options.Nodes, Name); err != nil || current == nil || current.IsComplete {
		// The import has already ended, which is why the position key was absent. Remove it again.
		return nil, counts, cmp.Or(err, im.positions.deleteAll(ctx), errOtherImporter)
	}
	rank := positions[0].version
	im.target.SetRank(rank)
	if err = im.target.Fence(ctx); err == nil {
		err = im.target.ClearImport(ctx)
	}
	if err == nil {
		positions, err = im.reclaim(ctx, rank)
	}
	if err == nil {
		counts, err = im.write(ctx, dumps)
	}
	if err == nil {
		// The last fence also blocks any late duplicates of our own requests.
		err = im.target.Fence(ctx)
	}
	if err != nil && ctx.Err() == nil && errors.Is(im.target.Fence(ctx), backup.ErrOutranked) {
		err = errOtherImporter
	}
	return positions, counts, err
}

// reclaim recreates the first position after the cluster was cleared. If two processes race, the one with the higher
// rank wins, because the other is fenced off.
func (im *Import) reclaim(ctx context.Context, rank uint64) (positions []position, err error) {
	for range claimTries {
		old, err := im.positions.read(ctx, 0)
		if err != nil {
			return nil, err
		}
		if !old.isCopying() || old.Rank > rank {
			break
		}
		if positions, err = im.positions.swap(ctx, []position{old}, []position{{Rank: rank}}); !errors.Is(err, errOtherImporter) {
			return positions, err
		}
	}
	return nil, errOtherImporter
}

// write sends the records of all keys.
func (im *Import) write(ctx context.Context, dumps []*dump) (counts Counts, err error) {
	w := im.target.Writer(ctx)
	for i := 0; i < len(dumps) && err == nil; i++ {
		_, err = im.walk(ctx, dumps[i], func(k *rdb.Key, _ int64) error { return counts.put(w, k, dumps[i].time) })
	}
	if closeErr := w.Close(); closeErr != nil {
		return counts, closeErr
	}
	return counts, err
}

func (n *Counts) put(w *backup.Writer, k *rdb.Key, now int64) error {
	if k.Refusal != "" || k.Database >= keyname.DatabaseCount {
		return errFileChanged
	}
	records, err := commands.ToRecords(keyname.InDatabase(int(k.Database), k.Name), k.Value, k.Expires, now)
	if len(records) == 0 {
		n.Expired++
		return err
	}
	n.Keys++
	for _, r := range records {
		n.Bytes += int64(len(r.Key) + len(r.Body))
		record := rebuild.Record{Name: r.Key, Type: byte(r.Kind), Value: r.Body, Expires: r.Expires}
		if err := w.Put(record); err != nil {
			return err
		}
	}
	return nil
}
