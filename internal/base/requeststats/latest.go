package requeststats

import (
	"slices"
	"sync"
	"time"
)

const (
	// SlowTime is the latency at which a request counts as slow, as in Redis.
	SlowTime = 10 * time.Millisecond
	// LatestMax is how many slow requests a port keeps, as Redis does.
	LatestMax = 128
	// KeyBytesMax is the length to which the key of a slow request is truncated.
	KeyBytesMax = 128
)

// Latest keeps the last LatestMax items.
type Latest[T any] struct {
	mu   sync.Mutex
	ring []T
	// oldest is the index of the oldest item.
	oldest int
	// added counts all items ever added.
	added uint64
}

// Add adds an item.
func (l *Latest[T]) Add(item T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.added++
	if len(l.ring) < LatestMax {
		l.ring = append(l.ring, item)
		return
	}
	l.ring[l.oldest] = item
	l.oldest = (l.oldest + 1) % LatestMax
}

// Items returns the items, the newest first, and how many were ever added.
func (l *Latest[T]) Items() (items []T, added uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	items = slices.Concat(l.ring[l.oldest:], l.ring[:l.oldest])
	slices.Reverse(items)
	return items, l.added
}

// Clear drops all items.
func (l *Latest[T]) Clear() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ring = nil
	l.oldest = 0
}
