package backup

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// burstTimeMax is how much unused time can be saved up for a burst.
const burstTimeMax = 100 * time.Millisecond

// rateLimiter limits the rate at which bytes are copied.
type rateLimiter struct {
	// bytesPerSecond is the limit. 0 means unlimited.
	bytesPerSecond int64

	// mu guards next.
	mu sync.Mutex
	// next is the earliest time at which more bytes may be copied.
	next time.Time
}

// wait accounts for n bytes, and blocks until more may be copied.
func (p *rateLimiter) wait(ctx context.Context, n int) error {
	if p.bytesPerSecond == 0 {
		return nil
	}
	p.mu.Lock()
	now := time.Now()
	if earliest := now.Add(-burstTimeMax); p.next.Before(earliest) {
		p.next = earliest
	}
	p.next = p.next.Add(time.Duration(int64(n) * int64(time.Second) / p.bytesPerSecond))
	delay := p.next.Sub(now)
	p.mu.Unlock()
	if delay <= 0 {
		return nil
	}
	return tick.Sleep(ctx, delay)
}
