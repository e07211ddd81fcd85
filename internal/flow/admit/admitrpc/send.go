package admitrpc

import (
	"context"
	"runtime"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// countedBytesMin is the smallest amount that is counted as unsent. Smaller replies of a stream are counted together.
const countedBytesMin = 4 << 10

// encode encodes a reply, and counts it as unsent until gRPC frees it.
func (c *Call) encode(reply any) (wire.Encoded, error) {
	pieces, err := c.conn.server.codec.Marshal(reply)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	c.uncountedBytes += pieces.Len()
	if c.uncountedBytes >= countedBytesMin {
		pieces = append(slices.Clip(pieces), c.conn.newEndMarker(c.uncountedBytes)) // Other streams may share the slice.
		c.uncountedBytes = 0
	}
	return wire.Encoded(pieces), nil
}

// endMarker detects when gRPC has written a reply. It is the pool of an empty buffer at the
// end of the reply, so gRPC calls Put when it frees that buffer.
type endMarker struct {
	conn    *Conn
	bytes   int
	empty   []byte
	cleanup runtime.Cleanup
}

// markerCapacity backs the empty buffers, and is never read or written. gRPC returns a buffer to its pool only if the
// buffer has some capacity.
var markerCapacity [4 << 10]byte

func (c *Conn) newEndMarker(bytes int) mem.Buffer {
	c.addUnsent(bytes)
	m := &endMarker{conn: c, bytes: bytes, empty: markerCapacity[:0]}
	// If a stream is canceled while a reply is being queued, gRPC drops the reply without freeing it.
	m.cleanup = runtime.AddCleanup(m, c.addUnsent, -bytes)
	return mem.NewBuffer(&m.empty, m)
}

// Get implements mem.BufferPool. gRPC does not call it.
func (*endMarker) Get(length int) *[]byte { return mem.NopBufferPool{}.Get(length) }

// Put implements mem.BufferPool.
func (m *endMarker) Put(*[]byte) {
	m.cleanup.Stop()
	m.conn.addUnsent(-m.bytes)
	runtime.KeepAlive(m)
}

func (c *Conn) addUnsent(bytes int) {
	c.unsentBytes.Add(int64(bytes))
	c.owner.AddPending(bytes)
}

// UnsentBytes returns the size of the replies on a call's connection that the client has not read.
func UnsentBytes(ctx context.Context) int {
	if c := callOf(ctx); c != nil {
		return int(c.conn.unsentBytes.Load())
	}
	return 0
}
