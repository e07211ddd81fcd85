package machine

import (
	"bytes"
	"cmp"
	"container/heap"
	"errors"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
)

const (
	// nameCostBytes is the least that a name counts as. It stands for the work of sorting and encoding it.
	nameCostBytes = 512
	// A name counts as at least nameCostFactor times its length, which bounds the memory of a load.
	nameCostFactor = 8
	// A range is dense if the first sampledCopies copies have more names in it than that.
	sampledCopies = 16
	// nameChunkBytes is the size of the allocations that names share.
	nameChunkBytes = 8 << 10
)

// errDense ends the reading of a range that has too many names.
var errDense = errors.New("the range has many names")

// nameReader reads the key names of a range from several locally stored shards (copies), without their values. It fills the
// NameCache, and serves scans that miss it. It seeks once in each copy, and shortens the range on the way to bound the work.
//
// The allowance is a budget in bytes: each copy adds to it, and each name takes from it. If the allowance runs out, the
// range ends at that name. So the first copy sets the end, and the others move it only if they have many more names.
type nameReader struct {
	// part is the range to read. It may begin before wanted. The names before wanted are dropped if the allowance runs out.
	part names.Range
	// wanted is the range of the scan. part is never shortened to fewer than its first namesMin names, unless fewer already
	// fill a response. namesMin is at least 1.
	wanted   names.Range
	namesMin int
	// bytesPerCopy is what each copy adds to the allowance.
	bytesPerCopy int
	// onlyIfSparse makes read fail with errDense if wanted seems to have more than one name in each copy.
	onlyIfSparse bool

	allowance int
	first     firstNames
	namesRead int
	// isShortened is true once the end of part has moved.
	isShortened bool
	// found may still have names that part has lost. trimmedLen is its length when these were last removed.
	found      []string
	trimmedLen int
	chunk      strings.Builder
}

// read returns the names of part in ascending order. The copies must be sorted by shard. It adds its work to the
// counters of shared.
func (r *nameReader) read(view *statestore.View, copies []Copy, shared *NameCaches) ([]string, error) {
	it := copyIter{view: view}
	r.first = firstNames{countMin: r.namesMin, isReverse: r.wanted.Reverse}
	var err error
	for i := 0; i < len(copies) && err == nil; i++ {
		r.readCopy(&it, copies[i])
		err = it.error()
		if r.onlyIfSparse && i < sampledCopies && r.countIn(r.wanted, sampledCopies+1) > sampledCopies {
			err = errDense
		}
		if len(r.found) > 2*r.trimmedLen {
			r.trim()
		}
	}
	shared.Seeks.Add(it.seeks)
	shared.NamesRead.Add(uint64(r.namesRead))
	if err := cmp.Or(err, it.close()); err != nil {
		return nil, err
	}
	r.trim()
	slices.Sort(r.found)
	return r.found, nil
}

func (r *nameReader) readCopy(it *copyIter, c Copy) {
	r.allowance = max(r.allowance, 0) + r.bytesPerCopy
	if r.isShortened && r.allowance < 4*r.bytesPerCopy {
		// Build up a reserve, so that a copy that has more names by chance does not shorten the range.
		r.allowance += r.bytesPerCopy / 2
	}
	onward := r.wanted.Onward()
	for it.seek(c, r.part); it.isInCopy(); {
		name := r.keep(it.name())
		if !r.part.Contains(name) {
			return
		}
		if r.allowance <= 0 && !onward.Contains(name) {
			r.part = r.part.Within(onward)
			r.allowance = r.bytesPerCopy
			it.seek(c, r.part)
			continue
		}
		if r.allowance <= 0 && r.first.allPrecede(name) {
			r.part = r.part.Before(name)
			r.isShortened = true
			return
		}
		if onward.Contains(name) {
			r.first.add(name)
		}
		r.found = append(r.found, name)
		r.allowance -= max(it.iter.TableBytes(), nameCostBytes, nameCostFactor*len(name))
		r.namesRead++
		it.step()
	}
}

// keep returns a copy of a name.
func (r *nameReader) keep(name []byte) string {
	if r.chunk.Cap()-r.chunk.Len() < len(name) {
		r.chunk.Reset()
		r.chunk.Grow(max(len(name), nameChunkBytes))
	}
	r.chunk.Write(name)
	return r.chunk.String()[r.chunk.Len()-len(name):]
}

