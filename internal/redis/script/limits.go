package script

import (
	"cmp"
	"time"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// Limits of a script. Beyond the first five it is ended, and nothing of it stays. Lua has the others too, so they are
// ordinary errors.
const (
	runTimeMax     = 30 * time.Second
	stepsMax       = 200_000_000
	memoryBytesMax = 64 << 20 // what a script holds
	stringBytesMax = 16 << 20
	arrayMax       = 1 << 20 // elements of a table from 1 on; larger indexes are kept like names

	unpackMax     = 7999 // values that a function returns
	callsMax      = 4000 // nested calls
	coroutinesMax = 190  // nested coroutines; as in Lua
	protectedMax  = 190  // nested pcalls; as in Lua. An error takes long to leave many
	registersMax  = 256 << 10

	reviewSteps = 4096     // how often time and memory are looked at
	growthMax   = 32 << 20 // bytes allocated between two measurements of memory
)

// memoryMax, stringMax and replyMax grow with the largest value that the script has been given. It may hold the value,
// a decoded form and an encoded one, and reply two of them.
func (in *interpreter) memoryMax() int { return memoryBytesMax + 4*in.env.Space.Largest() }
func (in *interpreter) stringMax() int { return stringBytesMax + in.env.Space.Largest() }
func (in *interpreter) replyMax() int  { return replyBytesMax + 2*in.env.Space.Largest() }

func init() {
	// The interpreter fills an array up to a new index. Its own limit is 1 GiB of memory for one assignment.
	lua.MaxArrayIndex = arrayMax
}

// limits are what a script has used.
type limits struct {
	steps  int // until the next review
	left   int // steps that it may still run
	held   int // bytes when memory was measured
	growth int // bytes allocated since memory was measured, at most
	end    time.Time

	calls     int    // commands that it has run before a key was missing
	guesses   int    // commands that it has run since then
	protected int    // pcalls that run
	ended     string // why the script must end; "" if it may go on
}

func newLimits(t time.Duration) limits {
	return limits{steps: reviewSteps, left: stepsMax, end: time.Now().Add(cmp.Or(t, runTimeMax))}
}

// stop ends the script. It does not return to it.
func (in *interpreter) stop(l *lua.LState, why string) {
	if in.ended == "" {
		in.ended = why
	}
	l.RaiseError("%s", in.ended)
}

// work charges steps for what a library function is about to do.
func (in *interpreter) work(l *lua.LState, steps int) {
	in.steps -= steps
	if in.steps < 0 {
		in.review()
	}
	if in.ended != "" {
		in.stop(l, "")
	}
}

// allocate charges memory that a library function is about to use.
func (in *interpreter) allocate(l *lua.LState, bytes int) {
	if bytes > in.memoryMax() {
		in.stop(l, "not enough memory")
	}
	in.grow(bytes)
	in.work(l, bytes/64)
}

func (in *interpreter) grow(bytes int) {
	in.growth += bytes
	if in.growth > growthMax {
		in.measure()
	}
	if in.env.Space.Holds(in.held + in.growth); in.env.Space.Short() && in.ended == "" {
		in.ended = errVoid
	}
}

// review is called every few thousand steps.
func (in *interpreter) review() {
	in.left -= reviewSteps - in.steps
	in.steps = reviewSteps
	in.env.Space.TakesLong()
	if in.env.Space.Guesses() {
		in.guesses += reviewGuesses
	}
	switch {
	case in.ended != "":
	case in.left < 0 || time.Now().After(in.end):
		in.ended = "the script has run for too long"
	case in.isVoid():
		in.ended = errVoid
	}
}

const errLongString = "a string would be too long"

// errVoid ends a script that need not go on. It is never shown.
const errVoid = "the script has no result"

// A script goes on after a key was missing, which then seems to be absent. Often it is, and the caller learns at once
// which keys the script needs besides. It may run as many further commands as it has run before, so that a script
// that finds many keys in data gets to its end after a few runs, and all runs together take about twice as long as
// the last one.
const (
	guessesMin    = 1000 // commands that any script may run after a key was missing
	reviewGuesses = 10   // a review counts like so many commands
)

// isVoid reports whether the script should end, because its results do not count, whatever it does from now on.
func (in *interpreter) isVoid() bool {
	return in.env.Space.Stopped() || in.guesses > max(guessesMin, in.calls)
}

// countCall counts a command that has run.
func (in *interpreter) countCall() {
	if in.env.Space.Guesses() {
		in.guesses++
	} else {
		in.calls++
	}
}

// measure finds out how much memory the script holds, and ends it if that is too much.
func (in *interpreter) measure() {
	m := measurement{seen: make(map[unsafe.Pointer]struct{})}
	for _, w := range in.threads {
		r := registersOf(w.state)
		m.bytes += 16*cap(r.array) + threadBytes
		for _, v := range r.array[:r.top] {
			m.add(v)
		}
	}
	m.add(in.globals)
	m.run()
	in.held, in.growth = m.bytes, 0
	in.steps -= len(m.seen)
	if m.bytes > in.memoryMax() && in.ended == "" {
		in.ended = "not enough memory"
	}
}

// threadBytes is what a coroutine takes beside its registers.
const threadBytes = 2 << 10

// measurement counts the bytes of values, and of what they refer to, once.
type measurement struct {
	bytes int
	seen  map[unsafe.Pointer]struct{}
	queue []lua.LValue
}

func (m *measurement) first(p unsafe.Pointer) bool {
	before := len(m.seen)
	m.seen[p] = struct{}{}
	return len(m.seen) > before
}

func (m *measurement) add(v lua.LValue) {
	switch v := v.(type) {
	case lua.LString:
		if len(v) < 64 || m.first(unsafe.Pointer(unsafe.StringData(string(v)))) {
			m.bytes += 16 + len(v)
		}
	case *lua.LTable:
		if m.first(unsafe.Pointer(v)) {
			m.queue = append(m.queue, v)
		}
	case *lua.LFunction:
		if m.first(unsafe.Pointer(v)) {
			m.queue = append(m.queue, v)
		}
	case *lua.LUserData:
		m.bytes += 64
	}
}

func (m *measurement) run() {
	for len(m.queue) > 0 {
		next := m.queue[len(m.queue)-1]
		m.queue = m.queue[:len(m.queue)-1]
		switch v := next.(type) {
		case *lua.LTable:
			m.bytes += 128 + 16*cap(arrayOf(v)) + entryBytes*cap(keysOf(v))
			v.ForEach(func(key, value lua.LValue) { m.add(key); m.add(value) })
			m.add(v.Metatable)
		case *lua.LFunction:
			m.bytes += 64 + 64*len(v.Upvalues)
			for _, u := range v.Upvalues {
				m.add(u.Value())
			}
		}
	}
}

// entryBytes is what an entry of a table takes that is not in its array.
const entryBytes = 128
