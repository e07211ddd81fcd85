package script

import (
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// openBase adds the functions of Lua's base library that Redis provides, and the coroutine library.
func (in *interpreter) openBase() {
	for name, f := range baseLibrary {
		in.globals.RawSetString(name, in.function(name, f))
	}
	in.globals.RawSetString("_G", in.globals)
	in.globals.RawSetString("_VERSION", lua.LString("Lua 5.1"))
	in.open("coroutine", coroutineLibrary)
}

var baseLibrary = library{
	"assert": baseAssert, "collectgarbage": baseCollect, "error": baseError, "gcinfo": baseGCInfo,
	"getmetatable": baseGetMetatable, "ipairs": baseIpairs, "load": baseLoad, "loadstring": baseLoadString,
	"next": baseNext, "pairs": basePairs, "pcall": basePCall, "rawequal": baseRawEqual, "rawget": baseRawGet,
	"rawset": baseRawSet, "select": baseSelect, "setmetatable": baseSetMetatable, "tonumber": baseToNumber,
	"tostring": baseToString, "type": baseType, "unpack": baseUnpack, "xpcall": baseXPCall,
}

func baseAssert(c call) int {
	if lua.LVAsBool(c.anyArg(1)) {
		return c.GetTop()
	}
	if c.Get(2) == lua.LNil {
		c.fail("assertion failed!")
	}
	c.fail(c.text(2))
	return 0
}

func baseCollect(c call) int {
	option := "collect"
	if c.Get(1) != lua.LNil {
		option = c.text(1)
	}
	switch option {
	case "count":
		return baseGCInfo(c)
	case "step":
		return c.results(lua.LTrue)
	case "collect", "stop", "restart", "setpause", "setstepmul":
	default:
		c.failArg(1, "invalid option '"+option+"'")
	}
	return c.resultInt(0)
}

// baseGCInfo reports a fixed memory usage of 64 KiB.
func baseGCInfo(c call) int { return c.resultInt(64) }

func baseError(c call) int {
	level := c.optionalInteger(2, 1)
	if isText(c.Get(1)) && level > 0 {
		c.failAt(level, c.text(1))
	}
	c.Error(c.Get(1), 0)
	return 0
}

func baseGetMetatable(c call) int {
	mt := c.GetMetatable(c.anyArg(1))
	if mt == c.in.lockedMeta {
		mt = lua.LNil
	}
	return c.results(mt)
}

func baseSetMetatable(c call) int {
	t := c.table(1)
	mt, ok := c.Get(2).(*lua.LTable)
	if !ok && (c.Get(2) != lua.LNil || c.GetTop() < 2) {
		c.failArg(2, "nil or table expected")
	}
	if c.GetMetaField(t, "__metatable") != lua.LNil {
		c.fail("cannot change a protected metatable")
	}
	c.writableTable(1)
	t.Metatable = lua.LNil
	if ok {
		t.Metatable = mt
	}
	return c.results(t)
}

func basePairs(c call) int {
	t := c.table(1)
	return c.results(c.in.globals.RawGetString("next"), t, lua.LNil)
}

func baseNext(c call) int {
	key, value := nextEntry(c.table(1), c.Get(2))
	c.Push(key)
	if key == lua.LNil {
		return 1
	}
	c.Push(value)
	return 2
}

// nextEntry returns the table entry after key. It tolerates an array part that has shrunk since key was returned.
func nextEntry(t *lua.LTable, key lua.LValue) (lua.LValue, lua.LValue) {
	if n, ok := key.(lua.LNumber); ok && n >= 1 && n < arrayMax && n == lua.LNumber(int(n)) {
		if length := len(arrayOf(t)); int(n) > length {
			key = lua.LNumber(length)
			if length == 0 {
				key = lua.LNil
			}
		}
	}
	return t.Next(key)
}

func baseIpairs(c call) int {
	t := c.table(1)
	return c.results(c.in.ipairsIterator, t, lua.LNumber(0))
}

func ipairsNext(c call) int {
	i := lua.LNumber(c.integer(2) + 1)
	v := c.table(1).RawGet(i)
	if v == lua.LNil {
		return 0
	}
	return c.results(i, v)
}

func baseRawEqual(c call) int {
	return c.results(lua.LBool(c.anyArg(1) == c.anyArg(2)))
}

func baseRawGet(c call) int {
	return c.results(c.table(1).RawGet(c.anyArg(2)))
}

func baseRawSet(c call) int {
	t := c.writableTable(1)
	key := c.anyArg(2)
	value := c.anyArg(3)
	c.operators().checkAssignment(t, key)
	c.put(t, key, value)
	return c.results(t)
}

func baseSelect(c call) int {
	top := c.GetTop()
	if s, ok := c.Get(1).(lua.LString); ok && s == "#" {
		return c.resultInt(top - 1)
	}
	i := c.integer(1)
	if i < 0 {
		i += top
	}
	if i < 1 {
		c.failArg(1, "index out of range")
	}
	return max(top-i, 0)
}

func baseType(c call) int {
	return c.results(lua.LString(c.anyArg(1).Type().String()))
}

func baseToString(c call) int {
	v := c.anyArg(1)
	if f := c.GetMetaField(v, "__tostring"); f != lua.LNil {
		return c.results(c.operators().callMetamethod(f, v))
	}
	return c.resultString(textOf(v))
}

func baseToNumber(c call) int {
	base := c.optionalInteger(2, 10)
	if base == 10 {
		if n, ok := c.in.toNumber(c.anyArg(1)); ok {
			return c.results(n)
		}
		return c.results(lua.LNil)
	}
	if base < 2 || base > 36 {
		c.failArg(2, "base out of range")
	}
	digits, isNegative := strings.CutPrefix(strings.Trim(c.text(1), whitespace), "-")
	if base == 16 && len(digits) > 2 && strings.EqualFold(digits[:2], "0x") {
		digits = digits[2:]
	}
	n, err := strconv.ParseUint(digits, base, 64)
	if err != nil {
		return c.results(lua.LNil)
	}
	if isNegative {
		n = -n
	}
	return c.results(lua.LNumber(n))
}

func baseUnpack(c call) int {
	t := c.table(1)
	from := c.optionalInteger(2, 1)
	to := c.optionalInteger(3, trimmedLength(t))
	if from > to {
		return 0
	}
	n := to - from + 1
	if n <= 0 || n > unpackMax {
		c.fail("too many results to unpack")
	}
	for i := range n {
		c.Push(t.RawGet(lua.LNumber(from + i)))
	}
	return n
}

// basePCall implements Redis's version of pcall, which unwraps an error table to its message. If the field err is no
// message, Redis returns it after the table.
func basePCall(c call) int {
	c.anyArg(1)
	if err := c.protect(c.GetTop()-1, nil); err != nil {
		e := errorValue(err)
		if e.Type() != lua.LTTable {
			return c.failedResults(e)
		}
		message := c.operators().index(e, unnamed, lua.LString("err"))
		if isText(message) {
			return c.failedResults(message)
		}
		return c.failedResults(e) + c.results(message)
	}
	c.Insert(lua.LTrue, 1)
	return c.GetTop()
}

func baseXPCall(c call) int {
	c.anyArg(2)
	handler := c.Get(2)
	c.SetTop(1)
	err := c.protect(0, func(e lua.LValue) lua.LValue { return c.handleError(handler, e) })
	if err != nil {
		return c.failedResults(errorValue(err))
	}
	c.Insert(lua.LTrue, 1)
	return c.GetTop()
}

// handleError returns what the handler of xpcall makes of an error. As in Lua, it also gets its own errors.
func (c call) handleError(handler, e lua.LValue) lua.LValue {
	depth, wasHandlingError := c.in.pcallDepth, c.in.isHandlingError
	defer func() { c.in.pcallDepth, c.in.isHandlingError = depth, wasHandlingError }()
	c.in.isHandlingError = true
	for ; c.in.stopReason == "" && c.in.pcallDepth < protectedMax && handler.Type() == lua.LTFunction; c.in.pcallDepth++ {
		c.results(handler, e)
		err := protect(c.LState, 1, 1, nil /* onError */)
		if err == nil {
			return c.Get(-1)
		}
		e = errorValue(err)
	}
	return lua.LString("error in error handling")
}

// protect calls the first argument, and catches its errors, like the package-level function of the same name. It also
// limits how deeply such calls are nested.
func (c call) protect(nargs int, onError func(lua.LValue) lua.LValue) error {
	if c.in.pcallDepth >= protectedMax {
		c.Error(lua.LString("C stack overflow"), 0)
	}
	c.in.pcallDepth++
	defer func() { c.in.pcallDepth-- }()
	if f := c.Get(1); !c.operators().isCallable(f) {
		// The error must arise inside the protected call.
		c.Replace(1, c.in.function("?", func(c call) int {
			c.operators().checkCallable(f, unnamed)
			return 0
		}))
	}
	return protect(c.LState, nargs, lua.MultRet, onError)
}

// failedResults returns the results of a failed pcall: false and the error. If a limit has stopped the script, it
// does not return: chargeSteps raises the limit's error again, so that pcall cannot catch it.
func (c call) failedResults(err lua.LValue) int {
	c.chargeSteps(1)
	return c.results(lua.LFalse, err)
}

func errorValue(err error) lua.LValue {
	if e, ok := err.(*lua.ApiError); ok {
		return e.Object
	}
	return lua.LString(err.Error())
}

func baseLoadString(c call) int {
	source := c.text(1)
	name := source
	if c.Get(2) != lua.LNil {
		name = c.text(2)
	}
	return c.load(source, name)
}

func baseLoad(c call) int {
	reader := c.function(1)
	name := "=(load)"
	if c.Get(2) != lua.LNil {
		name = c.text(2)
	}
	var source strings.Builder
	for {
		c.Push(reader)
		c.Call(0, 1)
		piece := c.Get(-1)
		c.Pop(1)
		if piece == lua.LNil || piece == lua.LString("") {
			return c.load(source.String(), name)
		}
		if !isText(piece) {
			c.fail("reader function must return a string")
		}
		source.WriteString(textOf(piece))
		c.checkLength(source.Len())
		c.chargeBytes(len(textOf(piece)))
	}
}

// chunkBytesMax limits the source that a script may compile with load or loadstring.
const chunkBytesMax = 64 << 10

// load compiles source, and returns to the script either the function, or nil and an error.
func (c call) load(source, name string) int {
	if len(source) > chunkBytesMax {
		c.in.stop(c.LState, "a chunk is longer than 64 KiB")
	}
	c.chargeBytes(compiler.WorkBytes(source))
	c.chargeSteps(4 * len(source))
	proto, _, fault := compile(source, chunkName(name))
	if fault != "" {
		return c.results(lua.LNil, lua.LString(fault))
	}
	return c.results(c.NewFunctionFromProto(proto))
}

// chunkName formats the name of a chunk for error messages.
func chunkName(name string) string {
	if name != "" && (name[0] == '=' || name[0] == '@') {
		return name[1:min(len(name), 60)]
	}
	line, _, hasMoreLines := strings.Cut(name, "\n")
	if hasMoreLines || len(line) > 45 {
		line = line[:min(len(line), 42)] + "..."
	}
	return `[string "` + line + `"]`
}
