package names

import (
	"container/list"
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
	"sort"
	"strings"
	"sync/atomic"
)

// The memory of a segment and of a block, apart from names.
const (
	segmentOverheadBytes = 256
	blockOverheadBytes   = 40
)

// segment is one cached range of key names, sorted and divided into prefix-compressed blocks. The cache loads and evicts
// whole segments. The cache's mutex guards the fields, unless they are atomic or their comment names another.
type segment struct {
	cache  *Cache
	bounds Range
	// since is the index of the oldest view for which no name is missing.
	since uint64
	// cost is Load.Cost of the load that has made the segment.
	cost int64
	// namesMax is the size above which the segment is dropped.
	namesMax int

	// blocks has at least one element. Only the first block may be empty.
	blocks []block
	// heads has the result of headOf for the first name of each block, so that a search need not visit the blocks.
	// The first element is not used.
	heads []uint64
	// prefix is what the first names of the blocks had in common when heads was computed.
	prefix string
	size   size

	// usedIn is the period of the budget in which a scan has last used the segment.
	usedIn atomic.Int64
	// isRecent is true if a scan has used the segment since eviction last considered it.
	isRecent atomic.Bool
	// wasted counts the look-ups of names that did not exist.
	wasted atomic.Int64
	// place is the segment's element in the queue of the budget, whose mutex guards it.
	place *list.Element
}

// size is the memory of a segment, and the number of its names.
type size struct{ bytes, names int }

// newSegment returns a segment with the given names, which must be sorted.
func newSegment(c *Cache, bounds Range, since uint64, names []string) *segment {
	var blocks []block
	var b block
	namesInBlock := 0
	for i, name := range names {
		if len(b) >= loadedBlockBytes && namesInBlock >= blockNamesMin {
			blocks = append(blocks, newBlock(b))
			b = b[:0]
			namesInBlock = 0
		}
		shared := 0
		if namesInBlock > 0 {
			shared = sharedBytes(names[i-1], name)
		}
		b = appendEntry(b, shared, name[shared:])
		namesInBlock++
	}
	return segmentOf(c, bounds, since, append(blocks, newBlock(b)))
}

// segmentOf returns a segment with the given blocks. It keeps no memory of its other arguments.
func segmentOf(c *Cache, bounds Range, since uint64, blocks []block) *segment {
	s := &segment{cache: c, bounds: Range{Lo: cloneBound(bounds.Lo), Hi: cloneBound(bounds.Hi)}, since: since, blocks: slices.Clone(blocks)}
	s.size.bytes = segmentOverheadBytes + len(bounds.Lo)
	if bounds.Hi != End {
		s.size.bytes += len(bounds.Hi)
	}
	for _, b := range blocks {
		s.size.bytes += cap(b) + blockOverheadBytes
		s.size.names += b.count()
	}
	s.computeHeads()
	return s
}

// cloneBound copies a bound, because it may be a small part of a large string.
func cloneBound(bound string) string {
	if bound == End {
		return End
	}
	return strings.Clone(bound)
}

func (s *segment) computeHeads() {
	s.heads = make([]uint64, len(s.blocks))
	if len(s.blocks) == 1 {
		return
	}
	lowest, highest := s.blocks[1].first(), s.blocks[len(s.blocks)-1].first()
	s.prefix = string(lowest[:sharedBytes(lowest, highest)])
	for i := 1; i < len(s.blocks); i++ {
		s.heads[i] = headOf(s.prefix, s.blocks[i].first())
	}
}

// headOf maps names to numbers that are in the same order, or equal.
func headOf[Name string | []byte](prefix string, name Name) uint64 {
	n := min(len(name), len(prefix))
	if string(name[:n]) != prefix {
		if string(name[:n]) < prefix {
			return 0
		}
		return math.MaxUint64
	}
	var word [8]byte
	copy(word[:], name[n:])
	return binary.BigEndian.Uint64(word[:])
}

// blockOf returns the position of the block in which a name belongs.
func blockOf[Name string | []byte](s *segment, name Name) int {
	head := headOf(s.prefix, name)
	return sort.Search(len(s.blocks)-1, func(i int) bool {
		if s.heads[i+1] != head {
			return s.heads[i+1] > head
		}
		return string(s.blocks[i+1].first()) > string(name)
	})
}

// insert adds a name unless the segment has it. It returns scratch, which it may have grown.
func (s *segment) insert(name []byte, scratch block) block {
	i := blockOf(s, name)
	b := s.blocks[i]
	g, exists := b.find(name)
	if exists {
		return scratch
	}
	s.size.names++
	scratch = b.appendFrom(scratch[:0], g, name)
	if g.offset+len(scratch) <= cap(b) {
		s.blocks[i] = append(b[:g.offset], scratch...)
		return scratch
	}
	scratch = slices.Insert(scratch, 0, b[:g.offset]...)
	switch count := scratch.count(); {
	case count <= blockNamesMin:
		s.setBlock(i, scratch)
	case g.offset == len(b):
		// Names often arrive in ascending order. The old block then gets no more, and should stay full.
		s.splitBlock(i, scratch, count-1)
	default:
		s.splitBlock(i, scratch, count/2)
	}
	return scratch
}

// setBlock replaces the content of a block by a copy of data.
func (s *segment) setBlock(i int, data block) {
	if len(data) <= cap(s.blocks[i]) {
		s.blocks[i] = append(s.blocks[i][:0], data...)
		return
	}
	s.size.bytes -= cap(s.blocks[i])
	s.blocks[i] = newBlock(data)
	s.size.bytes += cap(s.blocks[i])
}

// splitBlock replaces a block by two with the names of data. The second begins with the name at the given position.
func (s *segment) splitBlock(i int, data block, position int) {
	left, right := data.split(position)
	s.setBlock(i, left)
	s.blocks = slices.Insert(s.blocks, i+1, right)
	s.heads = slices.Insert(s.heads, i+1, headOf(s.prefix, right.first()))
	s.size.bytes += cap(right) + blockOverheadBytes
	if bits.OnesCount(uint(len(s.blocks))) == 1 {
		// The segment has doubled, so its old prefix may no longer tell blocks apart.
		s.computeHeads()
	}
}

// appendNames appends the first names of a range, until there are at least limit.
func (s *segment) appendNames(names []string, r Range, limit int) []string {
	first, last, step := blockOf(s, r.Lo), blockOf(s, r.Hi), 1
	if r.Reverse {
		first, last, step = last, first, -1
	}
	for i := first; i != last+step && len(names) < limit; i += step {
		names = s.blocks[i].appendNames(names, r)
	}
	return names
}
