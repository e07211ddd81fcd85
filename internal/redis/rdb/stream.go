package rdb

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Stream is the value of a stream. In a payload it is:
//
//	nodes          each: the ID of the node (16 bytes) and a listpack with entries, both strings
//	entries        their number
//	last ID        IDs are a time and a number, unless 16 bytes are mentioned
//	first ID       not in typeStream, like the next two
//	highest deleted ID
//	entries added
//	groups         each: name, last ID, entries read (not in typeStream), pending entries, consumers
//
// A pending entry is its ID (16 bytes), the time of the last delivery (8 bytes, little-endian), and the number
// of deliveries. A consumer is its name, when it was seen (8 bytes), and the IDs of its pending entries (16 bytes
// each). Before all lists stands their length. Numbers are written like lengths.
//
// Later types have more, which is read and dropped:
//
//	typeStream3    of each consumer: when it last got an entry (8 bytes), behind when it was seen
//	typeStream4    at the end, what XADD IDMP remembers: two settings; producers, each with a name and a list of a
//	               string and an ID; two counters
//	typeStream5    behind the consumers of a group: the IDs (16 bytes) that XNACK has left pending without a consumer
//
// The listpack of a node has the number of its entries, of deleted entries among them, and of common fields;
// these fields; and 0. Then of each entry: flags; its time and its number minus those of the node's ID; the
// number of fields; fields and values in turn; how many elements that were. With the flag sameFields there are
// only the values of the common fields.
type Stream struct {
	keyspace.StreamCounters
	Entries   []Entry
	Groups    []*keyspace.GroupValue
	Uncounted bool // by Redis 6 or earlier, which did not count what groups have read
}

// Entry is an entry of a stream.
type Entry struct {
	ID     keyspace.EntryID
	Fields [][]byte // names and values in turn
}

// Flags of entries.
const (
	deletedEntry = 1
	sameFields   = 2
)

// nodeEntries is how many entries a node has that we write.
const nodeEntries = 100

func appendStream(b []byte, s *Stream, form Backlen) []byte {
	b = appendLength(b, (len(s.Entries)+nodeEntries-1)/nodeEntries)
	var first keyspace.EntryID
	for entries := range slices.Chunk(s.Entries, nodeEntries) {
		b = appendString(b, appendRawID(nil, entries[0].ID))
		b = appendString(b, packEntries(entries, form))
	}
	if len(s.Entries) > 0 {
		first = s.Entries[0].ID
	}
	b = appendLength(b, len(s.Entries))
	b = appendID(appendID(appendID(b, s.LastID), first), s.DeletedID)
	b = appendNumber(b, s.Added)
	b = appendLength(b, len(s.Groups))
	for _, g := range s.Groups {
		b = appendGroup(b, g)
	}
	return b
}

func appendGroup(b []byte, g *keyspace.GroupValue) []byte {
	b = appendNumber(appendID(appendString(b, g.Name), g.LastID), uint64(g.Read))
	b = appendLength(b, len(g.Pending))
	of := make(map[*keyspace.Consumer][]byte)
	for _, p := range g.Pending {
		b = binary.LittleEndian.AppendUint64(appendRawID(b, p.ID), uint64(p.Delivered))
		b = appendNumber(b, p.Deliveries)
		of[p.Consumer] = appendRawID(of[p.Consumer], p.ID)
	}
	b = appendLength(b, len(g.Consumers))
	for _, c := range g.Consumers {
		b = binary.LittleEndian.AppendUint64(appendString(b, c.Name), uint64(c.Seen))
		b = append(appendLength(b, c.Pending), of[c]...)
	}
	return b
}

func appendRawID(b []byte, id keyspace.EntryID) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, id.Time), id.Number)
}

func appendID(b []byte, id keyspace.EntryID) []byte {
	return appendNumber(appendNumber(b, id.Time), id.Number)
}

func appendNumber(b []byte, n uint64) []byte {
	if n < 1<<32 {
		return appendLength(b, int(n))
	}
	return binary.BigEndian.AppendUint64(append(b, length64), n)
}

// packEntries returns the listpack of a node. It has no common fields.
func packEntries(entries []Entry, form Backlen) []byte {
	p := packer{b: make([]byte, 6), form: form}
	p.ints(int64(len(entries)), 0, 0, 0)
	for _, e := range entries {
		p.ints(0, int64(e.ID.Time-entries[0].ID.Time), int64(e.ID.Number-entries[0].ID.Number), int64(len(e.Fields)/2))
		for _, f := range e.Fields {
			p.string(f)
		}
		p.ints(int64(len(e.Fields) + 4))
	}
	p.b = append(p.b, 255)
	binary.LittleEndian.PutUint32(p.b, uint32(len(p.b)))
	binary.LittleEndian.PutUint16(p.b[4:], uint16(min(p.count, 65535)))
	return p.b
}

const noConsumer = "the stream has pending entries without a consumer: claim or acknowledge them"

