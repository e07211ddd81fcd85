package wire

import (
	"math/bits"
	"sync"
)

// buffers is the memory in which messages are encoded and decoded. gRPC's own pool clears each buffer that it hands out, and
// has none between 32 KiB and 1 MiB. So it clears a megabyte for most batches of requests.
type buffers struct {
	sized [pooledBitsMax + 1]sync.Pool // of *[]byte, by the logarithm of their capacity
}

// pooledBitsMax is the logarithm of the largest buffer that is reused.
const pooledBitsMax = 22

var pool buffers

// Get returns a buffer with arbitrary content.
func (p *buffers) Get(length int) *[]byte {
	class := bits.Len(uint(max(length, 1) - 1))
	if class > pooledBitsMax {
		b := make([]byte, length)
		return &b
	}
	if b, there := p.sized[class].Get().(*[]byte); there {
		*b = (*b)[:length]
		return b
	}
	b := make([]byte, length, 1<<class)
	return &b
}

// Put takes back what Get has returned.
func (p *buffers) Put(b *[]byte) {
	if size := uint(cap(*b)); bits.OnesCount(size) == 1 && size <= 1<<pooledBitsMax {
		p.sized[bits.TrailingZeros(size)].Put(b)
	}
}
