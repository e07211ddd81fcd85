package headroom

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// busyPause is the time between two observations of a busy process. It is short, because a high percentage must not
	// last once the live heap has grown. Until then, the runtime's memory limit bounds the heap.
	busyPause = 100 * time.Millisecond
	// idlePause is that time for an idle process.
	idlePause = time.Second
)

// Tuner owns the garbage collector's percentage. A process must have only one.
type Tuner struct {
	limitBytes func() int64
	policy     policy
}

// New sets the percentage to BasePercent. The function limitBytes returns the memory that the runtime should stay within.
// Its result may change. A lower limit that is set in the runtime itself, as with GOMEMLIMIT, takes precedence.
func New(limitBytes func() int64) *Tuner {
	debug.SetGCPercent(BasePercent)
	t := &Tuner{limitBytes: limitBytes}
	o := t.observe(time.Now())
	t.policy = policy{percent: BasePercent, windowStart: o.now, allocatedBefore: o.allocatedBytes}
	return t
}

// Run adapts the percentage until ctx ends. It then goes back to BasePercent.
func (t *Tuner) Run(ctx context.Context) {
	defer debug.SetGCPercent(BasePercent)
	timer := time.NewTimer(idlePause)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			timer.Reset(t.turn(time.Now()))
		}
	}
}

// turn observes the runtime and acts once. It returns the time until the next turn.
func (t *Tuner) turn(now time.Time) time.Duration {
	next, shouldRelease := t.policy.step(t.observe(now))
	if next.percent != t.policy.percent {
		debug.SetGCPercent(next.percent)
	}
	t.policy = next
	if shouldRelease {
		debug.FreeOSMemory()
	}
	if next.isBusy {
		return busyPause
	}
	return idlePause
}

func (t *Tuner) observe(now time.Time) observation {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/stack:bytes"},
		{Name: "/gc/scan/globals:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/gc/gomemlimit:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) int64 { return int64(samples[i].Value.Uint64()) }
	return observation{now: now, liveBytes: value(0), rootBytes: value(1) + value(2), allocatedBytes: value(3), limitBytes: min(value(4), t.limitBytes())}
}
