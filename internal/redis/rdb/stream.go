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
//	nodes                for each, two strings: the node's raw ID, and a listpack with its entries
//	entry count
//	last ID
//	first ID             not in typeStream
//	highest deleted ID   not in typeStream
//	entries added        not in typeStream
//	groups               for each: name, last ID, entries read (not in typeStream), pending entries, consumers
//
// Numbers are encoded like lengths, and every list is preceded by its length. An ID is two numbers, and a raw ID is 16
// bytes. A pending entry is its raw ID, the time of the last delivery (8 bytes, little-endian), and the delivery count.
// A consumer is its name, the time when it was last seen (8 bytes), and the raw IDs of its pending entries.
//
// Later types add fields, which the decoder skips:
//
//	typeStream3    after each consumer's seen time: when it last received an entry (8 bytes)
//	typeStream4    at the end, the state of XADD IDMP: two settings, the producers, and two counters;
//	               a producer is a name and a list of (string, ID) pairs
//	typeStream5    after a group's consumers: the raw IDs that XNACK has left pending without a consumer
//
// The listpack of a node begins with the counts of entries, deleted entries and common fields, then the names of the
// common fields, and a 0. Each entry consists of flags, its time and sequence number relative to the node's ID, the
// field count, alternating fields and values, and the number of listpack elements that it used. An entry with the flag
// sameFields omits the field count and the names, and has one value for each common field.
type Stream struct {
	keyspace.StreamCounters
	Entries []Entry
	Groups  []*keyspace.GroupValue
	// LacksEntriesRead is true if the stream comes from Redis 6 or earlier, whose groups have no entries-read counter.
	LacksEntriesRead bool
}

// Entry is an entry of a stream.
type Entry struct {
	ID keyspace.EntryID
	// Fields holds alternating names and values.
	Fields [][]byte
}

// Flags of entries.
const (
	deletedEntry = 1
	sameFields   = 2
)

// entriesPerNode is how many entries the encoder puts in one node.
const entriesPerNode = 100

