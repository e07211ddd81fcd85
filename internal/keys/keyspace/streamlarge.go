package keyspace

import "encoding/binary"

// entryTree holds the entries of a large stream, in a B-tree that is keyed by ID. The tree's nodes are separate records,
// called pages. A small stream instead keeps blocks of consecutive entries in its key's record.
type entryTree struct{ *tree }

const idBytes = 16

func idKey(id EntryID) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, idBytes), id.Time), id.Number)
}

// A stream with pages has no real blocks, but it remembers where they would begin, because approximate trimming stops
// only there. The first byte of a stored entry says whether the entry begins a block.
var withinBlock, blockStart = []byte{0}, []byte{1}

// id decodes a key that idKey has made.
func (e element) id() EntryID {
	if len(e.key) != idBytes {
		return EntryID{}
	}
	return EntryID{binary.BigEndian.Uint64(e.key), binary.BigEndian.Uint64(e.key[8:])}
}

func (e element) entry() Entry {
	if len(e.value) == 0 {
		return Entry{}
	}
	return Entry{e.id(), e.value[1:]}
}

func (e element) startsBlock() bool { return len(e.value) > 0 && e.value[0] == blockStart[0] }

// idAt is the ID at a rank, zero if there is none.
func (t *tree) idAt(rank int) EntryID {
	e, _ := t.at(rank).element()
	return e.id()
}

func (s entryTree) add(e Entry, startsBlock bool) {
	marker := withinBlock
	if startsBlock {
		marker = blockStart
	}
	s.push(element{key: idKey(e.ID), value: append(marker[:1:1], e.body...)})
}

func (s entryTree) delete(id EntryID) bool {
	pos, exists := s.find(idKey(id))
	if !exists {
		return false
	}
	e, _ := pos.element()
	rank := s.rank(pos)
	s.remove(pos)
	if !e.startsBlock() {
		return true
	}
	// The deleted entry began a block, so move that mark to the next entry.
	pos = s.at(rank)
	if next, ok := pos.element(); ok && !next.startsBlock() {
		s.replace(pos, append(blockStart[:1:1], next.value[min(1, len(next.value)):]...))
	}
	return true
}

func (s entryTree) countBefore(id EntryID) int {
	pos, _ := s.find(idKey(id))
	return s.rank(pos)
}

// trim implements Trim for a stream that has pages.
func (s *Stream) trim(n int, wholeBlocks bool, limit int) int {
	n = min(n, s.Len())
	if wholeBlocks {
		if limit > 0 {
			n = min(n, limit)
		}
		for ; n > 0 && n < s.Len(); n-- {
			if e, _ := s.entries().at(n).element(); e.startsBlock() {
				break
			}
		}
	}
	s.entries().removeSpan(0, n)
	return max(n, 0)
}

func (s entryTree) visit(from, to EntryID, backwards bool, visit func(Entry) bool) {
	first := s.countBefore(from)
	if backwards {
		first = s.countBefore(to)
		if first == s.count || s.idAt(first) != to {
			first--
		}
	}
	if first < 0 || first >= s.count {
		return
	}
	s.each(s.at(first), backwards, func(e element) bool {
		entry := e.entry()
		return entry.ID.Compare(from) >= 0 && entry.ID.Compare(to) <= 0 && visit(entry)
	})
}

// pages returns the stream's pages, or a placeholder that allocates none if the stream is still small.
func (s *Stream) pages() *pages {
	if s.large != nil {
		return s.large.pages
	}
	return &pages{owner: s.key}
}

// moveToPagesIfLarge moves the entries and the groups' pending entries to pages if they no longer fit in the key's
// record.
func (s *Stream) moveToPagesIfLarge() {
	if s.large != nil || !s.key.canHavePages() || s.recordBytes() <= inlineBytesMax {
		return
	}
	s.large = newLarge(s.key)
	for i := range s.blocks {
		for n, e := range s.blocks[i].entries() {
			s.entries().add(e, n == 0)
		}
		s.lastBlock = [2]int{s.blocks[i].count, len(s.blocks[i].body)}
	}
	s.blocks = nil
	s.length = 0
	for _, g := range s.Groups() {
		g.touch()
		pending := g.pending.root.elements
		g.pending = newTree(s.large.pages)
		for _, e := range pending {
			g.pending.push(e)
		}
	}
}

// recordBytes estimates how many bytes of the key's record moveToPagesIfLarge could move to pages.
func (s *Stream) recordBytes() (size int) {
	for i := range s.blocks {
		size += len(s.blocks[i].body)
	}
	for _, g := range s.groups {
		size += len(g.stored)
		if g.stored == nil {
			size += g.pending.bytes
		}
	}
	return size
}

// addLarge adds an entry to the last block, or begins another one.
func (s *Stream) addLarge(e Entry) {
	startsBlock := s.Len() == 0 || s.lastBlock[0] >= blockEntriesMax || s.lastBlock[1]+len(e.body) >= blockBytesMax
	if startsBlock {
		s.lastBlock = [2]int{}
	}
	s.lastBlock[0]++
	// An ID takes about 2 bytes in a block.
	s.lastBlock[1] += itemBytes(e.body) + 2
	s.entries().add(e, startsBlock)
}

func (s *Stream) entries() entryTree { return entryTree{s.large.first} }

func (s *Stream) size() int {
	size := s.large.size()
	for _, g := range s.Groups() {
		size += g.pending.bytes
	}
	return size
}

func (s *Stream) copyTo(dst *Key) {
	dstStream := dst.Stream()
	s.Each(EntryID{}, MaxEntryID, false /* backwards */, func(e Entry) bool {
		dstStream.Add(e.ID, e.Fields())
		return true
	})
	dstStream.SetCounters(s.StreamCounters)
	for _, g := range s.Groups() {
		dstStream.RestoreGroup(g.Value())
	}
}
