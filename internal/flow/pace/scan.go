package pace

import (
	"context"
	"runtime"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// sliceCost is how much a scan does between two pauses. It takes less than a millisecond, so a request never waits long
// for the processor.
const sliceCost = 256 << 10

// Scan paces one goroutine that reads records. The zero value never waits.
type Scan struct {
	// IsUrgent, if set, is called before each pause. If it returns true, the scan goes on at once. Its work still counts,
	// so other jobs wait in its place.
	IsUrgent func() bool

	pacer *Pacer
	ctx   context.Context
	stage Stage
	// unbooked is the work since the last pause.
	unbooked Cost
}

// NewScan returns a Scan whose pauses end with ctx.
func (p *Pacer) NewScan(ctx context.Context, stage Stage) *Scan {
	return &Scan{pacer: p, ctx: ctx, stage: stage}
}

// Read counts a record with the given size of key and value, and may pause. It is cheap enough for every record.
func (s *Scan) Read(bytes int) {
	if s.unbooked += Read(1, bytes); s.unbooked >= sliceCost && s.pacer != nil {
		s.pause(s.pacer.book(s.stage, s.unbooked, nil))
		s.unbooked = 0
	}
}

func (s *Scan) pause(wait time.Duration) {
	if wait == 0 || (s.IsUrgent != nil && s.IsUrgent()) {
		runtime.Gosched()
		return
	}
	_ = tick.Sleep(s.ctx, wait) // The caller notices by itself that the context has ended.
}
