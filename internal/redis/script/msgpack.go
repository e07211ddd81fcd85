package script

import (
	"encoding/binary"
	"math"
	"strconv"

	lua "github.com/yuin/gopher-lua"
)

// msgpackLibrary encodes and decodes MessagePack as lua-cmsgpack does.
var msgpackLibrary = library{
	"pack": msgpackPack, "unpack": msgpackUnpack, "unpack_one": msgpackUnpackOne, "unpack_limit": msgpackUnpackLimit,
}

func (in *interpreter) openMsgpack() {
	t := in.open("cmsgpack", msgpackLibrary)
	t.RawSetString("_NAME", lua.LString("cmsgpack"))
	t.RawSetString("_VERSION", lua.LString("lua-cmsgpack 0.4.0"))
	t.RawSetString("_COPYRIGHT", lua.LString("Copyright (C) 2012, Salvatore Sanfilippo"))
	t.RawSetString("_DESCRIPTION", lua.LString("MessagePack C implementation for Lua"))
}

const (
	// Tables that are nested more deeply than packDepthMax are packed as nil.
	packDepthMax = 16
	// unpackDepthMax limits the nesting of decoded arrays and maps.
	unpackDepthMax = 1000
)

type packer struct {
	call
	out []byte
}

func msgpackPack(c call) int {
	n := c.GetTop()
	if n == 0 {
		c.failArg(0, "MessagePack pack needs input.")
	}
	p := packer{call: c}
	for i := range n {
		p.value(c.Get(i+1), 0)
	}
	return c.resultString(string(p.out))
}

func (p *packer) value(v lua.LValue, depth int) {
	p.chargeSteps(1)
	p.checkLength(len(p.out))
	switch v := v.(type) {
	case lua.LString:
		p.checkLength(len(p.out) + len(v))
		p.length(len(v), 0xa0, 32, 0xd9, 0xda)
		p.out = append(p.out, v...)
	case lua.LNumber:
		p.number(float64(v))
	case lua.LBool:
		p.out = append(p.out, 0xc2+byte(toBit(bool(v))))
	case *lua.LTable:
		if depth == packDepthMax {
			p.out = append(p.out, 0xc0)
			return
		}
		p.table(v, depth+1)
	default:
		p.out = append(p.out, 0xc0)
	}
}

// length appends the header of a string, array or map of length n. If n < fixLimit, n is ORed into the type byte
// fixMark. Otherwise the type byte is mark8, mark16 or mark16+1, for a length of 1, 2 or 4 bytes. mark8 is 0 if the
// type has no 1-byte form.
func (p *packer) length(n int, fixMark byte, fixLimit int, mark8, mark16 byte) {
	switch {
	case n < fixLimit:
		p.out = append(p.out, fixMark|byte(n))
	case n <= math.MaxUint8 && mark8 != 0:
		p.out = append(p.out, mark8, byte(n))
	case n <= math.MaxUint16:
		p.out = binary.BigEndian.AppendUint16(append(p.out, mark16), uint16(n))
	default:
		p.out = binary.BigEndian.AppendUint32(append(p.out, mark16+1), uint32(n))
	}
}

func (p *packer) number(n float64) {
	i := int64(toInt(n))
	switch {
	case float64(i) == n && n < 1<<63:
		p.integer(i)
	case n == float64(float32(n)):
		p.out = binary.BigEndian.AppendUint32(append(p.out, 0xca), math.Float32bits(float32(n)))
	default:
		p.out = binary.BigEndian.AppendUint64(append(p.out, 0xcb), math.Float64bits(n))
	}
}

func (p *packer) integer(i int64) {
	switch {
	case i >= -32 && i <= math.MaxInt8:
		p.out = append(p.out, byte(i))
	case i >= 0 && i <= math.MaxUint8:
		p.out = append(p.out, 0xcc, byte(i))
	case i >= 0 && i <= math.MaxUint16:
		p.out = binary.BigEndian.AppendUint16(append(p.out, 0xcd), uint16(i))
	case i >= 0 && i <= math.MaxUint32:
		p.out = binary.BigEndian.AppendUint32(append(p.out, 0xce), uint32(i))
	case i >= 0:
		p.out = binary.BigEndian.AppendUint64(append(p.out, 0xcf), uint64(i))
	case i >= math.MinInt8:
		p.out = append(p.out, 0xd0, byte(i))
	case i >= math.MinInt16:
		p.out = binary.BigEndian.AppendUint16(append(p.out, 0xd1), uint16(i))
	case i >= math.MinInt32:
		p.out = binary.BigEndian.AppendUint32(append(p.out, 0xd2), uint32(i))
	default:
		p.out = binary.BigEndian.AppendUint64(append(p.out, 0xd3), uint64(i))
	}
}

// table packs a table as an array if its keys are 1 to n, and otherwise as a map.
func (p *packer) table(t *lua.LTable, depth int) {
	entries := 0
	isArray := true
	maxIndex := lua.LNumber(0)
	for key, _ := nextEntry(t, lua.LNil); key != lua.LNil; key, _ = nextEntry(t, key) {
		p.chargeSteps(1)
		n, ok := key.(lua.LNumber)
		isArray = isArray && ok && n > 0 && n == lua.LNumber(int32(n))
		maxIndex = max(maxIndex, n)
		entries++
	}
	if isArray && maxIndex == lua.LNumber(entries) {
		p.length(entries, 0x90, 16, 0, 0xdc)
		for i := range entries {
			p.value(t.RawGet(lua.LNumber(i+1)), depth)
		}
		return
	}
	p.length(entries, 0x80, 16, 0, 0xde)
	for key, value := nextEntry(t, lua.LNil); key != lua.LNil; key, value = nextEntry(t, key) {
		p.value(key, depth)
		p.value(value, depth)
	}
}

