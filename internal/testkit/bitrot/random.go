package bitrot

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Groups is a range of groups that includes both of its ends.
type Groups struct{ First, Last uint64 }

// Contains reports whether a group is in the range.
func (g Groups) Contains(group uint64) bool { return g.First <= group && group <= g.Last }

// tailBytes is about the size of the filter, index and footer at the end of a small table.
const tailBytes = 2 << 10

// Draw chooses a random bit in one of the given tables or blob files, and returns the groups that may lose records if
// it flips. For a blob file these are all groups, because it has no keys. One draw in eight is from the end of the file.
// Draw returns false if there is no file, or the chosen one has been deleted.
func Draw(t testing.TB, random *rand.Rand, files []string) (b Bit, affected Groups, ok bool) {
	t.Helper()
	if len(files) == 0 {
		return b, affected, false
	}
	b.Path = files[random.IntN(len(files))]
	content := read(t, b.Path)
	if len(content) == 0 {
		return b, affected, false
	}
	rangeBytes := len(content)
	if random.IntN(8) == 0 {
		rangeBytes = min(rangeBytes, tailBytes)
	}
	b.Offset = int64(len(content) - 1 - random.IntN(rangeBytes))
	b.Mask = 1 << random.IntN(8)
	if filepath.Ext(b.Path) == ".blob" {
		return b, Groups{Last: math.MaxUint64}, true
	}
	return b, harmedBy(content, b.Offset), true
}

// harmedBy returns the groups that have records in the block with the given offset. It scans the table from both
// ends until it hits that block. If the byte belongs to no particular keys, the result is all groups.
func harmedBy(table []byte, offset int64) Groups {
	all := Groups{Last: math.MaxUint64}
	readable, err := sstable.NewSimpleReadable(holedFile{vfs.NewMemFile(table), offset})
	if err != nil {
		return all
	}
	reader, err := sstable.NewReader(context.Background(), readable, pebble.DefaultOptions().MakeReaderOptions())
	if err != nil {
		return all
	}
	defer reader.Close()
	iter, err := reader.NewIter(sstable.NoTransforms, nil, nil, sstable.DebugHandlesBlobContext)
	if err != nil {
		return all
	}
	defer iter.Close()
	affected := all
	for kv := iter.First(); kv != nil; kv = iter.Next() {
		affected.First = binary.BigEndian.Uint64(kv.K.UserKey)
	}
	if iter.Error() == nil {
		return all
	}
	for kv := iter.Last(); kv != nil; kv = iter.Prev() {
		affected.Last = binary.BigEndian.Uint64(kv.K.UserKey)
	}
	return affected
}

// holedFile fails each read that includes the byte at one offset, the hole.
type holedFile struct {
	vfs.File
	hole int64
}

func (f holedFile) ReadAt(p []byte, offset int64) (int, error) {
	if offset <= f.hole && f.hole < offset+int64(len(p)) {
		return 0, errors.New("the read includes the hole")
	}
	return f.File.ReadAt(p, offset)
}
