package pebblefiles

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestTheVersionOfPebbleWasChecked stands for the assumptions that no test can prove.
func TestTheVersionOfPebbleWasChecked(t *testing.T) {
	const checked = "github.com/cockroachdb/pebble/v2 v2.1.7\n"
	requirements, err := os.ReadFile("../../../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(requirements), checked) {
		t.Error(`go.mod has another version of Pebble: check the list under "Upgrading Pebble" in doc.go, then change this test`)
	}
}

func TestTheNamesOfFiles(t *testing.T) {
	r := newRig(t, nil)
	r.flushRows(1 /* nth */, largeBytes)
	table, blob := FileNumber(r.Tables()[0]), r.Blobs()[0].Number
	known := []string{r.TablePath(table), r.BlobPath(blob), r.disk.PathJoin(rigDir, "LOCK")}
	for _, f := range r.Mirrored() {
		known = append(known, f.Path)
	}
	names, err := r.disk.List(rigDir)
	r.must(err)
	var paths []string
	for _, name := range names {
		isMarker, isLog := strings.HasPrefix(name, "marker."), strings.HasSuffix(name, ".log")
		if !isMarker && !isLog {
			paths = append(paths, r.disk.PathJoin(rigDir, name))
		}
	}
	slices.Sort(paths)
	slices.Sort(known)
	if !slices.Equal(paths, known) {
		t.Errorf("Pebble has the files %v, want %v", paths, known)
	}
	if number, ok := TableNumber(r.disk, r.TablePath(table)); !ok || number != table {
		t.Errorf("the path of table file %d has the number %d", table, number)
	}
	if format, err := ReadFormat(r.disk, rigDir); err != nil || format != pebble.FormatValueSeparation.String() {
		t.Errorf("the marker has the format %q (error: %v), want %s", format, err, pebble.FormatValueSeparation)
	}
}

func TestTheFormatOfTheManifest(t *testing.T) {
	r := newRig(t, nil)
	m := r.mirror.manifest.Load()
	firstFlushOffset := len(*m.content.Load())
	for _, letter := range []byte("abc") {
		// Such a long key makes the manifest record span blocks.
		r.must(r.db.Set(bytes.Repeat([]byte{letter}, 25_000), nil, pebble.NoSync))
		r.must(r.db.Flush())
	}
	r.close()
	content := *m.content.Load()
	if end := endOfChunks(content, 0); end != len(content) || end < 2*manifestBlockBytes {
		t.Fatalf("%d of %d bytes are intact", end, len(content))
	}
	r.must(errors.Join(CheckManifest(r.disk, rigDir)))
	r.flip(m.path, uint64(firstFlushOffset))
	if damage, err := CheckManifest(r.disk, rigDir); damage == nil || err != nil {
		t.Errorf("the check of a damaged manifest found %v (error: %v), want damage", damage, err)
	}
}

// expectLocated checks that Locate finds the rows that Pebble cannot read, and at most slack others.
func (r *rig) expectLocated(file uint64, slack int) {
	r.t.Helper()
	d, err := r.Locate(file)
	r.must(err)
	unreadableRows, extraRows := 0, 0
	for row := range rowCount {
		_, closer, err := r.db.Get(rowKey(row))
		if err == nil {
			err = closer.Close()
		}
		switch isLocated := d.Spans.Contains(rowKey(row)); {
		case IsDamage(err) && isLocated:
			unreadableRows++
		case err != nil:
			r.t.Fatalf("row %d is not in the spans that Locate has found, or its error is no damage: %v", row, err)
		case isLocated:
			extraRows++
		}
	}
	if unreadableRows == 0 || extraRows > slack || !r.wasReported(file) {
		r.t.Errorf("Locate found %d unreadable rows and %d readable ones (reported: %t), want some and at most %d",
			unreadableRows, extraRows, r.wasReported(file), slack)
	}
}

func TestTheFormatOfATable(t *testing.T) {
	r := newRig(t, func(o *pebble.Options) { o.Levels[0].BlockSize = 4 * smallBytes })
	r.flushRows(1 /* nth */, smallBytes)
	table := r.Tables()[0]
	path, layout := r.newestTable()
	var offsets []uint64
	r.must(r.ReadTable(table, func(reader Reader) error {
		return reader.EachDataBlock(func(_ []byte, offset int64) { offsets = append(offsets, uint64(offset)) })
	}))
	if !slices.EqualFunc(offsets, layout.Data, func(offset uint64, h block.HandleWithProperties) bool { return offset == h.Offset }) {
		t.Fatalf("the index has blocks at %v, want %v", offsets, layout.Data)
	}
	if d, err := r.Locate(FileNumber(table)); d.Exists() || err != nil {
		t.Fatalf("an intact table has the damage %+v (error: %v)", d, err)
	}
	r.flip(path, offsets[len(offsets)/2])
	r.expectLocated(FileNumber(table), 2 /* slack: one key on each side */)
}

func TestTheFormatOfABlobFile(t *testing.T) {
	r := newRig(t, nil)
	r.flushRows(1 /* nth */, largeBytes)
	file := r.Blobs()[0]
	reader, err := r.OpenBlob(file.Number, func(f vfs.File) vfs.File { return f })
	r.must(err)
	defer reader.Close()
	r.must(reader.CheckAll())
	layout, err := reader.Layout()
	r.must(err)
	var end uint64
	for _, h := range append(slices.Clone(layout.Values), layout.Index) {
		if h.Offset != end {
			t.Fatalf("a block begins at %d, but the one before it ends at %d", h.Offset, end)
		}
		end += h.Length + block.TrailerLen
	}
	if layout.Footer.Offset != end || end+layout.Footer.Length != uint64(file.Bytes) {
		t.Fatalf("the blocks of a file of %d bytes end at %d, but its footer is %v", file.Bytes, end, layout.Footer)
	}
	r.flip(r.BlobPath(file.Number), layout.Values[len(layout.Values)/2].Offset)
	r.expectLocated(file.Number, 0 /* slack */)
}

func TestTheSizeOfABatch(t *testing.T) {
	var batch pebble.Batch
	dataBytes := 0
	for records, n := range []int{0, 1, 200, 20_000} {
		if err := batch.Set(make([]byte, n), make([]byte, n), nil); err != nil {
			t.Fatal(err)
		}
		dataBytes += 2 * n
		if limit := BatchBytes(records+1, dataBytes); batch.Len() > limit {
			t.Errorf("a batch of %d records has %d bytes, want at most %d", records+1, batch.Len(), limit)
		}
	}
}
