package script

import (
	"encoding/binary"
	"math"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// structLibrary converts values to and from the binary layout of C structs.
var structLibrary = library{"pack": structPack, "unpack": structUnpack, "size": structSize}

const (
	// structIntegerMax is the maximum size of an integer, in bytes.
	structIntegerMax = 32
	// structAlign is the alignment that the option "!" selects if no number follows it.
	structAlign = 8
)

// layout parses a format string, one option at a time.
type layout struct {
	call
	rest      string
	bigEndian bool
	// align is the largest alignment of a field, in bytes.
	align int
}

// number parses a number in the format.
func (f *layout) number(defaultValue int) int {
	i := 0
	for i < len(f.rest) && f.rest[i] >= '0' && f.rest[i] <= '9' {
		i++
	}
	if i == 0 {
		return defaultValue
	}
	n, err := strconv.ParseInt(f.rest[:i], 10, 32)
	if err != nil {
		f.fail("integral size overflow")
	}
	f.rest = f.rest[i:]
	return int(n)
}

// next returns the next option, its size, and the padding that aligns it at the given offset. The letters are b, h, i, l for
// signed integers (upper case: unsigned), T for size_t, f and d for floats, c and s for strings, and x for a zero byte.
func (f *layout) next(offset int) (option byte, size, padding int) {
	f.chargeSteps(1)
	option = f.rest[0]
	f.rest = f.rest[1:]
	switch option {
	case 'b', 'B', 'x':
		size = 1
	case 'h', 'H':
		size = 2
	case 'f':
		size = 4
	case 'l', 'L', 'T', 'd':
		size = 8
	case 'c':
		return option, f.number(1), 0
	case 'i', 'I':
		size = f.number(4)
		if size > structIntegerMax {
			f.fail("integral size " + strconv.Itoa(size) + " is larger than limit of " + strconv.Itoa(structIntegerMax))
		}
	}
	if size > 0 {
		unit := min(size, f.align)
		padding = (unit - offset&(unit-1)) & (unit - 1)
	}
	return option, size, padding
}

// applyControlOption applies an option that sets the byte order or the alignment.
func (f *layout) applyControlOption(option byte) {
	switch option {
	case ' ':
	case '>':
		f.bigEndian = true
	case '<':
		f.bigEndian = false
	case '!':
		a := f.number(structAlign)
		if a <= 0 || a&(a-1) != 0 {
			f.fail("alignment " + strconv.Itoa(a) + " is not a power of 2")
		}
		f.align = a
	default:
		f.failArg(1, "invalid format option '"+string([]byte{option})+"'")
	}
}

// convertByteOrder converts b in place between little-endian and the selected byte order.
func (f *layout) convertByteOrder(b []byte) []byte {
	if f.bigEndian {
		slices.Reverse(b)
	}
	return b
}

// cFormat truncates a format at its first zero byte, like a C string.
func cFormat(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return s
}

func structPack(c call) int {
	f := layout{call: c, rest: cFormat(c.text(1)), align: 1}
	arg := 2
	// Push a nil, so that errors describe a missing argument as nil.
	c.Push(lua.LNil)
	var out []byte
	for f.rest != "" {
		option, size, padding := f.next(len(out))
		out = append(out, make([]byte, padding)...)
		switch option {
		case 'b', 'B', 'h', 'H', 'l', 'L', 'T', 'i', 'I':
			b := make([]byte, max(size, 8))
			binary.LittleEndian.PutUint64(b, toUint(c.number(arg)))
			out = append(out, f.convertByteOrder(b[:size])...)
		case 'x':
			out = append(out, 0)
			arg--
		case 'f':
			out = append(out, f.convertByteOrder(binary.LittleEndian.AppendUint32(nil, math.Float32bits(float32(c.number(arg)))))...)
		case 'd':
			out = append(out, f.convertByteOrder(binary.LittleEndian.AppendUint64(nil, math.Float64bits(c.number(arg))))...)
		case 'c', 's':
			s := c.text(arg)
			if size == 0 {
				size = len(s)
			}
			if len(s) < size {
				c.failArg(arg+1, "string too short")
			}
			c.checkLength(len(out) + size)
			out = append(out, s[:size]...)
			if option == 's' {
				out = append(out, 0)
			}
		default:
			f.applyControlOption(option)
			arg--
		}
		arg++
		c.checkLength(len(out))
	}
	return c.resultString(string(out))
}

func structUnpack(c call) int {
	f := layout{call: c, rest: cFormat(c.text(1)), align: 1}
	data := c.text(2)
	offset := c.optionalInteger(3, 1)
	if offset < 1 {
		c.failArg(3, "offset must be 1 or greater")
	}
	offset--
	resultCount := 0
	checkAvailable := func(size int) {
		if size < 0 || size > len(data) || offset < 0 || offset > len(data)-size {
			c.failArg(2, "data string too short")
		}
		if resultCount > unpackMax {
			c.fail("stack overflow (too many results)")
		}
	}
	for f.rest != "" {
		option, size, padding := f.next(offset)
		offset += padding
		checkAvailable(size)
		var v lua.LValue
		switch option {
		case 'b', 'B', 'h', 'H', 'l', 'L', 'T', 'i', 'I':
			v = lua.LNumber(f.integer(data[offset:offset+size], option >= 'a'))
		case 'f':
			v = lua.LNumber(math.Float32frombits(binary.LittleEndian.Uint32(f.convertByteOrder([]byte(data[offset : offset+size])))))
		case 'd':
			v = lua.LNumber(math.Float64frombits(binary.LittleEndian.Uint64(f.convertByteOrder([]byte(data[offset : offset+size])))))
		case 'c':
			if size == 0 {
				length, ok := c.in.toNumber(c.Get(-1))
				if resultCount == 0 || !ok {
					c.fail("format 'c0' needs a previous size")
				}
				c.Pop(1)
				resultCount--
				size = toInt(float64(length))
				checkAvailable(size)
			}
			v = lua.LString(data[offset : offset+size])
		case 's':
			length := strings.IndexByte(data[offset:], 0)
			if length < 0 {
				c.fail("unfinished string in data")
			}
			v = lua.LString(data[offset : offset+length])
			size = length + 1
		case 'x':
		default:
			f.applyControlOption(option)
		}
		if v != nil {
			c.Push(v)
			resultCount++
		}
		offset += size
	}
	c.resultInt(offset + 1)
	return resultCount + 1
}

// integer decodes an integer of any size, using only its low 64 bits.
func (f *layout) integer(data string, isSigned bool) float64 {
	b := f.convertByteOrder([]byte(data))
	var n uint64
	for i := min(len(b), 8) - 1; i >= 0; i-- {
		n = n<<8 | uint64(b[i])
	}
	if !isSigned {
		return float64(n)
	}
	if unusedBits := 64 - 8*len(b); unusedBits > 0 && len(b) > 0 {
		return float64(int64(n<<unusedBits) >> unusedBits)
	}
	return float64(int64(n))
}

func isAlphanumeric(b byte) bool { return inClass(b, 'w') }

func structSize(c call) int {
	f := layout{call: c, rest: cFormat(c.text(1)), align: 1}
	offset := 0
	for f.rest != "" {
		option, size, padding := f.next(offset)
		switch {
		case option == 's':
			c.failArg(1, "option 's' has no fixed size")
		case option == 'c' && size == 0:
			c.failArg(1, "option 'c0' has no fixed size")
		case !isAlphanumeric(option):
			f.applyControlOption(option)
		}
		offset += padding + size
	}
	return c.resultInt(offset)
}
