package clock

import (
	"sync"
	"time"
)

// clusterTimeCacheFor is how long a reading of the cluster's clocks is reused. Each write asks for the
// time, and a reading locks every peer.
const clusterTimeCacheFor = 200 * time.Millisecond

// ClusterTime is the median clock of the nodes that are up. The node's own client uses it, because
// groups refuse sessions whose start time is far from the clocks of the other nodes.
type ClusterTime struct {
	// clock returns the median of the nodes' clocks in Unix milliseconds.
	clock func(now time.Time) int64

	mu sync.Mutex // mu guards the fields below.
	// readAt is when the clocks were last read, or zero.
	readAt time.Time
	// medianMillis is their median at that time.
	medianMillis int64
}

// NewClusterTime returns a time that follows the function median, which returns the median of the nodes' clocks in Unix
// milliseconds.
func NewClusterTime(median func(now time.Time) int64) *ClusterTime {
	return &ClusterTime{clock: median}
}

// At returns the cluster's time for a time of this node's clock. Between two readings it advances
// with the monotonic part of now.
func (c *ClusterTime) At(now time.Time) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readAt.IsZero() || now.Sub(c.readAt) >= clusterTimeCacheFor {
		c.readAt = now
		c.medianMillis = c.clock(now)
	}
	return c.medianMillis + now.Sub(c.readAt).Milliseconds()
}
