package shardctrler

import (
	"context"
	"time"
)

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
