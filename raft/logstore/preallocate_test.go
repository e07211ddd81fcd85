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

// diskWithSlowFile returns a disk that delays and counts the writes that fill secondFile.
func diskWithSlowFile(chunks *atomic.Int32) vfs.FS {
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
	// want is the number of chunks written. The next file becomes urgent when the active one is half full.
	for loggedBytes, want := range map[int]int32{segmentBytesMin / 4: 1, segmentBytesMin * 3 / 4: allChunks} {
		bubble.Test(t, func(t *testing.T) {
			var chunks atomic.Int32
			o := testOptions(t, diskWithSlowFile(&chunks))
			o.SegmentBytes = segmentDefault
			s, id := mustOpen(t, o), replicaKey(2, 1)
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
		p := newPreallocator(diskWithSlowFile(new(atomic.Int32)))
		go p.loop()
		start := time.Now()
		p.request(secondFile, 3*zeroChunkBytes)
		_, err := p.take(nil)
		if err = errors.Join(err, p.close()); err != nil || time.Since(start) != 3*chunkDelay {
			t.Errorf("writing three chunks took %v, want no pauses between them: %v", time.Since(start), err)
		}
	})
}
