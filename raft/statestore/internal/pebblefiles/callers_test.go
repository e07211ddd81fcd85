package pebblefiles

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// doAllBackgroundWork makes Pebble flush, compact, rewrite a blob file, excise, and collect the statistics of tables. It
// must run in a bubble.
func (r *rig) doAllBackgroundWork() {
	r.flushRows(1 /* nth */, largeBytes)
	r.flushRows(2 /* nth */, smallBytes)
	r.must(r.db.Compact(r.t.Context(), rowKey(0), rowKey(rowCount), false /* parallelize */))
	r.close()
	r.configure = func(o *pebble.Options) { o.DisableAutomaticCompactions = false }
	r.open()
	synctest.Wait()
	r.mayRewrite.Store(true)
	r.must(r.db.Flush()) // Half of the values are dead now, so Pebble rewrites their file after the next flush.
	synctest.Wait()
	r.mayRewrite.Store(false)
	r.must(r.db.Excise(r.t.Context(), pebble.KeyRange{Start: rowKey(50), End: rowKey(150)}))
	r.close()
}

// TestPebbleHasEachFunctionThatCalledByNames also checks that each is on the stack of the operation that may fail.
func TestPebbleHasEachFunctionThatCalledByNames(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.doAllBackgroundWork()
		want := []call{
			{exciseReadsLeft, errorfs.OpFileReadAt, ".sst"},
			{exciseReadsRight, errorfs.OpFileReadAt, ".sst"},
			{compaction, errorfs.OpFileReadAt, ".sst"},
			{tableStats, errorfs.OpFileReadAt, ".sst"},
			{blobRewrite, errorfs.OpFileReadAt, ".blob"},
			{lastWrite, errorfs.OpFileWrite, ".blob"},
		}
		for caller := range functionCount {
			i := slices.IndexFunc(want, func(c call) bool { return c.caller == caller })
			if i < 0 {
				t.Errorf("this test does not make Pebble call %s", functionNames[caller])
			} else if !r.calls[want[i]] {
				t.Errorf("Pebble has no function %s that uses a %s file: find its successor", functionNames[caller], want[i].extension)
			}
		}
	})
}

func TestALookupHasNoNamedFunctionOnItsStack(t *testing.T) {
	r := newRig(t, func(o *pebble.Options) { o.DisableTableStats = true })
	r.flushRows(1 /* nth */, largeBytes)
	r.close()
	clear(r.calls)
	r.open()
	_, closer, err := r.db.Get(rowKey(7))
	r.must(err)
	r.must(closer.Close())
	r.close()
	for c := range r.calls {
		t.Errorf("a lookup counts as a call of %s", functionNames[c.caller])
	}
}

func TestTheCategoriesOfWrites(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.doAllBackgroundWork()
		for _, category := range []vfs.DiskWriteCategory{CompactionWrites, rewriteWrites} {
			if !r.categories[category] {
				t.Errorf("Pebble has created no file of the category %q, only %v", category, r.categories)
			}
		}
	})
}
