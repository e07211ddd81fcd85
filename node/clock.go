package node

import (
	"math"
	"sync"
	"time"
)

// wallClock is the clock that the node uses for data: it stamps log entries, and is
// reported to other nodes. It is the machine's wall clock behind a clockFilter.
type wallClock struct {
	clock  func() time.Time
	uptime func() time.Duration

	mu     sync.Mutex // mu guards filter.
	filter clockFilter
}

// newWallClock returns the clock of a node. If clock is not nil, it replaces the machine's
// clock, and the machine is assumed to have been up for clockSettleTime, so that the filter is active at once.
func newWallClock(clock func() time.Time) *wallClock {
	if clock == nil {
		return &wallClock{clock: time.Now, uptime: new(quickUptime).read}
	}
	began := clock()
	return &wallClock{clock: clock, uptime: func() time.Duration { return clockSettleTime + clock().Sub(began) }}
}

// now returns the time in Unix milliseconds.
func (c *wallClock) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read().Milliseconds()
}

// jump returns how far the machine's clock has jumped ahead of this one, or 0 if it has
// not.
func (c *wallClock) jump() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read()
	return c.filter.aheadBy
}

func (c *wallClock) read() time.Duration {
	// Read the uptime first. A pause between the two readings then looks like a jump ahead,
	// which the next reading corrects.
	uptime := c.uptime()
	wall := min(c.clock().UnixMilli(), math.MaxInt64/int64(time.Millisecond))
	return c.filter.read(time.Duration(wall)*time.Millisecond, uptime)
}

// accept adopts the machine's clock, although it has jumped.
func (c *wallClock) accept() {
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

// clusterTimeCacheFor is how long a reading of the cluster's clocks is reused. Each write asks for the
// time, and a reading locks every peer.
const clusterTimeCacheFor = 200 * time.Millisecond

// clusterTime is the median clock of the nodes that are up. The node's own client uses it, because
// groups refuse sessions whose start time is far from the clocks of the other nodes.
type clusterTime struct {
	// clock returns the median of the nodes' clocks in Unix milliseconds.
	clock func(now time.Time) int64

	mu sync.Mutex // mu guards the fields below.
	// readAt is when the clocks were last read, or zero.
	readAt time.Time
	// medianMillis is their median at that time.
	medianMillis int64
}

// At returns the cluster's time for a time of this node's clock. Between two readings it advances
// with the monotonic part of now.
func (c *clusterTime) At(now time.Time) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readAt.IsZero() || now.Sub(c.readAt) >= clusterTimeCacheFor {
		c.readAt = now
		c.medianMillis = c.clock(now)
	}
	return c.medianMillis + now.Sub(c.readAt).Milliseconds()
}

// clusterClock returns the median of the nodes' clocks. Before the node has a host, it returns this
// node's clock.
func (n *Node) clusterClock(time.Time) int64 {
	if host := n.host.Load(); host != nil {
		return host.Clock()
	}
	return n.clock.now()
}
