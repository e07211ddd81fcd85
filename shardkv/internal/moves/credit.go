package moves

import "time"

// credit is the number of bytes that a link delivers within a given time. It follows the transfers that have ended.
type credit int

// follow adjusts the credit after the bytes in flight have taken some time. A fast transfer never lowers it, because
// there may have been little to send. A slow one never raises it.
func (c *credit) follow(bytes int, took, wanted time.Duration) {
	fitting := credit(min(float64(bytes)*float64(wanted)/float64(max(took, 1)), responseBytesMax))
	if took <= wanted {
		*c = max(*c, fitting)
	} else {
		*c = min(*c, fitting)
	}
}

// within returns the credit, but at most what a rate allows in the given time. A rate of 0 means no limit.
func (c credit) within(bytesPerSecond int64, d time.Duration) int {
	if d == 0 {
		return 0
	}
	if bytesPerSecond <= 0 {
		return int(c)
	}
	return int(min(float64(c), float64(bytesPerSecond)*d.Seconds()))
}
