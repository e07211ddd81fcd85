package logstore

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

const secondFile, slowStep = "000002.log", time.Second

// slowFile returns a disk that delays and counts the writes that fill secondFile.
func slowFile(steps *atomic.Int32) vfs.FS {
	return errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, secondFile) {
			time.Sleep(slowStep)
			steps.Add(1)
		}
		return nil
	}))
}

func TestTheNextFileIsMadeSlowlyUntilItIsNeeded(t *testing.T) {
	const all = segmentBytesMin * segmentGrowth / zeroStepBytes
	for logged, want := range map[int]int32{segmentBytesMin / 4: 1, segmentBytesMin * 3 / 4: all} {
		bubble.Test(t, func(t *testing.T) {
			var steps atomic.Int32
			o := testOptions(t, slowFile(&steps))
			o.SegmentBytes = segmentDefault
			s, id := openTest(t, o), key(2, 1)
			createTest(t, s, id)
			appendTest(t, s, id, raft.Write{Entries: []raft.Entry{{Index: 1, Term: 1, Data: make([]byte, logged)}}})
			time.Sleep((all + 1) * slowStep)
			closing := time.Now()
			closeTest(t, s)
			if steps.Load() != want || time.Since(closing) > 0 {
				t.Errorf("after %d bytes: %d steps, want %d; closing takes %v", logged, steps.Load(), want, time.Since(closing))
			}
		})
	}
}

func TestTheWriterWaitsForNoRest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newPreallocator(slowFile(new(atomic.Int32)))
		go m.loop()
		began := time.Now()
		m.request(secondFile, 3*zeroStepBytes)
		_, err := m.take(nil)
		if err = errors.Join(err, m.close()); err != nil || time.Since(began) != 3*slowStep {
			t.Errorf("three steps take %v: %v", time.Since(began), err)
		}
	})
}
