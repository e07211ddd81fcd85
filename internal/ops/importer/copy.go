package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// dump is an RDB file in memory.
type dump struct {
	name  string // for messages
	data  []byte // mapped
	time  int64  // keys that expire until then are left out; unix ms
	slots *slots // that its keys must be in; nil: any

	file     *rdb.File // after check
	database int       // likewise; see rdb.Extras

	// flushes says which databases the commands that follow the dump in an AOF have emptied. Their keys are left out.
	flushes flushes
	// isSpare is true if the file must outlive the process; see spare.go.
	isSpare bool
	// sparePath names that file once it exists.
	sparePath string
}

// Counts says how much a copy had.
type Counts struct {
	Keys, Bytes int64 // that were stored
	Expired     int64 // keys that were left out
	Earlier     bool  // nothing was stored, because an earlier run had done that

	// Commands is how many commands of AOFs were applied after the keys were stored.
	Commands int64
}

// String tells the keys and bytes.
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

// guarded calls read, and returns an error if the mapped file has shrunk or cannot be read.
func guarded(read func() error) (err error) {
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

// walk visits the keys of a dump, and counts its bytes as done.
func (im *Import) walk(ctx context.Context, d *dump, visit func(*rdb.Key, int64) error) (x rdb.Extras, err error) {
	before := int64(0)
	err = guarded(func() (err error) {
		if d.file == nil {
			if d.file, err = rdb.OpenFile(d.data); err != nil {
				return err
			}
		}
		x, err = d.file.Walk(func(k *rdb.Key) error {
			size := k.End - before
			before = k.End
			im.done.Add(size)
			if err := ctx.Err(); err != nil || d.flushes.erase(0, int(k.Database)) {
				return err
			}
			return visit(k, size)
		})
		return err
	})
	if err != nil {
		return x, fmt.Errorf("%s: %w", d.name, err)
	}
	return x, nil
}

func sizeOf(dumps []*dump) (bytes int64) {
	for _, d := range dumps {
		bytes += int64(len(d.data))
	}
	return bytes
}

// replace makes checked dumps the content of the cluster. own are the positions, which this process has claimed. It
// returns those that are there in the end. They say that the cluster has no whole copy.
//
// A rival may claim the positions at any time, and then fences and clears the cluster too. So this process has the only
// whole copy if its last fence holds, and the positions are still as it has left them after clearing.
func (im *Import) replace(ctx context.Context, own []position, dumps []*dump) (_ []position, n Counts, err error) {
	im.begin(Writing, sizeOf(dumps))
	own, err = im.swap(ctx, own, make([]position, len(own)))
	if err != nil {
		return nil, n, err
	}
	if now, err := backup.FindImport(ctx, im.o.Nodes, Name); err != nil || now == nil || now.Complete {
		return nil, n, cmp.Or(err, im.deletePositions(ctx), errRival) // the key was absent because the import had ended
	}
	rank := own[0].version
	im.target.Outrank(rank)
	if err = im.target.Fence(ctx); err == nil {
		err = im.target.ClearImport(ctx)
	}
	if err == nil {
		own, err = im.reclaim(ctx, rank)
	}
	if err == nil {
		n, err = im.write(ctx, dumps)
	}
	if err == nil { // also, no request that was repeated can arrive late
		err = im.target.Fence(ctx)
	}
	if err != nil && ctx.Err() == nil && errors.Is(im.target.Fence(ctx), backup.ErrOutranked) {
		err = errRival
	}
	return own, n, err
}

// reclaim writes the first position again after the cluster was cleared. Of two processes that do so, the one with the
// higher rank goes on, because the other one is fenced.
func (im *Import) reclaim(ctx context.Context, rank uint64) (own []position, err error) {
	for range claimTries {
		old, err := im.readPosition(ctx, 0)
		if err != nil {
			return nil, err
		}
		if !old.copying() || old.Rank > rank {
			break
		}
		if own, err = im.swap(ctx, []position{old}, []position{{Rank: rank}}); !errors.Is(err, errRival) {
			return own, err
		}
	}
	return nil, errRival
}

// write sends the records of all keys.
func (im *Import) write(ctx context.Context, dumps []*dump) (n Counts, err error) {
	w := im.target.Writer(ctx)
	for i := 0; i < len(dumps) && err == nil; i++ {
		_, err = im.walk(ctx, dumps[i], func(k *rdb.Key, _ int64) error { return n.put(w, k, dumps[i].time) })
	}
	if failed := w.Close(); failed != nil {
		return n, failed
	}
	return n, err
}

func (n *Counts) put(w *backup.Writer, k *rdb.Key, now int64) error {
	if k.Refusal != "" || k.Database >= keyname.Databases {
		return errFileChanged
	}
	records, err := commands.Records(keyname.In(int(k.Database), k.Name), k.Value, k.Expires, now)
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
