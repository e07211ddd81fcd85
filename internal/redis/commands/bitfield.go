package commands

import (
	"bytes"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// bitFieldOp is a part of BITFIELD. It reads or changes an integer somewhere in the value.
type bitFieldOp struct {
	kind     bitFieldKind
	overflow overflow
	signed   bool
	bits     int // of the integer: up to 64, or 63 without a sign
	at       int // where its highest bit is
	n        int64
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
		if n, does := op.run(w.show(&op)); does {
			result = reply.Int(n)
		}
		if !results.add(result) {
			break
		}
	}
	w.store()
	c.answer(results.array())
}

// bitWindow is a part of a string on which operations work one after another: as much as an operation needs if the string has
// pages, otherwise all of it.
type bitWindow struct {
	key    *keyspace.Key
	first  int // byte of the string
	before []byte
	bytes  []byte
}

// show returns the bytes that have the bits of an operation, as far as the string has them, and makes the operation's place
// relative to them.
func (w *bitWindow) show(op *bitFieldOp) []byte {
	from, to := op.at/8, min((op.at+op.bits+7)/8, w.key.Size())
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

// store writes what has changed.
func (w *bitWindow) store() {
	if !bytes.Equal(w.before, w.bytes) {
		w.key.Overwrite(w.first, w.bytes)
	}
}

// bitFieldOps parses the parts of BITFIELD. size is what the value needs for those that write.
func (c *Call) bitFieldOps() (ops []bitFieldOp, size int) {
	then := overflowWrap
	for i := 2; i < len(c.args); {
		op, more := bitFieldOp{overflow: then}, len(c.args)-i-1
		switch {
		case c.is(i, "get") && more >= 2:
		case c.is(i, "set") && more >= 3:
			op.kind = bitFieldSet
		case c.is(i, "incrby") && more >= 3:
			op.kind = bitFieldAdd
		case c.is(i, "overflow") && more >= 1:
			then = c.overflow(i + 1)
			i += 2
			continue
		default:
			c.fail(errSyntax)
			return nil, 0
		}
		c.bitFieldPlace(i+1, &op)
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

// bitFieldPlace parses the type of an integer in argument i, such as u8, and its offset behind it. #2 is the
// place of the third integer of that type.
func (c *Call) bitFieldPlace(i int, op *bitFieldOp) {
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
		offset, unit = offset[1:], op.bits
	}
	op.at = c.bitOffset(offset) * unit
	if op.at >= 8*readBytesMax {
		c.fail(errBitOffset)
	}
}

// run reads or changes the integer in value, and returns its result. ok is false if the number does not fit
// and is to stay as it is.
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

// fit adds two numbers and has the result fit into the integer.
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
	return most, true // also for SET of a negative number, which counts as a large one if there is no sign
}

// extend returns the integer whose bits are the highest ones of word.
func (op bitFieldOp) extend(word uint64) int64 {
	if op.signed {
		return int64(word) >> (64 - op.bits)
	}
	return int64(word >> (64 - op.bits))
}

func (op bitFieldOp) read(value []byte) int64 {
	word := wordAt(value, op.at)
	if rest := op.at % 8; rest > 0 { // the integer may extend into a ninth byte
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