// countIn counts the names found in a range, up to limit.
func (r *nameReader) countIn(within names.Range, limit int) (n int) {
	for i := len(r.found) - 1; i >= 0 && n < limit; i-- {
		if within.Contains(r.found[i]) {
			n++
		}
	}
	return n
}

func (r *nameReader) trim() {
	r.found = slices.DeleteFunc(r.found, func(name string) bool { return !r.part.Contains(name) })
	r.trimmedLen = len(r.found)
}

// firstNames keeps the earliest names that a scan needs, in a heap whose root is the last of them.
type firstNames struct {
	countMin  int
	isReverse bool
	names     []string
	bytes     int
}

func (f *firstNames) precedes(a, b string) bool { return a != b && (a < b) != f.isReverse }

func (f *firstNames) suffice(count, bytes int) bool {
	return count >= f.countMin || bytes >= readBytesMax
}

// allPrecede reports whether there are enough names before the given one.
func (f *firstNames) allPrecede(name string) bool {
	return f.suffice(len(f.names), f.bytes) && f.precedes(f.names[0], name)
}

func (f *firstNames) add(name string) {
	if f.allPrecede(name) {
		return
	}
	heap.Push(f, name)
	for f.suffice(len(f.names)-1, f.bytes-len(f.names[0])) {
		heap.Pop(f)
	}
}

func (f *firstNames) Len() int           { return len(f.names) }
func (f *firstNames) Less(i, j int) bool { return f.precedes(f.names[j], f.names[i]) }
func (f *firstNames) Swap(i, j int)      { f.names[i], f.names[j] = f.names[j], f.names[i] }

// Push implements heap.Interface.
func (f *firstNames) Push(name any) {
	f.names = append(f.names, name.(string))
	f.bytes += len(name.(string))
}

// Pop implements heap.Interface.
func (f *firstNames) Pop() any {
	last := len(f.names) - 1
	f.bytes -= len(f.names[last])
	f.names = f.names[:last]
	return nil
}

// copyIter visits the names of copies in ascending order of shards. Within a copy it moves in either direction.
type copyIter struct {
	view      *statestore.View
	iter      *statestore.Iter
	isReverse bool
	// seekKey begins with the prefix of the current copy.
	seekKey []byte
	seeks   uint64
	// err is the first failure of an iterator that was closed.
	err error
}

// seek moves to the first name of a range in a copy. If there is none, it may move beyond the range or the copy.
func (it *copyIter) seek(c Copy, r names.Range) {
	it.isReverse = r.Reverse
	it.seekKey = append(appendSpace(it.seekKey[:0], kindValue, c.Shard, c.Incarnation), r.Lo...)
	switch {
	case r.Reverse:
		// An iterator must sort all buffered writes within its bounds before it can move backwards. So each copy gets
		// its own.
		hi := successor(it.seekKey[:spaceBytes])
		if r.Hi != names.End {
			hi = valueKey(c.Shard, c.Incarnation, []byte(r.Hi))
		}
		it.err = it.close()
		it.iter = it.view.NewKeyIter(it.seekKey, hi)
		it.iter.Last()
	case it.iter == nil:
		it.iter = it.view.NewKeyIter([]byte{kindValue}, []byte{kindValue + 1})
		it.iter.SeekGE(it.seekKey)
	case it.iter.Valid() && bytes.Compare(it.iter.Key(), it.seekKey) < 0:
		it.iter.SeekGE(it.seekKey)
	default:
		// The iterator has already passed this place.
		return
	}
	it.seeks++
}

func (it *copyIter) isInCopy() bool {
	return it.iter.Valid() && bytes.HasPrefix(it.iter.Key(), it.seekKey[:spaceBytes])
}

func (it *copyIter) name() []byte { return it.iter.Key()[spaceBytes:] }

func (it *copyIter) step() {
	if it.isReverse {
		it.iter.Prev()
	} else {
		it.iter.Next()
	}
}

func (it *copyIter) error() error { return cmp.Or(it.err, it.iter.Error()) }

func (it *copyIter) close() error {
	if it.iter == nil {
		return it.err
	}
	return cmp.Or(it.err, it.iter.Close())
}
