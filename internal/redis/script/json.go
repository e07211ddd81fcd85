package script

import (
	"math"
	"strconv"

	lua "github.com/yuin/gopher-lua"
)

// null is cjson.null, which stands for null in tables.
var null = &lua.LUserData{Metatable: lua.LNil}

// jsonOptions holds the settings of cjson. They last until the script ends.
type jsonOptions struct {
	// sparseConvert encodes excessively sparse arrays as objects, instead of raising an error.
	sparseConvert bool
	// An array is excessively sparse if its highest index exceeds sparseRatio times the number of its elements.
	sparseRatio int
	// sparseSafe is the highest index up to which no array counts as excessively sparse.
	sparseSafe  int
	encodeDepth int
	decodeDepth int
	precision   int
	// keepBuffer can be set, but has no effect.
	keepBuffer bool
	// encodeInvalid says how infinity and NaN are encoded: 0 raises an error, 1 writes them, and 2 writes null.
	encodeInvalid int
	// decodeInvalid makes the decoder accept hexadecimal numbers, infinity and NaN.
	decodeInvalid bool
}

var defaultJSON = jsonOptions{sparseRatio: 2, sparseSafe: 10, encodeDepth: 1000, decodeDepth: 1000, precision: 14,
	keepBuffer: true, decodeInvalid: true}

// jsonDepthMax limits encodeDepth and decodeDepth.
const jsonDepthMax = 10_000

var jsonLibrary = library{
	"encode": jsonEncode, "decode": jsonDecode, "encode_sparse_array": jsonEncodeSparseArray,
	"encode_max_depth":        jsonInteger(func(o *jsonOptions) *int { return &o.encodeDepth }, math.MaxInt32),
	"decode_max_depth":        jsonInteger(func(o *jsonOptions) *int { return &o.decodeDepth }, math.MaxInt32),
	"encode_number_precision": jsonInteger(func(o *jsonOptions) *int { return &o.precision }, 14),
	"encode_keep_buffer":      jsonSwitch(func(o *jsonOptions) *bool { return &o.keepBuffer }),
	"decode_invalid_numbers":  jsonSwitch(func(o *jsonOptions) *bool { return &o.decodeInvalid }),
	"encode_invalid_numbers":  jsonEncodeInvalidNumbers,
	"new":                     jsonNew,
}

func (in *interpreter) openJSON() {
	t := in.open("cjson", jsonLibrary)
	t.RawSetString("null", null)
	t.RawSetString("_NAME", lua.LString("cjson"))
	t.RawSetString("_VERSION", lua.LString("2.1.0"))
}

// jsonNew implements cjson.new by returning the library itself, so all instances share their settings.
func jsonNew(c call) int {
	return c.results(c.in.globals.RawGetString("cjson"))
}

// checkArgCountMax checks that there are at most n arguments.
func (c call) checkArgCountMax(n int) {
	if c.GetTop() > n {
		c.failArg(n+1, "found too many arguments")
	}
}

func jsonInteger(setting func(*jsonOptions) *int, upper int) function {
	return func(c call) int {
		c.checkArgCountMax(1)
		return c.updateIntSetting(1, setting(&c.in.json), 1, upper)
	}
}

func (c call) updateIntSetting(i int, setting *int, lower, upper int) int {
	if c.Get(i) != lua.LNil {
		n := c.integer(i)
		if n < lower || n > upper {
			c.failArg(1, "expected integer between "+strconv.Itoa(lower)+" and "+strconv.Itoa(upper))
		}
		*setting = n
	}
	return c.resultInt(*setting)
}

func jsonSwitch(setting func(*jsonOptions) *bool) function {
	return func(c call) int {
		c.checkArgCountMax(1)
		s := setting(&c.in.json)
		if c.Get(1) != lua.LNil {
			*s = c.jsonOption(1, "off", "on") == 1
		}
		return c.results(lua.LBool(*s))
	}
}

// jsonOption returns the index of the option that argument i names. A boolean argument selects option 0 if it is false,
// and option 1 if it is true.
func (c call) jsonOption(i int, options ...string) int {
	if b, ok := c.Get(i).(lua.LBool); ok {
		return toBit(bool(b))
	}
	s := c.text(i)
	for n, option := range options {
		if s == option {
			return n
		}
	}
	c.failArg(i, "invalid option '"+s+"'")
	return 0
}

func toBit(b bool) int {
	if b {
		return 1
	}
	return 0
}

func jsonEncodeSparseArray(c call) int {
	c.checkArgCountMax(3)
	o := &c.in.json
	top := c.GetTop()
	if c.Get(1) != lua.LNil {
		o.sparseConvert = c.jsonOption(1, "off", "on") == 1
	}
	ratio, safe := c.Get(2), c.Get(3)
	if ratio != lua.LNil {
		o.sparseRatio = c.nonNegativeArg(2)
	}
	if safe != lua.LNil {
		o.sparseSafe = c.nonNegativeArg(3)
	}
	c.SetTop(top)
	c.Push(lua.LBool(o.sparseConvert))
	c.resultInt(o.sparseRatio)
	c.resultInt(o.sparseSafe)
	return 3
}

func (c call) nonNegativeArg(i int) int {
	n := c.integer(i)
	if n < 0 || n > math.MaxInt32 {
		c.failArg(1, "expected integer between 0 and 2147483647")
	}
	return n
}