type unpacker struct {
	call
	rest string
}

func msgpackUnpack(c call) int    { return unpack(c, math.MaxInt32, 0, true /* unpackAll */) }
func msgpackUnpackOne(c call) int { return unpack(c, 1, c.optionalInteger(2, 0), false /* unpackAll */) }
func msgpackUnpackLimit(c call) int {
	return unpack(c, c.integer(2), c.optionalInteger(3, 0), false /* unpackAll */)
}

// unpack decodes up to limit values, starting at offset. If unpackAll is false, the first result is the offset after
// these values, or -1 at the end of the input.
func unpack(c call, limit, offset int, unpackAll bool) int {
	data := c.text(1)
	if offset < 0 || limit < 0 {
		c.fail("Invalid request to unpack with offset of " + strconv.Itoa(offset) + " and limit of " + strconv.Itoa(len(data)) + ".")
	}
	if offset > len(data) {
		c.fail("Start offset " + strconv.Itoa(offset) + " greater than input length " + strconv.Itoa(len(data)) + ".")
	}
	if limit == 0 && offset == 0 {
		limit = math.MaxInt32
		unpackAll = true
	}
	u := unpacker{call: c, rest: data[offset:]}
	var values []lua.LValue
	for len(u.rest) > 0 && len(values) < limit {
		if len(values) == unpackMax {
			c.fail("stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)")
		}
		values = append(values, u.value(0))
	}
	if !unpackAll {
		nextOffset := len(data) - len(u.rest)
		if len(u.rest) == 0 {
			nextOffset = -1
		}
		c.resultInt(nextOffset)
	}
	for _, v := range values {
		c.Push(v)
	}
	if unpackAll {
		return len(values)
	}
	return len(values) + 1
}

// take returns the next n bytes.
func (u *unpacker) take(n int) string {
	if n > len(u.rest) {
		u.fail("Missing bytes in input.")
	}
	b := u.rest[:n]
	u.rest = u.rest[n:]
	return b
}

// number reads an unsigned number of n bytes.
func (u *unpacker) number(n int) uint64 {
	var v uint64
	for _, b := range []byte(u.take(n)) {
		v = v<<8 | uint64(b)
	}
	return v
}

// value decodes one value. The cases are MessagePack's type bytes: first those that contain a small value or length, then
// nil, booleans, floats, unsigned and signed integers, strings, arrays and maps.
func (u *unpacker) value(depth int) lua.LValue {
	u.chargeSteps(1)
	typeByte := byte(u.number(1))
	switch {
	case typeByte < 0x80:
		return lua.LNumber(typeByte)
	case typeByte < 0x90:
		return u.table(int(typeByte&0xf), true /* isMap */, depth)
	case typeByte < 0xa0:
		return u.table(int(typeByte&0xf), false /* isMap */, depth)
	case typeByte < 0xc0:
		return u.string(int(typeByte & 0x1f))
	case typeByte >= 0xe0:
		return lua.LNumber(int8(typeByte))
	}
	switch typeByte {
	case 0xc0:
		return lua.LNil
	case 0xc2, 0xc3:
		return lua.LBool(typeByte == 0xc3)
	case 0xca:
		return lua.LNumber(math.Float32frombits(uint32(u.number(4))))
	case 0xcb:
		return lua.LNumber(math.Float64frombits(u.number(8)))
	case 0xcc, 0xcd, 0xce, 0xcf:
		return lua.LNumber(u.number(1 << (typeByte - 0xcc)))
	case 0xd0, 0xd1, 0xd2, 0xd3:
		size := 1 << (typeByte - 0xd0)
		unusedBits := 64 - 8*size
		return lua.LNumber(int64(u.number(size)<<unusedBits) >> unusedBits)
	case 0xd9, 0xda, 0xdb:
		return u.string(int(u.number(1 << (typeByte - 0xd9))))
	case 0xdc, 0xdd:
		return u.table(int(u.number(2<<(typeByte-0xdc))), false /* isMap */, depth)
	case 0xde, 0xdf:
		return u.table(int(u.number(2<<(typeByte-0xde))), true /* isMap */, depth)
	}
	u.fail("Bad data format in input.")
	return nil
}

func (u *unpacker) string(n int) lua.LValue {
	s := u.take(n)
	u.chargeBytes(len(s))
	return lua.LString(s)
}

// table reads an array or a map with n entries. It does not preallocate, because n is untrusted.
func (u *unpacker) table(n int, isMap bool, depth int) lua.LValue {
	if depth == unpackDepthMax {
		u.fail("Found too many nested data structures")
	}
	u.chargeBytes(128)
	t := u.CreateTable(0, 0)
	for i := range n {
		key := lua.LValue(lua.LNumber(i + 1))
		if isMap {
			key = u.value(depth + 1)
		}
		value := u.value(depth + 1)
		k, ok := key.(lua.LNumber)
		isNaN := ok && math.IsNaN(float64(k))
		if key == lua.LNil || isNaN {
			u.fail("table index is nil or NaN")
		}
		u.put(t, key, value)
	}
	return t
}
