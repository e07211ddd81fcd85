//go:build cgo

package admit

// cacheInHeap is false, because Pebble allocates its block cache with malloc if cgo is available.
const cacheInHeap = false
