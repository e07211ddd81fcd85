package redistest

import (
	"strconv"
	"strings"
	"time"
)

// SameReplies reports whether a and b, the replies of two servers to a command, are equivalent. start is when the comparison
// of the servers started.
//
// Replies must be equal byte for byte, except for TTLs and idle times. The servers run each command at slightly
// different times, so those may differ by the time that has passed since the comparison started, plus one unit for
// rounding.
func SameReplies(args []string, a, b string, start time.Time) bool {
	if a == b {
		return true
	}
	var unit time.Duration
	switch name := strings.ToLower(args[0]); {
	case name == "pttl":
		unit = time.Millisecond
	case name == "ttl", name == "object" && len(args) > 1 && strings.EqualFold(args[1], "idletime"):
		unit = time.Second
	default:
		return false
	}
	x, y := integerOf(a), integerOf(b)
	return x >= 0 && y >= 0 && max(x, y)-min(x, y) <= int64(time.Since(start)/unit)+1
}

// integerOf returns the value of an integer reply, or -1 for any other reply.
func integerOf(reply string) int64 {
	text, isInteger := strings.CutPrefix(strings.TrimSpace(reply), ":")
	n, err := strconv.ParseInt(text, 10, 64)
	if !isInteger || err != nil {
		return -1
	}
	return n
}
