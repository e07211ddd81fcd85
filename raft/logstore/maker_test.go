package logstore

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestTheNextFileIsMadeSlowlyUntilItIsNeeded(t *testing.T) {
	const step, all = time.Second, segmentBytesMin * segmentGrowth / zeroStepBytes
	for logged, want := range map[int]int32{segmentBytesMin / 4: 1, segmentBytesMin * 3 / 4: all} {
		bubble.Test(t, func(t *testing.T) {
			var steps atomic.Int32
			o := testOptions(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, "000002.log") {
					time.Sleep(step)
					steps.Add(1)
				}
				return nil
			})))
			o.SegmentBytes = segmentDefault
			s, id := openTest(t, o), key(2, 1)
			createTest(t, s, id)
			appendTest(t, s, id, raft.Write{Entries: []raft.Entry{{Index: 1, Term: 1, Data: make([]byte, logged)}}})
			time.Sleep((all + 1) * step)
			closing := time.Now()
			if closeTest(t, s); steps.Load() != want || time.Since(closing) > 0 {
				t.Errorf("after %d bytes: %d steps, want %d; closing takes %v", logged, steps.Load(), want, time.Since(closing))
			}
		})
	}
}
