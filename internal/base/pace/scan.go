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
	// unbooked is the work since the last pause.
	unbooked Cost
}

// NewScan returns a Scan whose pauses end with ctx.
func (p *Pacer) NewScan(ctx context.Context) *Scan { return &Scan{pacer: p, ctx: ctx} }

// Read counts a record with the given size of key and value, and may pause. It is cheap enough for every record.
func (s *Scan) Read(bytes int) {
	if s.unbooked += Read(1, bytes); s.unbooked >= sliceCost && s.pacer != nil {
		s.pause(s.pacer.book(s.unbooked, nil))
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

// Spread paces one goroutine that writes a file with data whose cost is already booked. Without it, data that has arrived
// slowly would be written in a burst. It writes faster than the data can arrive. The zero value never waits.
type Spread struct {
	pacer    *Pacer
	isUrgent func() bool
	// unpaused is the work since the last pause.
	unpaused Cost
}

// NewSpread returns a Spread that does not pause while the function isUrgent returns true.
func (p *Pacer) NewSpread(isUrgent func() bool) *Spread { return &Spread{pacer: p, isUrgent: isUrgent} }

// Wrote counts a record with the given size of key and value, and may pause for some milliseconds.
func (s *Spread) Wrote(bytes int) {
	if s.unpaused += Read(1, bytes); s.unpaused < sliceCost || s.pacer == nil {
		return
	}
	s.unpaused = 0
	if limit := s.pacer.Stats().Limit; limit > 0 && !s.isUrgent() {
		time.Sleep(limit.timeFor(Stream(sliceCost)))
	}
}
