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

const secondFile, chunkDelay = "000002.log", time.Second

// slowFile returns a disk that delays and counts the writes that fill secondFile.
func slowFile(chunks *atomic.Int32) vfs.FS {
	return errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, secondFile) {
			time.Sleep(chunkDelay)
			chunks.Add(1)
		}
		return nil
	}))
}

func TestTheNextFileIsMadeSlowlyUntilItIsNeeded(t *testing.T) {
	const allChunks = segmentBytesMin * segmentGrowth / zeroChunkBytes
	for loggedBytes, want := range map[int]int32{segmentBytesMin / 4: 1, segmentBytesMin * 3 / 4: allChunks} {
		bubble.Test(t, func(t *testing.T) {
			var chunks atomic.Int32
			o := testOptions(t, slowFile(&chunks))
			o.SegmentBytes = segmentDefault
			s, id := mustOpen(t, o), key(2, 1)
			mustCreate(t, s, id)
			mustAppend(t, s, id, raft.Write{Entries: []raft.Entry{{Index: 1, Term: 1, Data: make([]byte, loggedBytes)}}})
			time.Sleep((allChunks + 1) * chunkDelay)
			closeStart := time.Now()
			mustClose(t, s)
			if chunks.Load() != want || time.Since(closeStart) > 0 {
				t.Errorf("after appending %d bytes, %d chunks of the next file are written, want %d; Close took %v, want no delay", loggedBytes, chunks.Load(), want, time.Since(closeStart))
			}
		})
	}
}

func TestPreallocationDoesNotPauseWhileTheWriterWaits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newPreallocator(slowFile(new(atomic.Int32)))
		go m.loop()
		began := time.Now()
		m.request(secondFile, 3*zeroChunkBytes)
		_, err := m.take(nil)
		if err = errors.Join(err, m.close()); err != nil || time.Since(began) != 3*chunkDelay {
			t.Errorf("writing three chunks took %v, want no pauses between them: %v", time.Since(began), err)
		}
	})
}
