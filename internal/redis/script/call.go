package script

import (
	"math"
	"strconv"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// call is one call from a Lua script to a library function written in Go. Its methods read the arguments, which count from
// 1, push results, raise errors in Lua's wording, and charge work and memory against the script's limits.
type call struct {
	*lua.LState
	in   *interpreter
	name string
}

// fail raises an error. If the caller is Lua code, the message begins with its source name and line.
func (c call) fail(text string) { c.failAt(1, text) }

// failAt is like fail, but level selects the location as in Lua's error function: 0 is the running function, 1 is its
// caller, and so on. A function that has ended in a tail call counts, but has no location.
func (c call) failAt(level int, text string) {
	f := frameOf(c.LState)
	for ; f != nil && level > 0; f = f.Parent {
		level -= 1 + f.TailCall
	}
	if f != nil && level == 0 && !f.Fn.IsG {
		text = locationOf(f) + ": " + text
	}
	c.Error(lua.LString(text), 0)
}

// failArg raises Lua's error about an argument.
func (c call) failArg(i int, problem string) {
	kind, name := calledAs(c.LState)
	if kind == "method" {
		i--
		if i == 0 {
			c.fail("calling '" + name + "' on bad self (" + problem + ")")
		}
	}
	c.fail("bad argument #" + strconv.Itoa(i) + " to '" + name + "' (" + problem + ")")
}

func (c call) failType(i int, want string) {
	got := "no value"
	if i <= c.GetTop() {
		got = c.Get(i).Type().String()
	}
	c.failArg(i, want+" expected, got "+got)
}

// text returns a string argument. Numbers become strings.
func (c call) text(i int) string {
	switch v := c.Get(i).(type) {
	case lua.LString:
		return string(v)
	case lua.LNumber:
		return formatNumber(float64(v))
	}
	c.failType(i, "string")
	return ""
}

// number returns a number argument. Numeric strings are converted.
func (c call) number(i int) float64 {
	n, ok := c.in.toNumber(c.Get(i))
	if !ok {
		c.failType(i, "number")
	}
	return float64(n)
}

// integer returns a number argument without its fraction.
func (c call) integer(i int) int { return toInt(c.number(i)) }

func (c call) optionalInteger(i, defaultValue int) int {
	if c.Get(i) == lua.LNil {
		return defaultValue
	}
	return c.integer(i)
}

func (c call) table(i int) *lua.LTable {
	t, ok := c.Get(i).(*lua.LTable)
	if !ok {
		c.failType(i, "table")
	}
	return t
}

func (c call) function(i int) *lua.LFunction {
	f, ok := c.Get(i).(*lua.LFunction)
	if !ok {
		c.failType(i, "function")
	}
	return f
}

// anyArg returns a required argument of any type, including nil.
func (c call) anyArg(i int) lua.LValue {
	if i > c.GetTop() {
		c.failArg(i, "value expected")
	}
	return c.Get(i)
}

// writableTable returns a table argument that the function is going to change.
func (c call) writableTable(i int) *lua.LTable {
	t := c.table(i)
	if c.in.isLocked(t) {
		c.Error(lua.LString(errReadonly), 0)
	}
	return t
}

// put sets an entry of a table, and charges for it. The key must not be nil or NaN.
func (c call) put(t *lua.LTable, key, value lua.LValue) {
	c.in.put(t, key, value)
	c.chargeSteps(1)
}

// operators returns the hook that applies Lua's operators on the stack of this call.
func (c call) operators() *hook { return hookOf(c.LState) }

// results pushes the function's return values, and returns their number.
func (c call) results(values ...lua.LValue) int {
	for _, v := range values {
		c.Push(v)
	}
	return len(values)
}

// resultString pushes a string as a return value. The caller must have checked its length.
func (c call) resultString(s string) int {
	c.chargeBytes(len(s))
	return c.results(lua.LString(s))
}

func (c call) resultInt(n int) int { return c.results(lua.LNumber(n)) }

func (c call) chargeBytes(bytes int) { c.in.chargeBytes(c.LState, bytes) }
func (c call) chargeSteps(steps int) { c.in.chargeSteps(c.LState, steps) }

// checkLength ends the script if a string would be too long.
func (c call) checkLength(bytes int) {
	if bytes > c.in.stringMax() || bytes < 0 {
		c.in.stop(c.LState, errLongString)
	}
}

// toInt converts like C on a 64-bit machine: a value that is out of range becomes math.MinInt64.
func toInt(n float64) int {
	if n >= -1<<63 && n < 1<<63 {
		return int(n)
	}
	return math.MinInt64
}

// toNumber converts a number or a numeric string.
func (in *interpreter) toNumber(v lua.LValue) (lua.LNumber, bool) {
	switch v := v.(type) {
	case lua.LNumber:
		return v, true
	case lua.LString:
		in.stepsToCheck -= len(v) / 16
		n, ok := compiler.ParseNumber(string(v))
		return lua.LNumber(n), ok
	}
	return 0, false
}

const whitespace = " \t\n\v\f\r"

func isText(v lua.LValue) bool { return lua.LVCanConvToString(v) }

// textOf returns what Lua's tostring returns for a value that has no __tostring metamethod.
func textOf(v lua.LValue) string {
	switch v := v.(type) {
	case lua.LString:
		return string(v)
	case lua.LNumber:
		return formatNumber(float64(v))
	case *lua.LUserData:
		if v == null {
			return "userdata: (nil)"
		}
	}
	return v.String()
}
