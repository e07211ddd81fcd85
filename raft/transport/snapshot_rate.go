package transport

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/copyrate"
)

// burstTime is the size of the rate limiter's burst: after an idle period, this much time's worth of bytes may go at once.
const burstTime = 100 * time.Millisecond

// snapshotRate limits the bytes per second of all snapshots that a node sends.
type snapshotRate struct {
	// mu guards the fields below.
	mu      sync.Mutex
	limiter copyrate.Limiter
	// changed is closed and replaced when the rate changes.
	changed chan struct{}
}

func newSnapshotRate(bytesPerSecond int) *snapshotRate {
	r := &snapshotRate{changed: make(chan struct{})}
	r.set(bytesPerSecond)
	return r
}

// set changes the rate; zero or less means no limit. No caller keeps waiting for a time that was computed from the old
// rate.
func (r *snapshotRate) set(bytesPerSecond int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if int64(bytesPerSecond) != r.limiter.BytesPerSecond {
		r.limiter = copyrate.Limiter{BytesPerSecond: int64(bytesPerSecond), Burst: burstTime}
		close(r.changed)
		r.changed = make(chan struct{})
	}
}

// clampPiece limits a read of a checkpoint, which shares the rate, to one second's worth of bytes. Otherwise the call could
// time out after the rate was lowered.
func (r *snapshotRate) clampPiece(bytes int64) int64 {
	const bytesMin = 512 << 10
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.limiter.BytesPerSecond <= 0 {
		return bytes
	}
	return min(bytes, max(bytesMin, r.limiter.BytesPerSecond))
}

// charge counts bytes whose sender does not wait.
func (r *snapshotRate) charge(now time.Time, bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.limiter.CountChanges(now, bytes)
}

func (r *snapshotRate) isLimiting(now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.limiter.IsLimiting(now)
}

// wait counts bytes, and returns when the rate has covered them, or with the error of ctx.
func (r *snapshotRate) wait(ctx context.Context, now time.Time, bytes int) error {
	r.mu.Lock()
	r.limiter.CountData(now, bytes)
	delay, changed := r.limiter.Delay(now), r.changed
	r.mu.Unlock()
	if delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}
