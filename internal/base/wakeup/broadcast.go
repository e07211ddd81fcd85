package wakeup

import "sync"

// Broadcast wakes all goroutines that wait for the next change. A goroutine calls Wait, reads the shared state, and then
// receives from the channel, so it cannot miss a change. The zero value is ready for use.
type Broadcast struct {
	// mu guards next.
	mu sync.Mutex
	// next is nil while nobody waits.
	next chan struct{}
}

// Wait returns a channel that the next call of Fire closes.
func (b *Broadcast) Wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

// Fire wakes the goroutines that wait. It never blocks.
func (b *Broadcast) Fire() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}
