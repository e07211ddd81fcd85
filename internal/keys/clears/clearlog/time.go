package clearlog

import "time"

const (
	// leadMax is how far clears may push the groups' moments ahead of the clock. Each clear may add a millisecond, so
	// without a limit a flood of them would falsify the times of backups.
	leadMax = int64(time.Second / time.Millisecond)
	// skewMax is the difference from which a moment is no longer taken for a time. Restores use the same figure: beyond
	// it, they map times to moments by the clocks that the backup has seen.
	skewMax = 10 * leadMax
)

// ClockOf returns the value for Options.Clock, from the median of the nodes' clocks and the node's own. The median lags
// by the delay of the pings, so it can be before the writes that other nodes have just acknowledged.
func ClockOf(median, own int64) int64 {
	if own > median && own < median+leadMax/2 {
		return own
	}
	return median
}

// timeBefore returns the time to record for a clear. The caller must raise the moments of the groups beyond it before
// they delete. seen is the latest moment of the writes that a restore should include. began is the time that the client
// proposes, or 0. Nodes accept it if they can, so that they all record the same.
func timeBefore(clock, seen, began int64) int64 {
	switch {
	case began > clock-skewMax && began < clock+leadMax:
		return began
	case seen >= clock+skewMax:
		return clock
	case seen >= clock+leadMax:
		return seen - 1
	}
	return max(clock, seen)
}
