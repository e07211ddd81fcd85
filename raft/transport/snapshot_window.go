package transport

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

const (
	// An adaptive window always has room for windowChunksMin chunks. windowChunksMax bounds it if they are tiny or empty.
	windowChunksMin = 4
	windowChunksMax = 256
	// windowRoundTrips is how many round trips' worth of bytes a window holds. One would only keep the present rate. With
	// two, the rate doubles until the link is full.
	windowRoundTrips = 2
	// No window grows beyond windowChunksMin while all of them together hold 1/windowsShare of Limits.AllQueuesBytes.
	windowsShare = 4
)

// snapshotWindow is the send window of one snapshot transfer. It keeps the unacknowledged chunks, so that they can be sent
// again, and sizes itself from the rate of the acknowledgements. So it shrinks for a narrow link or a slow receiver, and
// little is in flight if the transfer is paused. It never reads a clock.
type snapshotWindow struct {
	limits *Limits
	// allBytes is the sum of the field bytes in all windows of the node.
	allBytes *atomic.Int64

	chunks []windowChunk
	// bytes is the size of the chunks, and wantedBytes is the size that would keep the link busy.
	bytes, wantedBytes int
	// roundTrip is the shortest time that a reply has taken on the present stream.
	roundTrip time.Duration
	// spareBuffers holds the buffers of some acknowledged chunks for reuse.
	spareBuffers [][]byte
}

type windowChunk struct {
	chunk
	addedAt time.Time
	// windowBytes is the size of the window just after the chunk was added.
	windowBytes int
}

// hasRoom reports whether another chunk may be added.
func (w *snapshotWindow) hasRoom() bool {
	if len(w.chunks) < cmp.Or(w.limits.SnapshotWindow, windowChunksMin) {
		return true
	}
	isFixed := w.limits.SnapshotWindow > 0
	hasMemory := w.limits.AllQueuesBytes == 0 || w.allBytes.Load() < int64(w.limits.AllQueuesBytes/windowsShare)
	return !isFixed && hasMemory && w.bytes < w.wantedBytes && len(w.chunks) < windowChunksMax
}

// add keeps a copy of a chunk, and returns that copy.
func (w *snapshotWindow) add(now time.Time, c chunk) chunk {
	var buffer []byte
	if n := len(w.spareBuffers); n > 0 {
		buffer = w.spareBuffers[n-1]
		w.spareBuffers = w.spareBuffers[:n-1]
	}
	c.data = append(buffer[:0], c.data...)
	w.addBytes(len(c.data))
	w.chunks = append(w.chunks, windowChunk{c, now, w.bytes})
	return c
}

// acknowledge removes the first chunks.
func (w *snapshotWindow) acknowledge(now time.Time, count int) {
	for _, c := range w.chunks[:count] {
		// In this time, the link has delivered all that was in the window with the chunk.
		took := max(now.Sub(c.addedAt), 1)
		w.roundTrip = min(w.roundTrip, took)
		perRoundTrip := float64(c.windowBytes) * float64(w.roundTrip) / float64(took)
		// Bytes beyond gRPC's window would only wait at the sender.
		w.wantedBytes = min(int(windowRoundTrips*perRoundTrip), wire.StreamWindowBytes)

		w.addBytes(-len(c.data))
		if cap(c.data) > 0 && len(w.spareBuffers) < windowChunksMin {
			w.spareBuffers = append(w.spareBuffers, c.data)
		}
	}
	w.chunks = slices.Delete(w.chunks, 0, count)
}

// close releases the window's share of the memory.
func (w *snapshotWindow) close() { w.addBytes(-w.bytes) }

func (w *snapshotWindow) addBytes(bytes int) {
	w.bytes += bytes
	w.allBytes.Add(int64(bytes))
}
