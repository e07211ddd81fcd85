package wire

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc/mem"
)

// buffers is a buffer pool for encoding and decoding messages. gRPC's own pool zeroes each buffer and has no size class
// between 32 KiB and 1 MiB, so it would zero a megabyte for most batches of requests.
type buffers struct {
	// bySize[i] holds *[]byte values with capacity 1<<i.
	bySize [pooledBitsMax + 1]sync.Pool
}

// pooledBitsMax is log2 of the size of the largest pooled buffer.
const pooledBitsMax = 22

var pool buffers

// Buffers returns the pool of the codec. It does not zero its buffers.
func Buffers() mem.BufferPool { return &pool }

// Get returns a buffer with arbitrary content.
func (p *buffers) Get(length int) *[]byte {
	class := bits.Len(uint(max(length, 1) - 1))
	if class > pooledBitsMax {
		b := make([]byte, length)
		return &b
	}
	if b, ok := p.bySize[class].Get().(*[]byte); ok {
		*b = (*b)[:length]
		return b
	}
	b := make([]byte, length, 1<<class)
	return &b
}

// Put returns a buffer from Get to the pool.
func (p *buffers) Put(b *[]byte) {
	if size := uint(cap(*b)); bits.OnesCount(size) == 1 && size <= 1<<pooledBitsMax {
		p.bySize[bits.TrailingZeros(size)].Put(b)
	}
}
