package syntax

import (
	"math"
	"time"
)

// The errors for invalid timeouts.
const (
	errTimeoutFloat    = "ERR timeout is not a float or out of range"
	errTimeoutInteger  = "ERR timeout is not an integer or out of range"
	errTimeoutNegative = "ERR timeout is negative"
)

// ParseTimeout parses a timeout in seconds, such as that of BLPOP.
func ParseTimeout(arg []byte) (timeout time.Duration, errorReply string) {
	seconds, ok := ParseFloat(arg)
	if !ok {
		return 0, errTimeoutFloat
	}
	ms := math.Ceil(seconds * 1000)
	// Redis uses the error for a negative timeout for an overflow too.
	if ms < 0 || ms >= math.MaxInt64 {
		return 0, errTimeoutNegative
	}
	return durationOfMillis(int64(ms)), ""
}

// parseMillisTimeout parses a timeout in milliseconds, such as that of XREAD.
func parseMillisTimeout(arg []byte) (timeout time.Duration, errorReply string) {
	ms, ok := ParseInt(arg)
	switch {
	case !ok:
		return 0, errTimeoutInteger
	case ms < 0:
		return 0, errTimeoutNegative
	}
	return durationOfMillis(ms), ""
}

// durationOfMillis converts ms to a duration, capped at the maximum of 292 years.
func durationOfMillis(ms int64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}
