package commands

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

func bitFamily() family {
	return family{
		"setbit":      runSetBit,
		"getbit":      runGetBit,
		"bitcount":    runBitCount,
		"bitpos":      runBitPos,
		"bitop":       runBitOp,
		"bitfield":    runBitField,
		"bitfield_ro": runBitField,
	}
}

const (
	errBitOffset = "ERR bit offset is not an integer or out of range"
	errNotBit    = "ERR bit is not an integer or out of range"
)

// readBytesMax is the limit of strings in Redis. Bits up to there can be read, and are 0 behind the end of the string.
const readBytesMax = 512 << 20

// bitOffset parses the offset of a bit.
func (c *Call) bitOffset(b []byte) int {
	n := c.toInt(b, errBitOffset)
	if n < 0 || n >= 8*readBytesMax {
		c.fail(errBitOffset)
		return 0
	}
	return int(n)
}

// bit returns a bit of a value, 0 behind its end. Bit 0 is the highest one of the first byte.
func bit(value []byte, at int) int {
	if at/8 >= len(value) {
		return 0
	}
	return int(value[at/8]>>(7-at%8)) & 1
}

func runGetBit(c *Call) {
	at := c.bitOffset(c.arg(2))
	c.answerInt(bit(c.text(1).Part(at/8, at/8+1), at%8))
}

func runSetBit(c *Call) {
	at, set := c.bitOffset(c.arg(2)), c.toInt(c.arg(3), errNotBit)
	if set&^1 != 0 {
		c.fail(errNotBit)
	}
	k := c.text(1)
	if c.failed() {
		return
	}
	part := k.Part(at/8, at/8+1)
	old := bit(part, at%8)
	c.answerInt(old)
	if old == int(set) && len(part) > 0 {
		return
	}
	changed := append(slices.Clone(part), 0)[:1]
	changed[0] ^= byte(old^int(set)) << (7 - at%8)
	c.overwrite(k, at/8, changed)
}

// bitUnit parses BYTE or BIT, which argument i may have, and returns how many bits the unit has.
func (c *Call) bitUnit(i int) int {
	if c.is(i, "bit") {
		return 1
	}
	if i < len(c.args) && !c.is(i, "byte") {
		c.fail(errSyntax)
	}
	return 8
}

func runBitCount(c *Call) {
	k := c.text(1)
	switch {
	case !k.Exists():
		c.answerInt(0) // whatever the other arguments are
		return
	case len(c.args) == 2:
		c.answerInt(c.countBits(k, 0, 8*k.Size()))
		return
	case len(c.args) == 3 || len(c.args) > 5:
		c.fail(errSyntax)
		return
	}
	s := c.span(2)
	if s.first < 0 && s.last < 0 && s.first > s.last {
		c.answerInt(0) // likewise
		return
	}
	unit := c.bitUnit(4)
	from, to := s.ofBytes(8 * k.Size() / unit)
	c.answerInt(c.countBits(k, from*unit, to*unit))
}

// bitPieces visits the bits of a string from one position up to and without another, in pieces, until visit returns false.
// The piece begins at position at of the string, and has the bits from one position in it up to and without another.
func (c *Call) bitPieces(k *keyspace.Key, from, to int, visit func(piece []byte, at, from, to int) bool) {
	const most = 8 * 64 << 10
	for more := true; more && from < to && !c.Space.Stopped(); {
		at := from &^ 7
		end := min(to, at+most)
		more = visit(k.Part(at/8, (end+7)/8), at, from-at, end-at)
		from = end
	}
}

func (c *Call) countBits(k *keyspace.Key, from, to int) (n int) {
	c.bitPieces(k, from, to, func(piece []byte, _, from, to int) bool {
		n += countBits(piece, from, to)
		return true
	})
	return n
}

// countBits counts the bits that are set from one position up to and without another.
func countBits(value []byte, from, to int) int {
	n := 0
	for at := from; at < to; at += 64 - at%8 {
		word := wordAt(value, at)
		if at+64-at%8 > to {
			word &^= 1<<(64-(to-at)) - 1
		}
		n += bits.OnesCount64(word)
	}
	return n
}