func appendStream(b []byte, s *Stream, form Backlen) []byte {
	b = appendLength(b, (len(s.Entries)+entriesPerNode-1)/entriesPerNode)
	var first keyspace.EntryID
	for entries := range slices.Chunk(s.Entries, entriesPerNode) {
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
	pendingIDs := make(map[*keyspace.Consumer][]byte)
	for _, p := range g.Pending {
		b = binary.LittleEndian.AppendUint64(appendRawID(b, p.ID), uint64(p.Delivered))
		b = appendNumber(b, p.Deliveries)
		pendingIDs[p.Consumer] = appendRawID(pendingIDs[p.Consumer], p.ID)
	}
	b = appendLength(b, len(g.Consumers))
	for _, c := range g.Consumers {
		b = binary.LittleEndian.AppendUint64(appendString(b, c.Name), uint64(c.Seen))
		b = append(appendLength(b, c.Pending), pendingIDs[c]...)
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
	p.ints(int64(len(entries)), 0 /* deleted entries */, 0 /* common fields */, 0 /* end of the header */)
	for _, e := range entries {
		p.ints(0 /* flags */, int64(e.ID.Time-entries[0].ID.Time), int64(e.ID.Number-entries[0].ID.Number), int64(len(e.Fields)/2))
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

const errNoConsumer = "the stream has pending entries without a consumer: claim or acknowledge them"

// stream reads a stream with the given type number.
func (d *decoder) stream(valueType byte) *Stream {
	s := &Stream{LacksEntriesRead: valueType == typeStream}
	d.readRepeatedly(func() {
		idDecoder := decoder{rest: d.string()}
		d.entries(idDecoder.rawID(), d.readPacked(readListpack), s)
	})
	entryCount := d.number()
	s.LastID = d.id()
	s.Added = entryCount
	if valueType >= typeStream2 {
		// Skip the first ID, which the entries already provide.
		d.id()
		s.DeletedID = d.id()
		s.Added = d.number()
	}
	d.readRepeatedly(func() { s.Groups = append(s.Groups, d.group(valueType)) })
	if valueType >= typeStream4 {
		d.skipProducers()
	}
	if entryCount != uint64(len(s.Entries)) || !isAscending(s.Groups, func(a, b *keyspace.GroupValue) int { return bytes.Compare(a.Name, b.Name) }) ||
		!isAscending(s.Entries, func(a, b Entry) int { return a.ID.Compare(b.ID) }) || s.hasIDOutOfRange() {
		d.fail(errFormat)
	}
	return s
}

// hasIDOutOfRange reports whether the first entry has the ID 0-0, or the last one an ID after LastID.
func (s *Stream) hasIDOutOfRange() bool {
	if len(s.Entries) == 0 {
		return false
	}
	return s.Entries[0].ID == keyspace.EntryID{} || s.Entries[len(s.Entries)-1].ID.Compare(s.LastID) > 0
}

// skipProducers skips the state of XADD IDMP; see Stream for its layout.
func (d *decoder) skipProducers() {
	d.number()
	d.number()
	d.readRepeatedly(func() {
		d.string()
		d.readRepeatedly(func() {
			d.string()
			d.id()
		})
	})
	d.number()
	d.number()
}

// isAscending reports whether a list is strictly increasing.
func isAscending[T any](list []T, compare func(a, b T) int) bool {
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

func (d *decoder) group(valueType byte) *keyspace.GroupValue {
	g := &keyspace.GroupValue{Name: d.string(), LastID: d.id(), Read: -1}
	if valueType >= typeStream2 {
		g.Read = int64(d.number())
	}
	d.readRepeatedly(func() {
		g.Pending = append(g.Pending, keyspace.Pending{ID: d.rawID(), Delivered: signedInt(d.take(8)), Deliveries: d.number()})
	})
	if g.Read < -1 || !isAscending(g.Pending, func(a, b keyspace.Pending) int { return a.ID.Compare(b.ID) }) {
		d.fail(errFormat)
	}
	d.readRepeatedly(func() { g.Consumers = append(g.Consumers, d.consumer(g, valueType)) })
	if valueType >= typeStream5 {
		d.readRepeatedly(func() {
			d.rawID()
			d.refusalReason = errNoConsumer
		})
	}
	lacksConsumer := d.refusalReason == "" && slices.ContainsFunc(g.Pending, func(p keyspace.Pending) bool { return p.Consumer == nil })
	if !isAscending(g.Consumers, func(a, b *keyspace.Consumer) int { return bytes.Compare(a.Name, b.Name) }) || lacksConsumer {
		d.fail(errFormat)
	}
	return g
}

func (d *decoder) consumer(g *keyspace.GroupValue, valueType byte) *keyspace.Consumer {
	c := &keyspace.Consumer{Name: d.string(), Seen: signedInt(d.take(8))}
	if valueType >= typeStream3 {
		d.take(8)
	}
	d.readRepeatedly(func() {
		i, found := slices.BinarySearchFunc(g.Pending, d.rawID(), func(p keyspace.Pending, id keyspace.EntryID) int { return p.ID.Compare(id) })
		if !found || g.Pending[i].Consumer != nil {
			d.fail(errFormat)
			return
		}
		g.Pending[i].Consumer = c
		c.Pending++
	})
	return c
}

// entries decodes the elements of a node's listpack, and appends the entries to s.
func (d *decoder) entries(nodeID keyspace.EntryID, elements [][]byte, s *Stream) {
	e := elementReader{d, elements}
	// Skip the counts of entries and deleted entries.
	e.int()
	e.int()
	commonFields := e.take(e.int())
	e.int()
	for len(e.rest) > 0 {
		flags := e.int()
		id := keyspace.EntryID{Time: nodeID.Time + uint64(e.int()), Number: nodeID.Number + uint64(e.int())}
		var fields [][]byte
		if flags&sameFields == 0 {
			fields = e.take(2 * e.int())
		} else {
			for _, name := range commonFields {
				fields = append(append(fields, name), e.next())
				d.mayExpand(uint64(len(name)))
			}
		}
		// Skip the entry's element count.
		e.int()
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

// elementReader reads the elements of a listpack. Reading past the end fails the decoder.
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
