package keyspace

import (
	"encoding/binary"
	"slices"
	"sort"
)

// Stream is the value of a stream: entries in the order of their IDs, and groups of consumers. It may be
// empty.
//
// Stored as:
//
//	last ID, highest deleted ID   each a time and a number (uvarint)
//	entries added so far          uvarint
//	number of groups              uvarint
//	groups                        each an item, see streamgroup.go
//	blocks                        each: first ID, last ID, number of entries (uvarint), entries (an item)
//
// An entry in a block is encoded as its time relative to the block's first ID, its sequence number (both uvarint), and
// one item that contains its fields and values as nested items. Adding an entry changes only the last block. Other
// blocks and unused groups are copied without being decoded. If the stream outgrows one record, a tree of pages
// replaces the blocks, and the body begins with that tree's header.
type Stream struct {
	StreamCounters
	key *Key
	// groups is sorted by name.
	groups []*Group
	// large holds the entries if they are stored in pages. Otherwise it is nil, and they are in blocks.
	large  *largeValue
	blocks []block
	// length is the number of entries in blocks.
	length int

	// lastBlock holds the entry count and the size of the last block. It is used only if the stream has pages.
	lastBlock [2]int
}

// StreamCounters is the metadata of a stream that outlives its entries.
type StreamCounters struct {
	// LastID is the last ID that was assigned. New entries must have higher IDs.
	LastID EntryID
	// DeletedID is the highest ID that Delete has removed.
	DeletedID EntryID
	// Added is the number of entries that were ever added.
	Added uint64
}

// Entry is an entry of a stream.
type Entry struct {
	ID   EntryID
	body []byte
}

// block is a run of consecutive entries. It is never empty.
type block struct {
	first, last EntryID
	count       int
	// body is append-only, because decoded entries point into it.
	body []byte
}

// A block that has reached one of these limits gets no more entries. Approximate trimming removes whole
// blocks. Redis has the same defaults.
const (
	blockEntriesMax = 100
	blockBytesMax   = 4096
)

// entryWorkBytes estimates the memory that an entry takes in a reply, excluding its fields and values.
const entryWorkBytes = 256

// Stream returns the key's value as a stream, an empty one if the key does not exist. The key must be a
// stream or absent.
func (k *Key) Stream() *Stream { return open(k, KindStream, decodeStream) }

func decodeStream(k *Key, body []byte) *Stream {
	s := &Stream{key: k}
	r := reader{rest: body}
	if k.pagesID != 0 {
		s.large = decodeHead(k, &r)
		s.lastBlock = [2]int{int(r.number()), int(r.number())}
	}
	s.LastID = r.id(0)
	s.DeletedID = r.id(0)
	s.Added = r.number()
	for n := r.number(); n > 0 && !r.failed; n-- {
		if g := newStoredGroup(s, r.item()); g != nil {
			s.groups = append(s.groups, g)
		}
	}
	var last EntryID
	for len(r.rest) > 0 {
		b := block{first: r.id(0), last: r.id(0)}
		n := r.number()
		b.body = r.item()
		if r.failed || n == 0 || n > uint64(len(b.body)) || b.first.Compare(last) <= 0 || b.last.Compare(b.first) < 0 {
			break
		}
		b.count = int(n)
		last = b.last
		s.blocks = append(s.blocks, b)
		s.length += b.count
	}
	return s
}

func (s *Stream) encode() []byte {
	size := 128
	for _, g := range s.groups {
		size += len(g.encoded()) + 8
	}
	for i := range s.blocks {
		size += len(s.blocks[i].body) + 48
	}
	b := make([]byte, 0, size)
	if s.large != nil {
		b = s.large.first.encode(s.large.pages.encode())
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.lastBlock[0])), uint64(s.lastBlock[1]))
	}
	b = appendID(appendID(b, s.LastID, 0), s.DeletedID, 0)
	b = binary.AppendUvarint(b, s.Added)
	b = binary.AppendUvarint(b, uint64(len(s.groups)))
	for _, g := range s.groups {
		b = appendItem(b, g.encoded())
	}
	for i := range s.blocks {
		block := &s.blocks[i]
		b = appendID(appendID(b, block.first, 0), block.last, 0)
		b = binary.AppendUvarint(b, uint64(block.count))
		b = appendItem(b, block.body)
	}
	return b
}

