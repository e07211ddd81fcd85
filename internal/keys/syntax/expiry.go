package syntax

import (
	"math"
	"strings"
)

// Timing describes how a command expresses an expiry.
type Timing struct {
	// Unit is the number of milliseconds in one unit of the argument.
	Unit int64
	// IsAbsolute is true for an absolute unix time, and false for a duration.
	IsAbsolute bool
}

// The timings of EX, PX, EXAT and PXAT.
var (
	RelativeSeconds = Timing{Unit: 1000}
	RelativeMillis  = Timing{Unit: 1}
	AbsoluteSeconds = Timing{Unit: 1000, IsAbsolute: true}
	AbsoluteMillis  = Timing{Unit: 1, IsAbsolute: true}
)

// TimingOfOption returns the timing that an option names: EX, PX, EXAT or PXAT.
func TimingOfOption(option []byte) (t Timing, ok bool) {
	switch {
	case IsWord(option, "ex"):
		return RelativeSeconds, true
	case IsWord(option, "px"):
		return RelativeMillis, true
	case IsWord(option, "exat"):
		return AbsoluteSeconds, true
	case IsWord(option, "pxat"):
		return AbsoluteMillis, true
	}
	return t, false
}

// TimingOfCommand returns the timing of SETEX, PSETEX, or one of the four EXPIRE commands. command must be in lower case.
func TimingOfCommand(command string) Timing {
	t := Timing{Unit: 1000, IsAbsolute: strings.HasSuffix(command, "at")}
	if strings.HasPrefix(command, "p") {
		t.Unit = 1
	}
	return t
}

// InvalidExpiry returns the error for an expiry that is out of range.
func InvalidExpiry(command string) string {
	return "ERR invalid expire time in '" + command + "' command"
}

// ParseMillis parses the time argument of a command such as EXPIRE, which may be in the past. The result is in ms. It is a
// unix time if t.IsAbsolute is set, and otherwise a duration. The parameter now is the current time in unix ms, and is
// only used to detect overflow.
func (t Timing) ParseMillis(command string, arg []byte, now int64) (ms int64, errorReply string) {
	n, ok := ParseInt(arg)
	switch {
	case !ok:
		return 0, ErrNotInteger
	case n > math.MaxInt64/t.Unit || n < math.MinInt64/t.Unit, !t.IsAbsolute && n*t.Unit > math.MaxInt64-now:
		return 0, InvalidExpiry(command)
	}
	return n * t.Unit, ""
}

// ParsePositiveMillis is like ParseMillis, but requires a positive argument, as SET and similar commands do.
func (t Timing) ParsePositiveMillis(command string, arg []byte, now int64) (ms int64, errorReply string) {
	ms, errorReply = t.ParseMillis(command, arg, now)
	if errorReply == "" && ms <= 0 {
		return 0, InvalidExpiry(command)
	}
	return ms, errorReply
}

// ExpireOptions are the conditions of EXPIRE.
type ExpireOptions struct{ NX, XX, GT, LT bool }

// quotedBytesMax is how many bytes of an argument an error message quotes.
const quotedBytesMax = 128

// ParseExpireOptions parses the arguments that follow the time.
func ParseExpireOptions(args [][]byte) (o ExpireOptions, errorReply string) {
	for _, a := range args {
		switch {
		case IsWord(a, "nx"):
			o.NX = true
		case IsWord(a, "xx"):
			o.XX = true
		case IsWord(a, "gt"):
			o.GT = true
		case IsWord(a, "lt"):
			o.LT = true
		default:
			quotedArg, _, _ := strings.Cut(string(a[:min(len(a), quotedBytesMax)]), "\x00")
			return o, "ERR Unsupported option " + quotedArg
		}
	}
	switch {
	case o.NX && (o.XX || o.GT || o.LT):
		return o, "ERR NX and XX, GT or LT options at the same time are not compatible"
	case o.GT && o.LT:
		return o, "ERR GT and LT options at the same time are not compatible"
	}
	return o, ""
}
