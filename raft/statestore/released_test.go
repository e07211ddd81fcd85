package statestore

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestAnIdleStoreDeletesTheFilesOfAClosedView(t *testing.T) {
	for kind, open := range map[string]func(*Replica) (io.Closer, error){
		"scan view": func(r *Replica) (io.Closer, error) { return r.ScanView() },
		"snapshot":  func(r *Replica) (io.Closer, error) { return r.Snapshot() },
	} {
		bubble.Test(t, func(t *testing.T) {
			o := testOptions(t, vfs.NewMem())
			s := openTest(t, o)
			defer closeTest(t, s)
			r, e := s.Replica(key(2, 1)), s.engine.(*pebbleEngine)
			tablesAtRest := func() int {
				time.Sleep(time.Minute)
				names, err := o.FS.List("state/pebble")
				if err != nil {
					t.Fatal(err)
				}
				return len(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") }))
			}
			put(t, r, 1 /* index */, "key=old")
			flush(t, s)
			view, err := open(r)
			if err != nil {
				t.Fatal(err)
			}
			put(t, r, 2 /* index */, "key=new")
			flush(t, s)
			if err := e.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false /* parallelize */); err != nil {
				t.Fatal(err)
			}
			if n := tablesAtRest(); n != 2 {
				t.Errorf("the store has %d tables while a %s is open, want 2", n, kind)
			}
			closeTest(t, view)
			if n, pinned := tablesAtRest(), s.Stats().PinnedBytes; n != 1 || pinned != 0 {
				t.Errorf("after a %s was closed, the store has %d tables and %d pinned bytes, want 1 and 0", kind, n, pinned)
			}
		})
	}
}
