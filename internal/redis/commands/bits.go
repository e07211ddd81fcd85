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

// redisStringBytesMax is the maximum length of a string in Redis. Any bit below this limit can be read. Bits past the
// end of the string are 0.
const redisStringBytesMax = 512 << 20

// bitOffset parses the offset of a bit.
func (c *Call) bitOffset(b []byte) int {
	n := c.parseInt(b, errBitOffset)
	if n < 0 || n >= 8*redisStringBytesMax {
		c.fail(errBitOffset)
		return 0
	}
	return int(n)
}

// bitAt returns one bit of value, or 0 past its end. Bit 0 is the most significant bit of the first byte.
func bitAt(value []byte, offset int) int {
	if offset/8 >= len(value) {
		return 0
	}
	return int(value[offset/8]>>(7-offset%8)) & 1
}

func runGetBit(c *Call) {
	offset := c.bitOffset(c.arg(2))
	c.answerInt(bitAt(c.stringKey(1).Part(offset/8, offset/8+1), offset%8))
}

func runSetBit(c *Call) {
	offset := c.bitOffset(c.arg(2))
	newBit := c.parseInt(c.arg(3), errNotBit)
	if newBit&^1 != 0 {
		c.fail(errNotBit)
	}
	k := c.stringKey(1)
	if c.failed() {
		return
	}
	part := k.Part(offset/8, offset/8+1)
	oldBit := bitAt(part, offset%8)
	c.answerInt(oldBit)
	if oldBit == int(newBit) && len(part) > 0 {
		return
	}
	newByte := append(slices.Clone(part), 0)[:1]
	newByte[0] ^= byte(oldBit^int(newBit)) << (7 - offset%8)
	c.overwrite(k, offset/8, newByte)
}

// bitUnit parses the optional BYTE or BIT in argument i, and returns the size of the unit in bits.
func (c *Call) bitUnit(i int) int {
	if c.argIs(i, "bit") {
		return 1
	}
	if i < len(c.args) && !c.argIs(i, "byte") {
		c.fail(errSyntax)
	}
	return 8
}

func runBitCount(c *Call) {
	k := c.stringKey(1)
	switch {
	case !k.Exists():
		// Redis does not validate the other arguments if the key is absent.
		c.answerInt(0)
		return
	case len(c.args) == 2:
		c.answerInt(c.countBits(k, 0, 8*k.Size()))
		return
	case len(c.args) == 3 || len(c.args) > 5:
		c.fail(errSyntax)
		return
	}
	indexes := c.indexRangeArg(2)
	if indexes.first < 0 && indexes.last < 0 && indexes.first > indexes.last {
		// Redis does not validate the unit for such a range.
		c.answerInt(0)
		return
	}
	unit := c.bitUnit(4)
	from, to := indexes.resolveClamped(8 * k.Size() / unit)
	c.answerInt(c.countBits(k, from*unit, to*unit))
}

// eachBitPiece visits the bit range [from, to) of a string in pieces, until visit returns false. The function visit
// gets each piece, the piece's bit offset in the string, and the bit range within the piece.
func (c *Call) eachBitPiece(k *keyspace.Key, from, to int, visit func(piece []byte, pieceOffset, from, to int) bool) {
	const pieceBitsMax = 8 * 64 << 10
	for shouldContinue := true; shouldContinue && from < to && !c.Space.Stopped(); {
		pieceOffset := from &^ 7
		end := min(to, pieceOffset+pieceBitsMax)
		shouldContinue = visit(k.Part(pieceOffset/8, (end+7)/8), pieceOffset, from-pieceOffset, end-pieceOffset)
		from = end
	}
}

func (c *Call) countBits(k *keyspace.Key, from, to int) (n int) {
	c.eachBitPiece(k, from, to, func(piece []byte, _, from, to int) bool {
		n += countBits(piece, from, to)
		return true
	})
	return n
}

// countBits counts the set bits in the bit range [from, to).
func countBits(value []byte, from, to int) int {
	n := 0
	for offset := from; offset < to; offset += 64 - offset%8 {
		word := wordAt(value, offset)
		if offset+64-offset%8 > to {
			word &^= 1<<(64-(to-offset)) - 1
		}
		n += bits.OnesCount64(word)
	}
	return n
}

