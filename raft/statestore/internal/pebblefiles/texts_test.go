package pebblefiles

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// TestABackgroundErrorNamesItsFile damages the properties of a table, which Pebble reads for its statistics. The error
// names the file only in its text.
func TestABackgroundErrorNamesItsFile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.flushRows(1 /* nth */, smallBytes)
		want := FileNumber(r.Tables()[0])
		path, layout := r.newestTable()
		r.close()
		r.flip(path, layout.Properties.Offset)
		var failures []error
		r.configure = func(o *pebble.Options) {
			o.EventListener.BackgroundError = func(err error) {
				if calledBy(tableStats) {
					failures = append(failures, err)
				}
				time.Sleep(time.Minute) // Pebble tries again at once.
			}
		}
		r.open()
		synctest.Wait()
		r.close()
		if len(failures) == 0 {
			t.Fatal("the collection of statistics has reported no error")
		}
		if file, ok := failedFileIn(failures[0]); !IsDamage(failures[0]) || !ok || file != want {
			t.Errorf("the error is %q, want damage in file %d", failures[0], want)
		}
	})
}

// TestAFailedOpenNamesItsFiles removes or truncates files. Pebble names tables only in the text of its error, and does
// not notice a missing blob file.
func TestAFailedOpenNamesItsFiles(t *testing.T) {
	r := newRig(t, func(o *pebble.Options) { o.DisableTableStats = true })
	r.flushRows(1 /* nth */, largeBytes)
	r.flushRows(2 /* nth */, smallBytes)
	r.flushRows(3 /* nth */, smallBytes)
	missing, truncated, missingBlob := FileNumber(r.Tables()[0]), FileNumber(r.Tables()[1]), r.Blobs()[0].Number
	r.close()
	r.must(r.disk.Remove(r.TablePath(missing)))
	r.must(disk.WriteFile(r.disk, r.TablePath(truncated), []byte("short")))
	r.must(r.disk.Remove(r.BlobPath(missingBlob)))
	got := r.open()
	slices.Sort(got)
	if want := []uint64{missingBlob, truncated, missing}; !slices.Equal(got, want) {
		t.Errorf("Open found the damaged files %v, want %v", got, want)
	}
}

func TestAStallNamesLevel0(t *testing.T) {
	stalls := make(chan pebble.WriteStallBeginInfo, 1)
	r := newRig(t, func(o *pebble.Options) {
		o.L0CompactionThreshold = 1
		o.L0StopWritesThreshold = 1
		o.EventListener.WriteStallBegin = func(info pebble.WriteStallBeginInfo) { stalls <- info }
	})
	r.flushRows(1 /* nth */, smallBytes)
	flushed := make(chan error)
	go func() { flushed <- r.db.Flush() }()
	select {
	case info := <-stalls:
		if !isStalledByLevel0(info) {
			t.Errorf("the reason %q does not count as a stall because of level 0", info.Reason)
		}
	case err := <-flushed:
		t.Fatalf("the flush has not stalled (error: %v)", err)
	}
	r.must(r.db.Compact(t.Context(), rowKey(0), rowKey(rowCount), false /* parallelize */))
	r.must(<-flushed)
}
