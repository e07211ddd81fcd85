package backup

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// newRateLimiter returns a limiter of copied bytes. It saves up at most 100 ms for a burst. 0 means unlimited.
func newRateLimiter(bytesPerSecond int64) *rate.Limiter {
	if bytesPerSecond == 0 {
		return rate.NewLimiter(rate.Inf, 0)
	}
	return rate.NewLimiter(rate.Limit(bytesPerSecond), int(max(1, bytesPerSecond/10)))
}

// waitForBytes blocks until n more bytes may be copied. Unlike WaitN, it takes more than a burst, and fails only when
// ctx has ended.
func waitForBytes(ctx context.Context, l *rate.Limiter, n int) error {
	for ; n > 0 && l.Limit() != rate.Inf; n -= l.Burst() {
		if err := tick.Sleep(ctx, l.ReserveN(time.Now(), min(n, l.Burst())).Delay()); err != nil {
			return err
		}
	}
	return nil
}