// stream reads a stream of one of the types.
func (d *decoder) stream(of byte) *Stream {
	s := &Stream{Uncounted: of == typeStream}
	d.each(func() {
		id := decoder{rest: d.string()}
		d.entries(id.rawID(), d.packed(listpack), s)
	})
	n := d.number()
	s.LastID, s.Added = d.id(), n
	if of >= typeStream2 {
		d.id() // the first one, which is known
		s.DeletedID, s.Added = d.id(), d.number()
	}
	d.each(func() { s.Groups = append(s.Groups, d.group(of)) })
	if of >= typeStream4 {
		d.skipProducers()
	}
	if n != uint64(len(s.Entries)) || !ascending(s.Groups, func(a, b *keyspace.GroupValue) int { return bytes.Compare(a.Name, b.Name) }) ||
		!ascending(s.Entries, func(a, b Entry) int { return a.ID.Compare(b.ID) }) ||
		n > 0 && (s.Entries[0].ID == keyspace.EntryID{} || s.Entries[n-1].ID.Compare(s.LastID) > 0) {
		d.fail(errFormat)
	}
	return s
}

func (d *decoder) skipProducers() {
	d.number()
	d.number()
	d.each(func() {
		d.string()
		d.each(func() { d.string(); d.id() })
	})
	d.number()
	d.number()
}

// ascending reports whether a list is sorted, and has nothing twice.
func ascending[T any](list []T, compare func(a, b T) int) bool {
	for i := 1; i < len(list); i++ {
		if compare(list[i-1], list[i]) >= 0 {
			return false
		}
	}
	return true
}

func (d *decoder) rawID() keyspace.EntryID {
	b := d.take(16)
	if len(b) < 16 {
		return keyspace.EntryID{}
	}
	return keyspace.EntryID{Time: binary.BigEndian.Uint64(b), Number: binary.BigEndian.Uint64(b[8:])}
}

func (d *decoder) id() keyspace.EntryID {
	time := d.number()
	return keyspace.EntryID{Time: time, Number: d.number()}
}

func (d *decoder) number() uint64 {
	n, isSpecial := d.length()
	if isSpecial {
		d.fail(errFormat)
	}
	return n
}

func (d *decoder) group(of byte) *keyspace.GroupValue {
	g := &keyspace.GroupValue{Name: d.string(), LastID: d.id(), Read: -1}
	if of >= typeStream2 {
		g.Read = int64(d.number())
	}
	d.each(func() {
		g.Pending = append(g.Pending, keyspace.Pending{ID: d.rawID(), Delivered: signed(d.take(8)), Deliveries: d.number()})
	})
	if g.Read < -1 || !ascending(g.Pending, func(a, b keyspace.Pending) int { return a.ID.Compare(b.ID) }) {
		d.fail(errFormat)
	}
	d.each(func() { g.Consumers = append(g.Consumers, d.consumer(g, of)) })
	if of >= typeStream5 {
		d.each(func() { d.rawID(); d.refusal = noConsumer })
	}
	if !ascending(g.Consumers, func(a, b *keyspace.Consumer) int { return bytes.Compare(a.Name, b.Name) }) ||
		d.refusal == "" && slices.ContainsFunc(g.Pending, func(p keyspace.Pending) bool { return p.Consumer == nil }) {
		d.fail(errFormat)
	}
	return g
}

func (d *decoder) consumer(g *keyspace.GroupValue, of byte) *keyspace.Consumer {
	c := &keyspace.Consumer{Name: d.string(), Seen: signed(d.take(8))}
	if of >= typeStream3 {
		d.take(8)
	}
	d.each(func() {
		i, there := slices.BinarySearchFunc(g.Pending, d.rawID(), func(p keyspace.Pending, id keyspace.EntryID) int { return p.ID.Compare(id) })
		if !there || g.Pending[i].Consumer != nil {
			d.fail(errFormat)
			return
		}
		g.Pending[i].Consumer = c
		c.Pending++
	})
	return c
}

// entries adds the entries of a node, whose listpack has these elements.
func (d *decoder) entries(node keyspace.EntryID, elements [][]byte, s *Stream) {
	e := elementReader{d, elements}
	e.int() // entries
	e.int() // deleted ones
	common := e.take(e.int())
	e.int()
	for len(e.rest) > 0 {
		flags := e.int()
		id := keyspace.EntryID{Time: node.Time + uint64(e.int()), Number: node.Number + uint64(e.int())}
		var fields [][]byte
		if flags&sameFields == 0 {
			fields = e.take(2 * e.int())
		} else {
			for _, name := range common {
				fields = append(append(fields, name), e.next())
				d.expand(uint64(len(name)))
			}
		}
		e.int() // how many elements these were
		if len(fields) == 0 {
			d.fail(errFormat)
		}
		if !d.mayBuild(len(fields) * itemBytes) {
			return
		}
		if flags&deletedEntry == 0 {
			s.Entries = append(s.Entries, Entry{id, fields})
		}
	}
}

// elementReader reads the elements of a listpack. At the end it fails.
type elementReader struct {
	d    *decoder
	rest [][]byte
}

func (e *elementReader) take(n int64) [][]byte {
	if n < 0 || n > int64(len(e.rest)) {
		e.d.fail(errFormat)
		e.rest = nil
		return nil
	}
	taken := e.rest[:n:n]
	e.rest = e.rest[n:]
	return taken
}

func (e *elementReader) next() []byte {
	if taken := e.take(1); len(taken) > 0 {
		return taken[0]
	}
	return nil
}

func (e *elementReader) int() int64 {
	n, err := strconv.ParseInt(string(e.next()), 10, 64)
	if err != nil {
		e.d.fail(errFormat)
		e.rest = nil
	}
	return n
}