func (s *Stream) isGone() bool { return false }

// Len is the number of entries.
func (s *Stream) Len() int {
	if s.large != nil {
		return s.large.first.count
	}
	return s.length
}

// Blocks returns the number of blocks. It is an estimate if the stream has pages.
func (s *Stream) Blocks() int {
	if s.large != nil {
		return (s.Len() + blockEntriesMax - 1) / blockEntriesMax
	}
	return len(s.blocks)
}

// FirstID is the lowest ID of an entry, zero if there are none.
func (s *Stream) FirstID() EntryID {
	if s.large != nil {
		return s.entries().idAt(0)
	}
	if len(s.blocks) == 0 {
		return EntryID{}
	}
	return s.blocks[0].first
}

// TopID is the highest ID of an entry, zero if there are none. LastID is higher if the newest entries were deleted.
func (s *Stream) TopID() EntryID {
	if s.large != nil {
		return s.entries().idAt(s.Len() - 1)
	}
	if len(s.blocks) == 0 {
		return EntryID{}
	}
	return s.blocks[len(s.blocks)-1].last
}

// SetCounters replaces the counters. LastID must not be below TopID.
func (s *Stream) SetCounters(c StreamCounters) {
	s.key.touch()
	s.StreamCounters = c
}

// Add adds an entry, whose ID must be above LastID. fields holds alternating names and values.
func (s *Stream) Add(id EntryID, fields [][]byte) {
	s.key.touch()
	var body []byte
	for _, f := range fields {
		body = appendItem(body, f)
	}
	s.LastID = id
	s.Added++
	if s.large != nil {
		s.addLarge(Entry{id, body})
		return
	}
	if n := len(s.blocks); n == 0 || s.blocks[n-1].isFull(len(body)) {
		s.blocks = append(s.blocks, block{})
		defer s.moveToPagesIfLarge()
	}
	s.blocks[len(s.blocks)-1].add(Entry{id, body})
	s.length++
}

// Delete removes an entry. It reports whether there was one.
func (s *Stream) Delete(id EntryID) bool {
	if s.large != nil {
		exists := s.entries().delete(id)
		if exists && id.Compare(s.DeletedID) > 0 {
			s.DeletedID = id
		}
		return exists
	}
	i := s.seek(id)
	if i == len(s.blocks) {
		return false
	}
	remainder := s.blocks[i].without(func(e Entry) bool { return e.ID == id })
	if remainder.count == s.blocks[i].count {
		return false
	}
	s.key.touch()
	s.replace(i, remainder)
	if id.Compare(s.DeletedID) > 0 {
		s.DeletedID = id
	}
	return true
}

// replace replaces block i with the given block. If that one is empty, it removes block i.
func (s *Stream) replace(i int, newBlock block) {
	s.length += newBlock.count - s.blocks[i].count
	if newBlock.count == 0 {
		s.blocks = slices.Delete(s.blocks, i, i+1)
		return
	}
	s.blocks[i] = newBlock
}

// Trim removes up to n of the oldest entries, and returns how many it removed. If wholeBlocks is true, it removes only
// whole blocks, and at most limit entries. A limit of 0 means unlimited.
func (s *Stream) Trim(n int, wholeBlocks bool, limit int) (removedCount int) {
	if s.large != nil {
		return s.trim(n, wholeBlocks, limit)
	}
	dropBlocks := 0
	for ; dropBlocks < len(s.blocks); dropBlocks++ {
		newCount := removedCount + s.blocks[dropBlocks].count
		exceedsLimit := wholeBlocks && limit > 0 && newCount > limit
		if newCount > n || exceedsLimit {
			break
		}
		removedCount = newCount
	}
	if removedCount == 0 && (wholeBlocks || n <= 0) {
		return 0
	}
	s.key.touch()
	s.blocks = slices.Delete(s.blocks, 0, dropBlocks)
	s.length -= removedCount
	if remaining := n - removedCount; !wholeBlocks && remaining > 0 && len(s.blocks) > 0 {
		s.replace(0, s.blocks[0].without(func(Entry) bool {
			remaining--
			return remaining >= 0
		}))
		removedCount = n
	}
	return removedCount
}