// wordAt returns the bits from a position on, the first one in the highest place: 64 of them if a byte begins
// there, otherwise those of 8 bytes. Behind them, and behind the value, it returns zeros.
func wordAt(value []byte, at int) uint64 {
	value = value[min(at/8, len(value)):]
	if len(value) < 8 {
		var last [8]byte
		copy(last[:], value)
		value = last[:]
	}
	return binary.BigEndian.Uint64(value) << (at % 8)
}

func runBitPos(c *Call) {
	want := c.int(2)
	if want&^1 != 0 {
		c.fail("ERR The bit argument must be 1 or 0.")
		return
	}
	k := c.text(1)
	switch {
	case !k.Exists():
		c.answerInt(-int(want)) // an endless row of zeros
		return
	case len(c.args) > 6:
		c.fail(errSyntax)
		return
	}
	from, to := c.bitPosRange(k.Size())
	found := -1
	c.bitPieces(k, from, to, func(piece []byte, at, from, to int) bool {
		if i := findBit(piece, from, to, want == 1); i >= 0 {
			found = at + i
		}
		return found < 0
	})
	if found < 0 && want == 0 && from < to && len(c.args) < 5 {
		found = 8 * k.Size() // without an end, zeros follow the value
	}
	c.answerInt(found)
}

// bitPosRange returns the bits among which BITPOS searches a value of n bytes.
func (c *Call) bitPosRange(n int) (from, to int) {
	s := indexRange{0, -1}
	if len(c.args) > 3 {
		s.first = c.int(3)
	}
	unit := c.bitUnit(5)
	if len(c.args) > 4 {
		s.last = c.int(4)
		if s.last < 0 { // before the first byte means the first byte
			s.last = max(s.last+int64(8*n/unit), 0)
		}
	}
	from, to = s.of(8 * n / unit)
	return from * unit, to * unit
}

// findBit returns the first bit that is set, or clear, from one position up to and without another. It
// returns -1 if there is none.
func findBit(value []byte, from, to int, set bool) int {
	for at := from; at < to; at += 64 - at%8 {
		word := wordAt(value, at)
		if !set {
			word = ^word
		}
		if found := at + bits.LeadingZeros64(word); found < min(to, at+64-at%8) {
			return found
		}
	}
	return -1
}

func runBitOp(c *Call) {
	var op func(a, b uint64) uint64
	flip := uint64(0)
	switch {
	case c.is(1, "and"):
		op = func(a, b uint64) uint64 { return a & b }
	case c.is(1, "or"):
		op = func(a, b uint64) uint64 { return a | b }
	case c.is(1, "xor"):
		op = func(a, b uint64) uint64 { return a ^ b }
	case c.is(1, "not") && len(c.args) != 4:
		c.fail("ERR BITOP NOT must be called with a single source key.")
		return
	case c.is(1, "not"):
		flip = ^flip
	default:
		c.fail(errSyntax)
		return
	}
	values, size := make([][]byte, len(c.args)-3), 0
	for i := range values {
		values[i] = c.text(3 + i).Bytes()
		size = max(size, len(values[i]))
	}
	if c.failed() {
		return
	}
	c.answerInt(size)
	if size == 0 {
		c.key(2).Delete()
		return
	}
	c.Space.Work(size * len(values)) // the same key may come again and again
	if !c.Space.Stopped() {
		c.write(c.key(2), combineBits(values, size, flip, op), 0)
	}
}

// combineBits returns size bytes: the first value with the bits of flip inverted, then changed by op with each
// further one. A shorter value is as if zeros followed it.
func combineBits(values [][]byte, size int, flip uint64, op func(a, b uint64) uint64) []byte {
	result := make([]byte, size+7) // whole words
	for at := 0; at < size; at += 8 {
		word := wordAt(values[0], 8*at) ^ flip
		for _, value := range values[1:] {
			word = op(word, wordAt(value, 8*at))
		}
		binary.BigEndian.PutUint64(result[at:], word)
	}
	return result[:size]
}
