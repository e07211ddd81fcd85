package clock

import (
	"math"
	"sync"
	"time"
)

// Wall is the clock that the node uses for data: it stamps log entries, and is
// reported to other nodes. It is the machine's wall clock behind a clockFilter.
type Wall struct {
	clock  func() time.Time
	uptime func() time.Duration

	mu     sync.Mutex // mu guards filter.
	filter clockFilter
}

// NewWall returns the clock of a node. If clock is not nil, it replaces the machine's
// clock, and the machine is assumed to have been up for clockSettleTime, so that the filter is active at once.
func NewWall(clock func() time.Time) *Wall {
	if clock == nil {
		return &Wall{clock: time.Now, uptime: new(quickUptime).read}
	}
	began := clock()
	return &Wall{clock: clock, uptime: func() time.Duration { return clockSettleTime + clock().Sub(began) }}
}

// Now returns the time in Unix milliseconds.
func (c *Wall) Now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read().Milliseconds()
}

// jump returns how far the machine's clock has jumped ahead of this one, or 0 if it has
// not.
func (c *Wall) jump() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read()
	return c.filter.aheadBy
}

func (c *Wall) read() time.Duration {
	// Read the uptime first. A pause between the two readings then looks like a jump ahead,
	// which the next reading corrects.
	uptime := c.uptime()
	wall := min(c.clock().UnixMilli(), math.MaxInt64/int64(time.Millisecond))
	return c.filter.read(time.Duration(wall)*time.Millisecond, uptime)
}

// accept adopts the machine's clock, although it has jumped.
func (c *Wall) accept() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.filter.accept()
}

// quickUptime reads the machine's uptime at most once a millisecond, because that is a
// system call. In between it advances with the monotonic clock. Only one goroutine may use
// it at a time.
type quickUptime struct {
	// lastCallAt is the monotonic time of the last system call. offset is the uptime minus the
	// monotonic time.
	lastCallAt, offset time.Duration
}

func (u *quickUptime) read() time.Duration {
	if now := monotonic(); u.lastCallAt != 0 && now-u.lastCallAt < time.Millisecond {
		return now + u.offset
	}
	machineUptime := uptime()
	// Read the monotonic clock second, so that a pause in between cannot make later results
	// too large.
	u.lastCallAt = monotonic()
	u.offset = machineUptime - u.lastCallAt
	return machineUptime
}

// processBegan is the origin of monotonic.
var processBegan = time.Now()

// monotonic returns the time since the process started.
func monotonic() time.Duration { return time.Since(processBegan) }
