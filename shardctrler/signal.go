package shardctrler

import (
	"context"
	"sync"
	"time"
)

// signal wakes all goroutines that wait for the next change. A goroutine calls wait, reads the state, and then
// waits for the channel, so it cannot miss a change.
type signal struct {
	// mu guards ch.
	mu sync.Mutex
	ch chan struct{}
}

// wait returns a channel that the next call of fire closes.
func (s *signal) wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

func (s *signal) fire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// sleep waits for d, for ctx, or for one of up to three channels, which may be nil.
func sleep(ctx context.Context, d time.Duration, signals ...<-chan struct{}) {
	var chans [3]<-chan struct{}
	copy(chans[:], signals)
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-chans[0]:
	case <-chans[1]:
	case <-chans[2]:
	}
}