func jsonEncodeInvalidNumbers(c call) int {
	c.checkArgCountMax(1)
	o := &c.in.json
	if c.Get(1) != lua.LNil {
		o.encodeInvalid = c.jsonOption(1, "off", "on", "null")
	}
	if o.encodeInvalid == 2 {
		c.Push(lua.LString("null"))
	} else {
		c.Push(lua.LBool(o.encodeInvalid == 1))
	}
	return 1
}

// jsonWriter encodes a value.
type jsonWriter struct {
	call
	*jsonOptions
	out []byte
}

func jsonEncode(c call) int {
	if c.GetTop() != 1 {
		c.failArg(1, "expected 1 argument")
	}
	w := jsonWriter{call: c, jsonOptions: &c.in.json}
	w.value(c.Get(1), 0)
	return c.resultString(string(w.out))
}

func (w *jsonWriter) refuse(v lua.LValue, reason string) {
	w.fail("Cannot serialise " + v.Type().String() + ": " + reason)
}

func (w *jsonWriter) value(v lua.LValue, depth int) {
	w.chargeSteps(1)
	w.checkLength(len(w.out))
	switch v := v.(type) {
	case lua.LString:
		w.text(string(v))
	case lua.LNumber:
		w.number(v)
	case lua.LBool, *lua.LNilType:
		if v == lua.LNil {
			w.out = append(w.out, "null"...)
			return
		}
		w.out = append(w.out, v.String()...)
	case *lua.LTable:
		depth++
		if depth > min(w.encodeDepth, jsonDepthMax) {
			w.fail("Cannot serialise, excessive nesting (" + strconv.Itoa(depth) + ")")
		}
		if n := w.arrayLength(v); n > 0 {
			w.array(v, n, depth)
		} else {
			w.object(v, depth)
		}
	default:
		if v != lua.LValue(null) {
			w.refuse(v, "type not supported")
		}
		w.out = append(w.out, "null"...)
	}
}

func (w *jsonWriter) number(v lua.LNumber) {
	n := float64(v)
	if math.IsInf(n, 0) || math.IsNaN(n) {
		switch {
		case w.encodeInvalid == 0:
			w.refuse(v, "must not be NaN or Inf")
		case w.encodeInvalid == 2:
			w.out = append(w.out, "null"...)
			return
		case math.IsNaN(n):
			w.out = append(w.out, "nan"...)
			return
		}
	}
	w.out = appendG(w.out, n, w.precision)
}

func (w *jsonWriter) text(s string) {
	w.checkLength(len(w.out) + len(s))
	w.call.chargeSteps(len(s) / 64)
	w.out = append(w.out, '"')
	for i := range len(s) {
		b := s[i]
		if escape := jsonEscapes[b]; escape != 0 {
			w.out = append(w.out, '\\', escape)
		} else if b < ' ' || b == 0x7f {
			w.out = append(w.out, '\\', 'u', '0', '0', hexDigits[b>>4], hexDigits[b&15])
		} else {
			w.out = append(w.out, b)
		}
	}
	w.out = append(w.out, '"')
}

const hexDigits = "0123456789abcdef"

var jsonEscapes = [256]byte{'\b': 'b', '\t': 't', '\n': 'n', '\f': 'f', '\r': 'r', '"': '"', '/': '/', '\\': '\\'}

// arrayLength returns the highest index of t if it should be encoded as an array, or 0 for an object. An empty table is
// an object.
func (w *jsonWriter) arrayLength(t *lua.LTable) int {
	maxIndex, items := lua.LNumber(0), 0
	for key, _ := nextEntry(t, lua.LNil); key != lua.LNil; key, _ = nextEntry(t, key) {
		w.call.chargeSteps(1)
		n, ok := key.(lua.LNumber)
		if !ok || n < 1 || n != lua.LNumber(math.Floor(float64(n))) {
			return 0
		}
		maxIndex = max(maxIndex, n)
		items++
	}
	if w.sparseRatio > 0 && maxIndex > lua.LNumber(items)*lua.LNumber(w.sparseRatio) && maxIndex > lua.LNumber(w.sparseSafe) {
		if !w.sparseConvert {
			w.refuse(t, "excessively sparse array")
		}
		return 0
	}
	// A longer array would exceed the string limit anyway.
	return int(min(maxIndex, stringBytesMax))
}

func (w *jsonWriter) array(t *lua.LTable, n, depth int) {
	for i := range n {
		w.writeSeparator(i, '[')
		w.value(t.RawGet(lua.LNumber(i+1)), depth)
	}
	w.out = append(w.out, ']')
}

func (w *jsonWriter) writeSeparator(i int, opener byte) {
	if i > 0 {
		opener = ','
	}
	w.out = append(w.out, opener)
}

func (w *jsonWriter) object(t *lua.LTable, depth int) {
	i := 0
	for key, value := nextEntry(t, lua.LNil); key != lua.LNil; key, value = nextEntry(t, key) {
		w.writeSeparator(i, '{')
		i++
		switch k := key.(type) {
		case lua.LString:
			w.text(string(k))
		case lua.LNumber:
			w.out = append(w.out, '"')
			w.number(k)
			w.out = append(w.out, '"')
		default:
			w.refuse(key, "table key must be a number or string")
		}
		w.out = append(w.out, ':')
		w.value(value, depth)
	}
	if i == 0 {
		w.out = append(w.out, '{')
	}
	w.out = append(w.out, '}')
}