// Before returns the number of entries whose ID is lower than id.
func (s *Stream) Before(id EntryID) (n int) {
	if s.large != nil {
		return s.entries().countBefore(id)
	}
	i := s.seek(id)
	for _, b := range s.blocks[:i] {
		n += b.count
	}
	if i < len(s.blocks) {
		for _, e := range s.blocks[i].entries() {
			if e.ID.Compare(id) < 0 {
				n++
			}
		}
	}
	return n
}

// seek returns the index of the first block whose last ID is at least id, or len(s.blocks) if there is none.
func (s *Stream) seek(id EntryID) int {
	return sort.Search(len(s.blocks), func(i int) bool { return s.blocks[i].last.Compare(id) >= 0 })
}

// Has reports whether an entry exists.
func (s *Stream) Has(id EntryID) bool {
	_, exists := s.Get(id)
	return exists
}

// Get returns an entry.
func (s *Stream) Get(id EntryID) (entry Entry, exists bool) {
	s.Each(id, id, false /* backwards */, func(e Entry) bool {
		entry, exists = e, true
		return false
	})
	return entry, exists
}

// Each visits the entries in the ID range [from, to], in either direction, until visit returns false or the program is
// stopped. visit must not add or remove entries.
func (s *Stream) Each(from, to EntryID, backwards bool, visit func(Entry) bool) {
	if s.large != nil {
		s.entries().visit(from, to, backwards, func(e Entry) bool {
			s.key.space.Work(len(e.body) + entryWorkBytes)
			return visit(e) && !s.key.space.Stopped()
		})
		return
	}
	i := s.seek(from)
	step := 1
	if backwards {
		step = -1
		i = s.seek(to)
		if i == len(s.blocks) || s.blocks[i].first.Compare(to) > 0 {
			i--
		}
	}
	for ; i >= 0 && i < len(s.blocks) && s.blocks[i].last.Compare(from) >= 0 && s.blocks[i].first.Compare(to) <= 0; i += step {
		entries := s.blocks[i].entries()
		if backwards {
			slices.Reverse(entries)
		}
		for _, e := range entries {
			if e.ID.Compare(from) < 0 || e.ID.Compare(to) > 0 {
				continue
			}
			s.key.space.Work(len(e.body) + entryWorkBytes)
			if !visit(e) || s.key.space.Stopped() {
				return
			}
		}
	}
}

func (b *block) isFull(entryBytes int) bool {
	return b.count >= blockEntriesMax || len(b.body)+entryBytes >= blockBytesMax
}

func (b *block) add(e Entry) {
	if b.count == 0 {
		b.first = e.ID
	}
	b.last = e.ID
	b.count++
	b.body = appendItem(appendID(b.body, e.ID, b.first.Time), e.body)
}

func (b *block) entries() []Entry {
	entries := make([]Entry, 0, min(b.count, blockEntriesMax))
	r := reader{rest: b.body}
	for len(r.rest) > 0 {
		e := Entry{r.id(b.first.Time), r.item()}
		if r.failed {
			break
		}
		entries = append(entries, e)
	}
	return entries
}

// without returns a copy of the block without the entries for which the function shouldDrop returns true.
func (b *block) without(shouldDrop func(Entry) bool) (rest block) {
	for _, e := range b.entries() {
		if !shouldDrop(e) {
			rest.add(e)
		}
	}
	return rest
}

// Fields returns the entry's alternating names and values.
func (e Entry) Fields() (fields [][]byte) {
	for r := (reader{rest: e.body}); len(r.rest) > 0 && !r.failed; {
		fields = append(fields, r.item())
	}
	return fields
}
