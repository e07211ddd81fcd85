package admit

import (
	"runtime"
	"runtime/metrics"
)

// Heap measures the memory that is in use. A gate does not call Bytes concurrently.
type Heap interface {
	// Bytes returns the memory in use, including garbage.
	Bytes() int
	// Collect frees the garbage.
	Collect()
}

// runtimeHeap is the heap and the stacks of this process.
type runtimeHeap struct {
	samples        []metrics.Sample
	unmanagedBytes func() int
}

// newRuntimeHeap returns the Heap of this process. unmanagedBytes returns the memory that the Go runtime does not manage.
func newRuntimeHeap(unmanagedBytes func() int) Heap {
	return &runtimeHeap{unmanagedBytes: unmanagedBytes, samples: []metrics.Sample{
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
	}}
}

func (h *runtimeHeap) Bytes() int {
	metrics.Read(h.samples)
	bytes := h.unmanagedBytes()
	for _, s := range h.samples {
		bytes += int(s.Value.Uint64())
	}
	return bytes
}

func (*runtimeHeap) Collect() { runtime.GC() }
