package syntax

import (
	"math"
	"strings"
)

// Timing is a way to say when a key expires.
type Timing struct {
	Unit int64 // in ms
	At   bool  // a unix time, not a time from now
}

// The ways to say when a key expires.
var (
	InSeconds = Timing{Unit: 1000}
	InMillis  = Timing{Unit: 1}
	AtSecond  = Timing{Unit: 1000, At: true}
	AtMilli   = Timing{Unit: 1, At: true}
)

// TimingOf returns the timing that an option names: EX, PX, EXAT or PXAT.
func TimingOf(option []byte) (t Timing, ok bool) {
	switch {
	case IsWord(option, "ex"):
		return InSeconds, true
	case IsWord(option, "px"):
		return InMillis, true
	case IsWord(option, "exat"):
		return AtSecond, true
	case IsWord(option, "pxat"):
		return AtMilli, true
	}
	return t, false
}

// TimingIn returns the timing of SETEX, PSETEX, or one of the four EXPIRE commands. The name is in lower case.
func TimingIn(command string) Timing {
	t := Timing{Unit: 1000, At: strings.HasSuffix(command, "at")}
	if strings.HasPrefix(command, "p") {
		t.Unit = 1
	}
	return t
}

// InvalidExpiry is the error for a time that a command does not take.
func InvalidExpiry(command string) string {
	return "ERR invalid expire time in '" + command + "' command"
}

// Millis parses the time of a command such as EXPIRE, which may be in the past. The result is in ms: a unix time if
// t.At is set, and otherwise a time from now. now is a unix time in ms.
func (t Timing) Millis(command string, arg []byte, now int64) (ms int64, fault string) {
	n, ok := ParseInt(arg)
	switch {
	case !ok:
		return 0, ErrNotInteger
	case n > math.MaxInt64/t.Unit || n < math.MinInt64/t.Unit || !t.At && n*t.Unit > math.MaxInt64-now:
		return 0, InvalidExpiry(command)
	}
	return n * t.Unit, ""
}

// PositiveMillis is Millis for a command that writes a value, such as SET.
func (t Timing) PositiveMillis(command string, arg []byte, now int64) (ms int64, fault string) {
	if ms, fault = t.Millis(command, arg, now); fault == "" && ms <= 0 {
		return 0, InvalidExpiry(command)
	}
	return ms, fault
}

// ExpireOptions are the conditions of EXPIRE.
type ExpireOptions struct{ NX, XX, GT, LT bool }

// echoedMax is how many bytes of an argument an error repeats.
const echoedMax = 128

// ParseExpireOptions parses the arguments that follow the time.
func ParseExpireOptions(args [][]byte) (o ExpireOptions, fault string) {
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
			shown, _, _ := strings.Cut(string(a[:min(len(a), echoedMax)]), "\x00")
			return o, "ERR Unsupported option " + shown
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
