//go:build !cgo

package admit

// cacheInHeap is true, because without cgo Pebble allocates its block cache in Go's heap.
const cacheInHeap = true
