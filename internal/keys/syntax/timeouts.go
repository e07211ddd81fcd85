package syntax

import (
	"math"
	"time"
)

// Errors of timeouts.
const (
	errTimeoutFloat    = "ERR timeout is not a float or out of range"
	errTimeoutInteger  = "ERR timeout is not an integer or out of range"
	errTimeoutNegative = "ERR timeout is negative"
)

// ParseTimeout parses a timeout in seconds, as BLPOP has it. Otherwise it returns the error.
func ParseTimeout(arg []byte) (timeout time.Duration, fault string) {
	seconds, ok := ParseFloat(arg)
	if !ok {
		return 0, errTimeoutFloat
	}
	ms := math.Ceil(seconds * 1000)
	if ms < 0 || ms >= math.MaxInt64 { // Redis calls both negative
		return 0, errTimeoutNegative
	}
	return millis(int64(ms)), ""
}

// millisTimeout parses a timeout in milliseconds, as XREAD has it. Otherwise it returns the error.
func millisTimeout(arg []byte) (timeout time.Duration, fault string) {
	ms, ok := ParseInt(arg)
	switch {
	case !ok:
		return 0, errTimeoutInteger
	case ms < 0:
		return 0, errTimeoutNegative
	}
	return millis(ms), ""
}

// millis is a duration of ms, or the longest one, which is 292 years.
func millis(ms int64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}
