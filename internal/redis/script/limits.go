package script

import (
	"cmp"
	"slices"
	"time"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// The limits of a script. Standard Lua does not have the first five (runTimeMax to arrayMax). A script that exceeds one
// of them is stopped, and its changes are dropped. The limits on results, nesting and stack size also exist in standard
// Lua, so they raise an ordinary Lua error.
const (
	runTimeMax = 30 * time.Second
	stepsMax   = 200_000_000
	// memoryBytesMax limits the live memory of a script.
	memoryBytesMax = 64 << 20
	stringBytesMax = 16 << 20
	// arrayMax limits the array part of a table. Larger indexes are stored in its hash part.
	arrayMax = 1 << 20

	// unpackMax limits the number of values that a function returns.
	unpackMax = 7999
	// callsMax limits the call depth.
	callsMax = 4000
	// coroutinesMax limits the nesting of coroutines, as in Lua.
	coroutinesMax = 190
	// protectedMax limits the nesting of pcalls, as in Lua. Unwinding many of them is slow.
	protectedMax = 190
	registersMax = 256 << 10

	// checkSteps is the number of steps between calls of checkLimits.
	checkSteps = 4096
	// growthMax is how many bytes a script may allocate before its live memory is measured again.
	growthMax = 32 << 20
)

// memoryMax, stringMax and replyMax grow with the largest value that the script has been given. The script can then
// hold that value, a decoded copy and an encoded copy of it, and can return two of the three.
func (in *interpreter) memoryMax() int { return memoryBytesMax + 4*in.env.Space.Largest() }
func (in *interpreter) stringMax() int { return stringBytesMax + in.env.Space.Largest() }
func (in *interpreter) replyMax() int  { return replyBytesMax + 2*in.env.Space.Largest() }

func init() {
	// gopher-lua pads an array up to a newly assigned index. With its default limit, one assignment could take 1 GiB.
	lua.MaxArrayIndex = arrayMax
}

// limits tracks the resources that a script has used.
type limits struct {
	// stepsToCheck counts down to the next call of checkLimits.
	stepsToCheck int
	// stepsLeft is the number of steps that the script may still run.
	stepsLeft int
	// liveBytes is the live memory at the last measurement.
	liveBytes int
	// grownBytes is an upper bound on the bytes allocated since the last measurement.
	grownBytes int
	deadline   time.Time

	// calls counts the commands that ran before any key was missing.
	calls int
	// speculativeCalls counts the commands that ran speculatively, after a key was missing; see speculativeCallsMin.
	speculativeCalls int
	// pcallDepth is the number of active pcalls.
	pcallDepth int
	// isHandlingError is true while the handler of an xpcall runs.
	isHandlingError bool
	// stopReason is the reason why the script must stop, or "" if it may continue.
	stopReason string
}

func newLimits(t time.Duration) limits {
	return limits{stepsToCheck: checkSteps, stepsLeft: stepsMax, deadline: time.Now().Add(cmp.Or(t, runTimeMax))}
}

// stop ends the script by raising a Lua error. It does not return. If stopReason is already set, reason is ignored.
func (in *interpreter) stop(l *lua.LState, reason string) {
	if in.stopReason == "" {
		in.stopReason = reason
	}
	l.RaiseError("%s", in.stopReason)
}

// chargeSteps charges steps for what a library function is about to do.
func (in *interpreter) chargeSteps(l *lua.LState, steps int) {
	in.stepsToCheck -= steps
	if in.stepsToCheck < 0 {
		in.checkLimits()
	}
	if in.stopReason != "" {
		in.stop(l, "")
	}
}

// chargeBytes charges memory that a library function is about to use.
func (in *interpreter) chargeBytes(l *lua.LState, bytes int) {
	if bytes > in.memoryMax() {
		in.stop(l, "not enough memory")
	}
	in.countGrowth(bytes)
	in.chargeSteps(l, bytes/64)
}

// chargeRead charges steps for an operation that may read all of a long string.
func (in *interpreter) chargeRead(v lua.LValue) {
	if s, ok := v.(lua.LString); ok {
		in.stepsToCheck -= len(s) / 256
	}
}

// put sets an entry of a table, and charges its memory. It ends the script if the array part would be too long.
func (in *interpreter) put(t *lua.LTable, key, value lua.LValue) {
	n, isNumber := key.(lua.LNumber)
	array := field[[]lua.LValue](t, tableArrayOffset)
	switch gap := int(n) - 1 - len(*array); {
	case !isNumber || n < 1 || n > arrayMax || n != lua.LNumber(int(n)):
		in.countGrowth(entryBytes)
	case gap < 0:
	case value == lua.LNil && n < arrayMax:
		// The entry does not exist, and gopher-lua would pad the array up to it.
		return
	case n == arrayMax:
		// This index is stored in the hash part. If the array part is full, the table's length would then be wrong.
		if gap == 0 {
			in.stopReason = cmp.Or(in.stopReason, "a table would have too many elements")
		}
	default:
		in.countGrowth(40 * (gap + 1))
		in.stepsToCheck -= gap / 16
		*array = slices.Grow(*array, gap+1)
	}
	t.RawSet(key, value)
}

func (in *interpreter) countGrowth(bytes int) {
	in.grownBytes += bytes
	if in.grownBytes > growthMax {
		in.measure()
	}
	in.env.Space.Holds(in.liveBytes + in.grownBytes)
	if in.env.Space.Short() && in.stopReason == "" {
		in.stopReason = errAbandoned
	}
}

// checkLimits runs every checkSteps steps. It ends the script if it has run for too long or should be abandoned.
func (in *interpreter) checkLimits() {
	in.stepsLeft -= checkSteps - in.stepsToCheck
	in.stepsToCheck = checkSteps
	in.env.Space.TakesLong()
	if in.env.Space.IsSpeculative() {
		in.speculativeCalls += speculativeCallsPerCheck
	}
	switch {
	case in.stopReason != "":
	case in.stepsLeft < 0 || time.Now().After(in.deadline):
		in.stopReason = "the script has run for too long"
	case in.shouldAbandon():
		in.stopReason = errAbandoned
	}
}

const errLongString = "a string would be too long"

// errAbandoned ends a script whose results will be discarded. Clients never see it.
const errAbandoned = "the script has no result"

// If a key has not been loaded yet, the script continues speculatively as if the key did not exist. That guess is
// often right, and the same run can then discover further missing keys. The caller loads them and runs the script again.
//
// A script may run as many speculative commands as it ran commands before the first missing key, so each run can get
// twice as far as the previous one. Even a script that reads many key names from data finishes after a few runs, and all
// runs together take about twice as long as the last one.
const (
	// speculativeCallsMin is the number of speculative commands that every script may run.
	speculativeCallsMin = 1000
	// speculativeCallsPerCheck is how many speculative commands each call of checkLimits counts as.
	speculativeCallsPerCheck = 10
)

// shouldAbandon reports whether the script should stop because its results will be discarded anyway.
func (in *interpreter) shouldAbandon() bool {
	return in.env.Space.Stopped() || in.speculativeCalls > max(speculativeCallsMin, in.calls)
}

// countCall counts a command that has run.
func (in *interpreter) countCall() {
	if in.env.Space.IsSpeculative() {
		in.speculativeCalls++
	} else {
		in.calls++
	}
}

// measure finds out how much memory the script holds, and ends it if that is too much.
func (in *interpreter) measure() {
	m := measurement{seen: make(map[unsafe.Pointer]struct{})}
	m.add(in.state)
	for l, co := range in.coroutines {
		if co.status != "suspended" {
			m.add(l)
		}
	}
	m.add(in.globals)
	m.run()
	in.endCoroutines(m)
	in.liveBytes = m.bytes
	in.grownBytes = 0
	in.stepsToCheck -= len(m.seen)
	if m.bytes > in.memoryMax() && in.stopReason == "" {
		in.stopReason = "not enough memory"
	}
}

// measurement sums the memory that is reachable from a set of values, counting shared objects once.
type measurement struct {
	bytes int
	seen  map[unsafe.Pointer]struct{}
	queue []lua.LValue
}

func (m *measurement) markSeen(p unsafe.Pointer) bool {
	before := len(m.seen)
	m.seen[p] = struct{}{}
	return len(m.seen) > before
}

// frameBytes estimates the memory of a call frame.
const frameBytes = 96

// stackBytes returns the memory of the registers and the frames of a coroutine.
func stackBytes(l *lua.LState) int {
	bytes := 16 * cap(registersOf(l).array)
	if f := frameOf(l); f != nil {
		bytes += frameBytes * f.Idx
	}
	return bytes
}

func (m *measurement) add(v lua.LValue) {
	switch v := v.(type) {
	case lua.LString:
		if len(v) < 64 || m.markSeen(unsafe.Pointer(unsafe.StringData(string(v)))) {
			m.bytes += 16 + len(v)
		}
	case *lua.LTable:
		if m.markSeen(unsafe.Pointer(v)) {
			m.queue = append(m.queue, v)
		}
	case *lua.LFunction:
		if m.markSeen(unsafe.Pointer(v)) {
			m.queue = append(m.queue, v)
		}
	case *lua.LUserData:
		m.bytes += 64
	case *lua.LState:
		if m.markSeen(unsafe.Pointer(v)) {
			m.queue = append(m.queue, v)
		}
	}
}

func (m *measurement) run() {
	for len(m.queue) > 0 {
		next := m.queue[len(m.queue)-1]
		m.queue = m.queue[:len(m.queue)-1]
		switch v := next.(type) {
		case *lua.LTable:
			m.bytes += 128 + 16*cap(arrayOf(v)) + entryBytes*cap(keysOf(v))
			v.ForEach(func(key, value lua.LValue) {
				m.add(key)
				m.add(value)
			})
			m.add(v.Metatable)
		case *lua.LFunction:
			m.bytes += 64 + 64*len(v.Upvalues)
			for _, u := range v.Upvalues {
				m.add(u.Value())
			}
		case *lua.LState:
			m.bytes += coroutineBytes + stackBytes(v)
			r := registersOf(v)
			for _, value := range r.array[:r.top] {
				m.add(value)
			}
			for f := frameOf(v); f != nil; f = f.Parent {
				m.add(f.Fn)
			}
		}
	}
}

// entryBytes estimates the memory of an entry in the hash part of a table.
const entryBytes = 128
