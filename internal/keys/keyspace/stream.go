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
// An entry in a block is its time minus that of the block's first ID, its number (both uvarint), and an item
// with its fields and values, which are items. A new entry changes only the last block. Other blocks, and
// groups that are not needed, are copied as they are. If there is too much for one record, the entries are in pages
// instead, and the pages' head stands before all this.
type Stream struct {
	StreamCounters
	key    *Key
	groups []*Group // by name
	large  *large   // nil if there are blocks instead
	blocks []block
	length int

	lastBlock [2]int // if there are pages: entries and bytes of the last block
}

// StreamCounters is what a stream remembers of entries, even if they are gone.
type StreamCounters struct {
	LastID    EntryID // new entries have higher IDs
	DeletedID EntryID // the highest ID that Delete has removed
	Added     uint64  // how many entries were added
}

// Entry is an entry of a stream.
type Entry struct {
	ID   EntryID
	body []byte
}

// block is a part of a stream. It is never empty.
type block struct {
	first, last EntryID
	count       int
	body        []byte // may be appended to, but not changed otherwise: entries point into it
}

// A block that has reached one of these limits gets no more entries. Approximate trimming removes whole
// blocks. Redis has the same defaults.
const (
	blockEntriesMax = 100
	blockBytesMax   = 4096
)

// entryWork is about how much memory it takes to reply an entry, besides its text.
const entryWork = 256

// Stream returns the key's value as a stream, an empty one if the key does not exist. The key must be a
// stream or absent.
func (k *Key) Stream() *Stream { return open(k, KindStream, decodeStream) }

func decodeStream(k *Key, body []byte) *Stream {
	s, r := &Stream{key: k}, reader{rest: body}
	if k.pages != 0 {
		s.large = newHead(k, &r)
		s.lastBlock = [2]int{int(r.number()), int(r.number())}
	}
	s.LastID, s.DeletedID, s.Added = r.id(0), r.id(0), r.number()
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
		b.count, last = int(n), b.last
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

func (s *Stream) gone() bool { return false }

// Len is the number of entries.
func (s *Stream) Len() int {
	if s.large != nil {
		return s.large.first.count
	}
	return s.length
}

// Blocks is the number of parts in which the entries are stored.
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

// TopID is the highest ID of an entry, zero if there are none. LastID is higher if entries were deleted.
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

// Add adds an entry, whose ID must be above LastID. fields are names and values in turn.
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
	if n := len(s.blocks); n == 0 || s.blocks[n-1].full(len(body)) {
		s.blocks = append(s.blocks, block{})
		defer s.grow()
	}
	s.blocks[len(s.blocks)-1].add(Entry{id, body})
	s.length++
}

// Delete removes an entry. It reports whether there was one.
func (s *Stream) Delete(id EntryID) bool {
	if s.large != nil {
		there := s.entries().delete(id)
		if there && id.Compare(s.DeletedID) > 0 {
			s.DeletedID = id
		}
		return there
	}
	i := s.seek(id)
	if i == len(s.blocks) {
		return false
	}
	rest := s.blocks[i].without(func(e Entry) bool { return e.ID == id })
	if rest.count == s.blocks[i].count {
		return false
	}
	s.key.touch()
	s.replace(i, rest)
	if id.Compare(s.DeletedID) > 0 {
		s.DeletedID = id
	}
	return true
}

// replace puts what is left of a block in its place.
func (s *Stream) replace(i int, rest block) {
	s.length += rest.count - s.blocks[i].count
	if rest.count == 0 {
		s.blocks = slices.Delete(s.blocks, i, i+1)
		return
	}
	s.blocks[i] = rest
}

// Trim removes the n oldest entries. With whole it removes only whole blocks, and stops before it has removed
// more than limit, if limit is not 0. It returns how many it has removed.
func (s *Stream) Trim(n int, whole bool, limit int) (removed int) {
	if s.large != nil {
		return s.trim(n, whole, limit)
	}
	drop := 0
	for ; drop < len(s.blocks); drop++ {
		next := removed + s.blocks[drop].count
		if next > n || whole && limit > 0 && next > limit {
			break
		}
		removed = next
	}
	if removed == 0 && (whole || n <= 0) {
		return 0
	}
	s.key.touch()
	s.blocks = slices.Delete(s.blocks, 0, drop)
	s.length -= removed
	if left := n - removed; !whole && left > 0 && len(s.blocks) > 0 {
		s.replace(0, s.blocks[0].without(func(Entry) bool { left--; return left >= 0 }))
		removed = n
	}
	return removed
}

// Before is the number of entries with lower IDs.
func (s *Stream) Before(id EntryID) (n int) {
	if s.large != nil {
		return s.entries().before(id)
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

// seek is where the first block is that ends with id or later; the number of blocks if there is none.
func (s *Stream) seek(id EntryID) int {
	return sort.Search(len(s.blocks), func(i int) bool { return s.blocks[i].last.Compare(id) >= 0 })
}

// Has reports whether an entry exists.
func (s *Stream) Has(id EntryID) bool {
	_, there := s.Get(id)
	return there
}

// Get returns an entry.
func (s *Stream) Get(id EntryID) (found Entry, there bool) {
	s.Each(id, id, false, func(e Entry) bool { found, there = e, true; return false })
	return found, there
}

// Each visits the entries between two IDs, which are included, or backwards, until visit returns false.
// visit must not add or remove entries. If the program has read too much, Each stops.
func (s *Stream) Each(from, to EntryID, backwards bool, visit func(Entry) bool) {
	if s.large != nil {
		s.entries().visit(from, to, backwards, func(e Entry) bool {
			s.key.space.Work(len(e.body) + entryWork)
			return visit(e) && !s.key.space.Stopped()
		})
		return
	}
	i, step := s.seek(from), 1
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
			s.key.space.Work(len(e.body) + entryWork)
			if !visit(e) || s.key.space.Stopped() {
				return
			}
		}
	}
}

func (b *block) full(more int) bool {
	return b.count >= blockEntriesMax || len(b.body)+more >= blockBytesMax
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
	entries, r := make([]Entry, 0, min(b.count, blockEntriesMax)), reader{rest: b.body}
	for len(r.rest) > 0 {
		e := Entry{r.id(b.first.Time), r.item()}
		if r.failed {
			break
		}
		entries = append(entries, e)
	}
	return entries
}

// without returns a copy of the block without some entries.
func (b *block) without(drop func(Entry) bool) (rest block) {
	for _, e := range b.entries() {
		if !drop(e) {
			rest.add(e)
		}
	}
	return rest
}

// Fields returns the names and values of the entry in turn.
func (e Entry) Fields() (fields [][]byte) {
	for r := (reader{rest: e.body}); len(r.rest) > 0 && !r.failed; {
		fields = append(fields, r.item())
	}
	return fields
}
