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
	signed   bool
	// bits is the width of the integer: at most 64 if it is signed, and otherwise 63.
	bits int
	// at is the offset of the integer's most significant bit.
	at int
	n  int64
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
	ops, size := c.bitFieldOps()
	if size > 0 && c.command.Reads() {
		c.fail("ERR BITFIELD_RO only supports the GET subcommand")
	}
	k := c.text(1)
	c.checkSize(k, size)
	if c.failed() {
		return
	}
	if size > k.Size() {
		k.Overwrite(size-1, []byte{0})
	}
	w := bitWindow{key: k}
	results := c.replies()
	for _, op := range ops {
		result := reply.Null()
		if n, does := op.run(w.load(&op)); does {
			result = reply.Int(n)
		}
		if !results.add(result) {
			break
		}
	}
	w.store()
	c.answer(results.array())
}

// bitWindow buffers the part of a string on which BITFIELD is working. If the string has pages, the window covers only
// the bytes of one operation. Otherwise it covers the whole string.
type bitWindow struct {
	key *keyspace.Key
	// first is the window's byte offset in the string.
	first  int
	before []byte
	bytes  []byte
}

// load moves the window over the bits of op, and returns its bytes, which stop at the end of the string. It makes op.at
// relative to the window.
func (w *bitWindow) load(op *bitFieldOp) []byte {
	from := op.at / 8
	to := min((op.at+op.bits+7)/8, w.key.Size())
	if from < w.first || to > w.first+len(w.bytes) {
		w.store()
		w.first = 0
		if w.key.InPages() {
			w.first = from
		} else {
			to = w.key.Size()
		}
		w.before = w.key.Part(w.first, to)
		w.bytes = bytes.Clone(w.before)
	}
	op.at -= 8 * w.first
	return w.bytes
}

// store writes the window back if it has changed.
func (w *bitWindow) store() {
	if !bytes.Equal(w.before, w.bytes) {
		w.key.Overwrite(w.first, w.bytes)
	}
}

// bitFieldOps parses the operations of BITFIELD. size is the string length that the writes require.
func (c *Call) bitFieldOps() (ops []bitFieldOp, size int) {
	overflowMode := overflowWrap
	for i := 2; i < len(c.args); {
		op := bitFieldOp{overflow: overflowMode}
		more := len(c.args) - i - 1
		switch {
		case c.is(i, "get") && more >= 2:
		case c.is(i, "set") && more >= 3:
			op.kind = bitFieldSet
		case c.is(i, "incrby") && more >= 3:
			op.kind = bitFieldAdd
		case c.is(i, "overflow") && more >= 1:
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
			op.n = c.int(i)
			i++
			size = max(size, (op.at+op.bits+7)/8)
		}
		ops = append(ops, op)
	}
	return ops, size
}

func (c *Call) overflow(i int) overflow {
	switch {
	case c.is(i, "sat"):
		return overflowSaturate
	case c.is(i, "fail"):
		return overflowFail
	case !c.is(i, "wrap"):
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
		op.signed = kind[0] == 'i'
	}
	if bits < 1 || bits > 64 || bits == 64 && !op.signed {
		c.fail("ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.")
	}
	op.bits = int(bits)
	unit := 1
	if len(offset) > 0 && offset[0] == '#' {
		offset = offset[1:]
		unit = op.bits
	}
	op.at = c.bitOffset(offset) * unit
	if op.at >= 8*readBytesMax {
		c.fail(errBitOffset)
	}
}

// run applies the operation to value, and returns its result. ok is false if OVERFLOW FAIL has prevented the write.
func (op bitFieldOp) run(value []byte) (result int64, ok bool) {
	old := op.read(value)
	switch op.kind {
	case bitFieldSet:
		n, ok := op.fit(0, op.n)
		if ok {
			op.write(value, n)
		}
		return old, ok
	case bitFieldAdd:
		n, ok := op.fit(old, op.n)
		if ok {
			op.write(value, n)
		}
		return n, ok
	}
	return old, true
}

// fit returns n+by, applying the overflow mode if the sum does not fit the integer type.
func (op bitFieldOp) fit(n, by int64) (sum int64, ok bool) {
	most, least := int64(math.MaxInt64), int64(0)
	if op.bits < 64 {
		most = 1<<op.bits - 1
	}
	if op.signed {
		most = int64(math.MaxInt64) >> (64 - op.bits)
		least = -most - 1
	}
	sum = n + by
	above := by > 0 && (sum < n || sum > most)
	below := by < 0 && (sum > n || sum < least)
	switch {
	case !above && !below:
		return sum, true
	case op.overflow == overflowFail:
		return 0, false
	case op.overflow == overflowWrap:
		return op.extend(uint64(sum) << (64 - op.bits)), true
	case below && (op.signed || op.kind == bitFieldAdd):
		return least, true
	}
	// Saturate at the maximum. This includes SET of a negative number, which an unsigned type treats as very large.
	return most, true
}

// extend returns the top op.bits bits of word as an integer, sign-extended if the type is signed.
func (op bitFieldOp) extend(word uint64) int64 {
	if op.signed {
		return int64(word) >> (64 - op.bits)
	}
	return int64(word >> (64 - op.bits))
}

func (op bitFieldOp) read(value []byte) int64 {
	word := wordAt(value, op.at)
	// An unaligned integer may extend into a ninth byte.
	if rest := op.at % 8; rest > 0 {
		word |= wordAt(value, op.at+64-rest) >> (64 - rest)
	}
	return op.extend(word)
}

func (op bitFieldOp) write(value []byte, n int64) {
	for i := range op.bits {
		at := op.at + i
		mask := byte(1) << (7 - at%8)
		value[at/8] &^= mask
		if n>>(op.bits-1-i)&1 == 1 {
			value[at/8] |= mask
		}
	}
}
