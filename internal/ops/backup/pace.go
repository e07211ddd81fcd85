package backup

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// paceAhead is how much may be copied at once after a pause.
const paceAhead = 100 * time.Millisecond

// pace limits how much is copied in a second.
type pace struct {
	perSecond int64 // 0: no limit

	mu   sync.Mutex // guards next
	next time.Time  // when what was copied so far has taken its time
}

// wait waits until more may be copied. It counts n bytes.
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
	until := p.next.Sub(now)
	p.mu.Unlock()
	if until <= 0 {
		return nil
	}
	return tick.Sleep(ctx, until)
}
