package backup

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// paceAhead is how much unused time can be saved up for a burst.
const paceAhead = 100 * time.Millisecond

// pace is a rate limiter for copied bytes.
type pace struct {
	// perSecond is the limit in bytes. 0 means unlimited.
	perSecond int64

	// mu guards next.
	mu sync.Mutex
	// next is the earliest time at which more bytes may be copied.
	next time.Time
}

// wait accounts for n bytes, and blocks until more may be copied.
func (p *pace) wait(ctx context.Context, n int) error {
	if p.perSecond == 0 {
		return nil
	}
	p.mu.Lock()
	now := time.Now()
	if earliest := now.Add(-paceAhead); p.next.Before(earliest) {
		p.next = earliest
	}
	p.next = p.next.Add(time.Duration(int64(n) * int64(time.Second) / p.perSecond))
	delay := p.next.Sub(now)
	p.mu.Unlock()
	if delay <= 0 {
		return nil
	}
	return tick.Sleep(ctx, delay)
}
