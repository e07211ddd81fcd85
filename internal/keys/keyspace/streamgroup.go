package keyspace

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Group is a consumer group of a stream. It must be changed only through its methods, and is valid until the program
// ends.
//
// Stored as:
//
//	name               item
//	last ID            of the last entry that was delivered: a time and a number (uvarint)
//	entries read + 1   uvarint, 0 if unknown
//	consumers          count (uvarint); for each, the name (item), and then its number, the time when it was
//	                   last seen, and its count of pending entries (uvarint)
//	pending entries    a tree, see pending.go
type Group struct {
	Name []byte
	// LastID is the ID of the last entry that was delivered to the group.
	LastID EntryID
	// Read is the number of entries that were delivered, or -1 if it is unknown.
	Read int64
	// Consumers is sorted by name.
	Consumers []*Consumer

	stream  *Stream
	pending *tree
	// consumersByNumber indexes Consumers by number. It is built on first use.
	consumersByNumber map[uint64]*Consumer
	// nextNumber is greater than the number of every consumer.
	nextNumber uint64
	// stored is the encoded group. A change resets it to nil.
	stored []byte
	// isDecoded is true once the group has been decoded. Until then, only Name is valid.
	isDecoded bool
}

// Consumer is a member of a group.
type Consumer struct {
	Name []byte
	// Seen is when the consumer was last active, in unix ms.
	Seen int64
	// Pending is the number of entries that are pending for the consumer.
	Pending int

	// number identifies the consumer in stored pending entries.
	number uint64
}

func newStoredGroup(s *Stream, stored []byte) *Group {
	name, _, ok := nextItem(stored)
	if !ok {
		return nil
	}
	return &Group{Name: name, stream: s, stored: stored}
}

// open decodes the group on first use.
func (g *Group) open() *Group {
	if g.isDecoded {
		return g
	}
	g.isDecoded = true
	r := reader{rest: g.stored}
	r.item()
	g.LastID = r.id(0)
	g.Read = int64(r.number()) - 1
	for n := r.number(); n > 0 && !r.failed; n-- {
		c := &Consumer{Name: r.item(), number: r.number(), Seen: int64(r.number()), Pending: int(r.number())}
		g.Consumers = append(g.Consumers, c)
		g.nextNumber = max(g.nextNumber, c.number+1)
	}
	g.pending = decodeTree(g.stream.pages(), &r)
	return g
}

func (g *Group) encoded() []byte {
	if g.stored != nil {
		return g.stored
	}
	b := appendItem(make([]byte, 0, 64+len(g.Name)+32*len(g.Consumers)+g.pending.root.bytes), g.Name)
	b = binary.AppendUvarint(appendID(b, g.LastID, 0), uint64(g.Read+1))
	b = binary.AppendUvarint(b, uint64(len(g.Consumers)))
	for _, c := range g.Consumers {
		b = binary.AppendUvarint(appendItem(b, c.Name), c.number)
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.Seen)), uint64(c.Pending))
	}
	g.stored = g.pending.encode(b)
	return g.stored
}

func (g *Group) touch() {
	g.stored = nil
	g.stream.key.touch()
}

// Groups returns all groups, sorted by name.
func (s *Stream) Groups() []*Group {
	for _, g := range s.groups {
		g.open()
	}
	return s.groups
}

func (s *Stream) findGroup(name []byte) (int, bool) {
	return slices.BinarySearchFunc(s.groups, name, func(g *Group, name []byte) int { return bytes.Compare(g.Name, name) })
}

// Group returns a group, nil if it does not exist.
func (s *Stream) Group(name []byte) *Group {
	if i, exists := s.findGroup(name); exists {
		return s.groups[i].open()
	}
	return nil
}

// AddGroup adds a group unless it exists, and reports whether it is new. It retains name.
func (s *Stream) AddGroup(name []byte, lastID EntryID, entriesRead int64) bool {
	i, exists := s.findGroup(name)
	if !exists {
		s.key.touch()
		g := &Group{Name: name, LastID: lastID, Read: entriesRead, stream: s, pending: newTree(s.pages()), isDecoded: true}
		s.groups = slices.Insert(s.groups, i, g)
	}
	return !exists
}

// RemoveGroup removes a group. It reports whether there was one.
func (s *Stream) RemoveGroup(name []byte) bool {
	i, exists := s.findGroup(name)
	if exists {
		s.key.touch()
		s.groups[i].open().pending.clear()
		s.groups = slices.Delete(s.groups, i, i+1)
	}
	return exists
}

// Move sets the group's last delivered ID and its count of delivered entries.
func (g *Group) Move(lastID EntryID, entriesRead int64) {
	g.touch()
	g.LastID = lastID
	g.Read = entriesRead
}

func (g *Group) findConsumer(name []byte) (int, bool) {
	return slices.BinarySearchFunc(g.Consumers, name, func(c *Consumer, name []byte) int { return bytes.Compare(c.Name, name) })
}

// Consumer returns a consumer, nil if it does not exist.
func (g *Group) Consumer(name []byte) *Consumer {
	if i, exists := g.findConsumer(name); exists {
		return g.Consumers[i]
	}
	return nil
}

// AddConsumer returns the named consumer, creating it if necessary. It retains name.
func (g *Group) AddConsumer(name []byte) *Consumer {
	i, exists := g.findConsumer(name)
	if !exists {
		g.touch()
		g.Consumers = slices.Insert(g.Consumers, i, &Consumer{Name: name, Seen: g.stream.key.space.now, number: g.nextNumber})
		g.nextNumber++
		g.consumersByNumber = nil
	}
	return g.Consumers[i]
}

// seenIntervalMs is the minimum interval, in ms, between updates of the last-seen time for a consumer that polls
// without getting entries. The updates are kept rare because each one is a write of the stream.
const seenIntervalMs = 10_000

// See records that a consumer has asked for entries. It updates c.Seen only if that is at least seenIntervalMs old.
func (g *Group) See(c *Consumer) {
	if now := g.stream.key.space.now; now-c.Seen >= seenIntervalMs {
		g.touch()
		c.Seen = now
	}
}

// RemoveConsumer removes a consumer. It returns how many entries were pending for it.
func (g *Group) RemoveConsumer(name []byte) (pending int) {
	i, exists := g.findConsumer(name)
	if !exists {
		return 0
	}
	g.touch()
	c := g.Consumers[i]
	var keys [][]byte
	g.Each(c, EntryID{}, func(p Pending) bool {
		keys = append(keys, idKey(p.ID))
		return true
	})
	g.pending.removeAll(keys)
	g.Consumers = slices.Delete(g.Consumers, i, i+1)
	g.consumersByNumber = nil
	return c.Pending
}
