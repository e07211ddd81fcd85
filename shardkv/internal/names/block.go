package names

import (
	"encoding/binary"
	"slices"
)

const (
	// blockBytes is the usual capacity of a block. It is fixed, so that most inserts allocate nothing.
	blockBytes = 256
	// loadedBlockBytes is the size at which a load begins a new block. It leaves room for some inserts.
	loadedBlockBytes = 200
	// blockNamesMin is the number of names below which a full block grows instead of being split. Long names could
	// otherwise share nothing.
	blockNamesMin = 8
)

// block holds sorted key names of the cache, with prefix compression. Each entry has the number of bytes that it shares with
// the previous name (uvarint), the length of the rest (uvarint), and that rest, its tail.
type block []byte

// newBlock returns a block with a copy of data, and room to grow.
func newBlock(data []byte) block {
	size := blockBytes
	if len(data) > size {
		size = len(data) + len(data)/4
	}
	return append(slices.Grow(block(nil), size), data...)
}

// cut decodes the first entry of b, which must not be empty.
func (b block) cut() (shared int, tail []byte, others block) {
	if b[0]|b[1] < 0x80 {
		end := 2 + int(b[1])
		return int(b[0]), b[2:end], b[end:]
	}
	sharedBytes, n := binary.Uvarint(b)
	tailBytes, m := binary.Uvarint(b[n:])
	end := n + m + int(tailBytes)
	return int(sharedBytes), b[n+m : end], b[end:]
}

// first returns the first name of a block that is not empty.
func (b block) first() []byte {
	_, name, _ := b.cut()
	return name
}

func (b block) count() (n int) {
	for ; len(b) > 0; n++ {
		_, _, b = b.cut()
	}
	return n
}

func appendEntry[Name string | []byte](b block, shared int, tail Name) block {
	b = binary.AppendUvarint(b, uint64(shared))
	b = binary.AppendUvarint(b, uint64(len(tail)))
	return append(b, tail...)
}

func sharedBytes[Name string | []byte](a, b Name) int {
	n := min(len(a), len(b))
	for i := range n {
		if a[i] != b[i] {
			return i
		}
	}
	return n
}

// gap is the place in a block where a new name belongs.
type gap struct {
	// offset is where the next higher name begins, or the length of the block.
	offset int
	// sharedBefore is what the new name shares with the name before it.
	sharedBefore int
	// sharedAfter is what the new name shares with the next higher name, beyond what that already omits.
	sharedAfter int
}

// find returns where a name belongs. It compares only the tails of names, and decodes none.
func (b block) find(name []byte) (g gap, exists bool) {
	for rest := b; len(rest) > 0; g.offset = len(b) - len(rest) {
		shared, tail, others := rest.cut()
		if shared < g.sharedBefore {
			break
		}
		if shared == g.sharedBefore {
			wanted := name[shared:]
			n := sharedBytes(tail, wanted)
			if n == len(wanted) || (n < len(tail) && tail[n] > wanted[n]) {
				g.sharedAfter = n
				return g, n == len(tail)
			}
			g.sharedBefore += n
		}
		rest = others
	}
	return g, false
}

// appendFrom appends what follows the gap once the name is inserted there, starting with the name itself.
func (b block) appendFrom(buf block, g gap, name []byte) block {
	buf = appendEntry(buf, g.sharedBefore, name[g.sharedBefore:])
	if g.offset == len(b) {
		return buf
	}
	shared, tail, others := b[g.offset:].cut()
	return append(appendEntry(buf, shared+g.sharedAfter, tail[g.sharedAfter:]), others...)
}

// split divides a block before the name with the given position. left shares the memory of b.
func (b block) split(position int) (left, right block) {
	var nameBuf [128]byte
	var rightBuf [blockBytes]byte
	name := nameBuf[:0]
	for rest := b; ; position-- {
		shared, tail, others := rest.cut()
		name = append(name[:shared], tail...)
		if position == 0 {
			return b[:len(b)-len(rest)], newBlock(append(appendEntry(rightBuf[:0], 0, name), others...))
		}
		rest = others
	}
}

// appendNames appends the names of the block that are in a range, in the order of the range. They share one allocation.
func (b block) appendNames(names []string, r Range) []string {
	var nameBuf [128]byte
	var textBuf [2048]byte
	var endsBuf [64]int
	name, text, ends := nameBuf[:0], textBuf[:0], endsBuf[:0]
	for len(b) > 0 {
		shared, tail, others := b.cut()
		name = append(name[:shared], tail...)
		b = others
		if string(name) >= r.Hi {
			break
		}
		if string(name) >= r.Lo {
			text = append(text, name...)
			ends = append(ends, len(text))
		}
	}
	all, begin := string(text), 0
	for _, end := range ends {
		names = append(names, all[begin:end])
		begin = end
	}
	if r.Reverse {
		slices.Reverse(names[len(names)-len(ends):])
	}
	return names
}