// wordAt loads 8 bytes and shifts them so that the bit at the given offset is the most significant. The result has
// 64-offset%8 bits of the value, followed by zeros. Bits past the end of the value are zero too.
func wordAt(value []byte, offset int) uint64 {
	value = value[min(offset/8, len(value)):]
	if len(value) < 8 {
		var last [8]byte
		copy(last[:], value)
		value = last[:]
	}
	return binary.BigEndian.Uint64(value) << (offset % 8)
}

func runBitPos(c *Call) {
	wantBit := c.intArg(2)
	if wantBit&^1 != 0 {
		c.fail("ERR The bit argument must be 1 or 0.")
		return
	}
	k := c.stringKey(1)
	switch {
	case !k.Exists():
		// An absent key acts as an infinite string of zeros: the reply is 0 for the bit 0, and -1 for the bit 1.
		c.answerInt(-int(wantBit))
		return
	case len(c.args) > 6:
		c.fail(errSyntax)
		return
	}
	from, to := c.bitPosRange(k.Size())
	foundOffset := -1
	c.eachBitPiece(k, from, to, func(piece []byte, pieceOffset, from, to int) bool {
		if i := findBit(piece, from, to, wantBit == 1); i >= 0 {
			foundOffset = pieceOffset + i
		}
		return foundOffset < 0
	})
	if foundOffset < 0 && wantBit == 0 && from < to && len(c.args) < 5 {
		// If no end is given, the string is treated as padded with zeros.
		foundOffset = 8 * k.Size()
	}
	c.answerInt(foundOffset)
}

// bitPosRange returns the bit range that BITPOS searches in a value of n bytes.
func (c *Call) bitPosRange(n int) (from, to int) {
	indexes := indexRange{0, -1}
	if len(c.args) > 3 {
		indexes.first = c.intArg(3)
	}
	unit := c.bitUnit(5)
	if len(c.args) > 4 {
		indexes.last = c.intArg(4)
		// An end before the start of the string is clamped to 0.
		if indexes.last < 0 {
			indexes.last = max(indexes.last+int64(8*n/unit), 0)
		}
	}
	from, to = indexes.resolve(8 * n / unit)
	return from * unit, to * unit
}

// findBit returns the offset of the first bit in [from, to) that is set, or that is clear if wantSet is false. It
// returns -1 if there is none.
func findBit(value []byte, from, to int, wantSet bool) int {
	for offset := from; offset < to; offset += 64 - offset%8 {
		word := wordAt(value, offset)
		if !wantSet {
			word = ^word
		}
		if foundOffset := offset + bits.LeadingZeros64(word); foundOffset < min(to, offset+64-offset%8) {
			return foundOffset
		}
	}
	return -1
}

func runBitOp(c *Call) {
	var op func(a, b uint64) uint64
	flipMask := uint64(0)
	switch {
	case c.argIs(1, "and"):
		op = func(a, b uint64) uint64 { return a & b }
	case c.argIs(1, "or"):
		op = func(a, b uint64) uint64 { return a | b }
	case c.argIs(1, "xor"):
		op = func(a, b uint64) uint64 { return a ^ b }
	case c.argIs(1, "not") && len(c.args) != 4:
		c.fail("ERR BITOP NOT must be called with a single source key.")
		return
	case c.argIs(1, "not"):
		flipMask = ^flipMask
	default:
		c.fail(errSyntax)
		return
	}
	values := make([][]byte, len(c.args)-3)
	size := 0
	for i := range values {
		values[i] = c.stringKey(3 + i).Bytes()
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
	// Charge for each argument, because the same key may be named many times.
	c.Space.Work(size * len(values))
	if !c.Space.Stopped() {
		c.write(c.key(2), combineBits(values, size, flipMask, op), 0 /* expires */)
	}
}

// combineBits XORs the first value with flipMask, and then combines it with each other value using op. All values are
// padded with zeros to size bytes.
func combineBits(values [][]byte, size int, flipMask uint64, op func(a, b uint64) uint64) []byte {
	// Leave room to write the last word in full.
	result := make([]byte, size+7)
	for offset := 0; offset < size; offset += 8 {
		word := wordAt(values[0], 8*offset) ^ flipMask
		for _, value := range values[1:] {
			word = op(word, wordAt(value, 8*offset))
		}
		binary.BigEndian.PutUint64(result[offset:], word)
	}
	return result[:size]
}
