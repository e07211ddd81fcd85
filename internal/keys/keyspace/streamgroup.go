package keyspace

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Group is a group of consumers that share the entries of a stream. Only methods change it. It is valid
// until the program ends.
//
// Stored as:
//
//	name               item
//	last ID            delivered so far, as two uvarint
//	entries read + 1   uvarint, 0 if unknown
//	consumers          their number (uvarint); then of each its name (item), its number in the group, when it was
//	                   seen, and how many entries are pending for it (uvarint)
//	pending entries    a tree, see pending.go
type Group struct {
	Name      []byte
	LastID    EntryID     // new entries are those behind it
	Read      int64       // how many entries of the stream were delivered, -1 if unknown
	Consumers []*Consumer // by name

	stream   *Stream
	pending  *tree
	numbered map[uint64]*Consumer // by number; nil until it is needed
	unused   uint64               // a number that no consumer has, and no higher one either
	stored   []byte               // nil after a change
	opened   bool                 // the fields have the content of stored, not only the name
}

// Consumer is a member of a group.
type Consumer struct {
	Name    []byte
	Seen    int64 // unix ms
	Pending int   // how many entries are pending for it

	number uint64 // stands for it in pending entries
}

func newStoredGroup(s *Stream, stored []byte) *Group {
	name, _, ok := nextItem(stored)
	if !ok {
		return nil
	}
	return &Group{Name: name, stream: s, stored: stored}
}

// open decodes the group if that was not needed before.
func (g *Group) open() *Group {
	if g.opened {
		return g
	}
	g.opened = true
	r := reader{rest: g.stored}
	r.item()
	g.LastID, g.Read = r.id(0), int64(r.number())-1
	for n := r.number(); n > 0 && !r.failed; n-- {
		c := &Consumer{Name: r.item(), number: r.number(), Seen: int64(r.number()), Pending: int(r.number())}
		g.Consumers, g.unused = append(g.Consumers, c), max(g.unused, c.number+1)
	}
	g.pending = decodeTree(g.stream.pages(), &r)
	return g
}

func (g *Group) encoded() []byte {
	if g.stored != nil {
		return g.stored
	}
	b := appendItem(make([]byte, 0, 64+len(g.Name)+32*len(g.Consumers)+g.pending.top.bytes), g.Name)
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

// Groups returns the groups by name.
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
	if i, there := s.findGroup(name); there {
		return s.groups[i].open()
	}
	return nil
}

// AddGroup adds a group and keeps its name. It reports whether the group is new.
func (s *Stream) AddGroup(name []byte, last EntryID, read int64) bool {
	i, there := s.findGroup(name)
	if !there {
		s.key.touch()
		g := &Group{Name: name, LastID: last, Read: read, stream: s, pending: newTree(s.pages()), opened: true}
		s.groups = slices.Insert(s.groups, i, g)
	}
	return !there
}

// RemoveGroup removes a group. It reports whether there was one.
func (s *Stream) RemoveGroup(name []byte) bool {
	i, there := s.findGroup(name)
	if there {
		s.key.touch()
		s.groups[i].open().pending.clear()
		s.groups = slices.Delete(s.groups, i, i+1)
	}
	return there
}

// Move sets up to where entries were delivered, and how many that are.
func (g *Group) Move(last EntryID, read int64) {
	g.touch()
	g.LastID, g.Read = last, read
}

func (g *Group) findConsumer(name []byte) (int, bool) {
	return slices.BinarySearchFunc(g.Consumers, name, func(c *Consumer, name []byte) int { return bytes.Compare(c.Name, name) })
}

// Consumer returns a consumer, nil if it does not exist.
func (g *Group) Consumer(name []byte) *Consumer {
	if i, there := g.findConsumer(name); there {
		return g.Consumers[i]
	}
	return nil
}

// AddConsumer returns a consumer. If it does not exist, AddConsumer adds it and keeps its name.
func (g *Group) AddConsumer(name []byte) *Consumer {
	i, there := g.findConsumer(name)
	if !there {
		g.touch()
		g.Consumers = slices.Insert(g.Consumers, i, &Consumer{Name: name, Seen: g.stream.key.space.now, number: g.unused})
		g.unused++
		g.numbered = nil
	}
	return g.Consumers[i]
}

// seenEvery is how often a consumer that gets nothing is noted, in ms. To note it, the stream must be stored.
const seenEvery = 10_000

// See notes that a consumer has asked for entries.
func (g *Group) See(c *Consumer) {
	if now := g.stream.key.space.now; now-c.Seen >= seenEvery {
		g.touch()
		c.Seen = now
	}
}

// RemoveConsumer removes a consumer. It returns how many entries were pending for it.
func (g *Group) RemoveConsumer(name []byte) (pending int) {
	i, there := g.findConsumer(name)
	if !there {
		return 0
	}
	g.touch()
	c := g.Consumers[i]
	var keys [][]byte
	g.Each(c, EntryID{}, func(p Pending) bool { keys = append(keys, idKey(p.ID)); return true })
	g.pending.removeAll(keys)
	g.Consumers, g.numbered = slices.Delete(g.Consumers, i, i+1), nil
	return c.Pending
}
