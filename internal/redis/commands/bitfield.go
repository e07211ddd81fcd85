package commands

import (
	"bytes"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// bitFieldOp is one operation of BITFIELD. It reads or changes an integer at a bit offset in the string.
type bitFieldOp struct {
	kind     bitFieldKind
	overflow overflow
	isSigned bool
	// bits is the width of the integer: at most 64 if it is signed, and otherwise 63.
	bits int
	// bitOffset is the offset of the integer's most significant bit.
	bitOffset int
	// operand is the value of SET, or the increment of INCRBY.
	operand int64
}

type bitFieldKind uint8

const (
	bitFieldGet bitFieldKind = iota
	bitFieldSet
	bitFieldAdd
)

// overflow says what happens to a number that does not fit.
type overflow uint8

const (
	overflowWrap overflow = iota
	overflowSaturate
	overflowFail
)

func runBitField(c *Call) {
	ops, sizeNeeded := c.bitFieldOps()
	if sizeNeeded > 0 && c.entry.Reads() {
		c.fail("ERR BITFIELD_RO only supports the GET subcommand")
	}
	k := c.stringKey(1)
	c.checkSize(k, sizeNeeded)
	if c.failed() {
		return
	}
	if sizeNeeded > k.Size() {
		k.Overwrite(sizeNeeded-1, []byte{0})
	}
	results := c.newReplyList()
	for _, op := range ops {
		result := reply.Null()
		if n, ok := op.runOn(k); ok {
			result = reply.Int(n)
		}
		if !results.add(result) {
			break
		}
	}
	c.answer(results.array())
}

// runOn is like run, for the string of a key. It reads and writes only the bytes of the integer.
func (op bitFieldOp) runOn(k *keyspace.Key) (result int64, ok bool) {
	from := op.bitOffset / 8
	original := k.Part(from, (op.bitOffset+op.bits+7)/8)
	part := bytes.Clone(original)
	op.bitOffset -= 8 * from
	result, ok = op.run(part)
	if !bytes.Equal(original, part) {
		k.Overwrite(from, part)
	}
	return result, ok
}

// bitFieldOps parses the operations of BITFIELD. The result size is the length in bytes that the string must have
// for the operations that write.
func (c *Call) bitFieldOps() (ops []bitFieldOp, size int) {
	overflowMode := overflowWrap
	for i := 2; i < len(c.args); {
		op := bitFieldOp{overflow: overflowMode}
		argsLeft := len(c.args) - i - 1
		switch {
		case c.argIs(i, "get") && argsLeft >= 2:
		case c.argIs(i, "set") && argsLeft >= 3:
			op.kind = bitFieldSet
		case c.argIs(i, "incrby") && argsLeft >= 3:
			op.kind = bitFieldAdd
		case c.argIs(i, "overflow") && argsLeft >= 1:
			overflowMode = c.overflow(i + 1)
			i += 2
			continue
		default:
			c.fail(errSyntax)
			return nil, 0
		}
		c.bitFieldPosition(i+1, &op)
		i += 3
		if op.kind != bitFieldGet {
			op.operand = c.intArg(i)
			i++
			size = max(size, (op.bitOffset+op.bits+7)/8)
		}
		ops = append(ops, op)
	}
	return ops, size
}

func (c *Call) overflow(i int) overflow {
	switch {
	case c.argIs(i, "sat"):
		return overflowSaturate
	case c.argIs(i, "fail"):
		return overflowFail
	case !c.argIs(i, "wrap"):
		c.fail("ERR Invalid OVERFLOW type specified")
	}
	return overflowWrap
}

// bitFieldPosition parses an integer type such as u8 in argument i, and the offset in the next argument. An offset such
// as #2 is multiplied by the width of the type.
func (c *Call) bitFieldPosition(i int, op *bitFieldOp) {
	kind, offset := c.arg(i), c.arg(i+1)
	bits := int64(0)
	if len(kind) > 1 && (kind[0] == 'i' || kind[0] == 'u') {
		bits, _ = syntax.ParseInt(kind[1:])
		op.isSigned = kind[0] == 'i'
	}
	isUnsigned64 := bits == 64 && !op.isSigned
	if bits < 1 || bits > 64 || isUnsigned64 {
		c.fail("ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.")
	}
	op.bits = int(bits)
	unit := 1
	if len(offset) > 0 && offset[0] == '#' {
		offset = offset[1:]
		unit = op.bits
	}
	op.bitOffset = c.bitOffset(offset) * unit
	if op.bitOffset >= 8*redisStringBytesMax {
		c.fail(errBitOffset)
	}
}

// run applies the operation to value, and returns its result. ok is false if OVERFLOW FAIL has prevented the write.
func (op bitFieldOp) run(value []byte) (result int64, ok bool) {
	old := op.read(value)
	switch op.kind {
	case bitFieldSet:
		n, ok := op.addWithOverflow(0, op.operand)
		if ok {
			op.write(value, n)
		}
		return old, ok
	case bitFieldAdd:
		n, ok := op.addWithOverflow(old, op.operand)
		if ok {
			op.write(value, n)
		}
		return n, ok
	}
	return old, true
}

// addWithOverflow returns n+delta, applying the overflow mode if the sum does not fit the integer type.
func (op bitFieldOp) addWithOverflow(n, delta int64) (sum int64, ok bool) {
	upper, lower := int64(math.MaxInt64), int64(0)
	if op.bits < 64 {
		upper = 1<<op.bits - 1
	}
	if op.isSigned {
		upper = int64(math.MaxInt64) >> (64 - op.bits)
		lower = -upper - 1
	}
	sum = n + delta
	overflows := delta > 0 && (sum < n || sum > upper)
	underflows := delta < 0 && (sum > n || sum < lower)
	switch {
	case !overflows && !underflows:
		return sum, true
	case op.overflow == overflowFail:
		return 0, false
	case op.overflow == overflowWrap:
		return op.fromTopBits(uint64(sum) << (64 - op.bits)), true
	case underflows && (op.isSigned || op.kind == bitFieldAdd):
		return lower, true
	}
	// Saturate at the maximum. This includes SET of a negative number, which an unsigned type treats as very large.
	return upper, true
}

// fromTopBits returns the top op.bits bits of word as an integer, sign-extended if the type is signed.
func (op bitFieldOp) fromTopBits(word uint64) int64 {
	if op.isSigned {
		return int64(word) >> (64 - op.bits)
	}
	return int64(word >> (64 - op.bits))
}

func (op bitFieldOp) read(value []byte) int64 {
	word := wordAt(value, op.bitOffset)
	// An unaligned integer may extend into a ninth byte.
	if shift := op.bitOffset % 8; shift > 0 {
		word |= wordAt(value, op.bitOffset+64-shift) >> (64 - shift)
	}
	return op.fromTopBits(word)
}

func (op bitFieldOp) write(value []byte, n int64) {
	for i := range op.bits {
		position := op.bitOffset + i
		mask := byte(1) << (7 - position%8)
		value[position/8] &^= mask
		if n>>(op.bits-1-i)&1 == 1 {
			value[position/8] |= mask
		}
	}
}
