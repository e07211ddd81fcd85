package keyspace

import "encoding/binary"

// Pending is an entry that was delivered and is not acknowledged.
//
// The pending entries of a group are in a tree by their IDs. Their values are the number of the consumer, the time of
// the last delivery, and the number of deliveries (uvarint). If the stream has no pages, the tree has only its top.
type Pending struct {
	ID         EntryID
	Consumer   *Consumer
	Delivered  int64 // unix ms
	Deliveries uint64
}

// pendingWork is what it costs to look at a pending entry, compared with reading a byte.
const pendingWork = 8

func (g *Group) decodePending(e element) Pending {
	r := reader{rest: e.value}
	return Pending{ID: e.id(), Consumer: g.numberedConsumer(r.number()), Delivered: int64(r.number()), Deliveries: r.number()}
}

// numberedConsumer returns the consumer with a number. Only damaged groups lack it.
func (g *Group) numberedConsumer(number uint64) *Consumer {
	if g.numbered == nil {
		g.numbered = make(map[uint64]*Consumer, len(g.Consumers))
		for _, c := range g.Consumers {
			g.numbered[c.number] = c
		}
	}
	if c := g.numbered[number]; c != nil {
		return c
	}
	return &Consumer{number: number}
}

// Pending is how many entries are pending.
func (g *Group) Pending() int { return g.pending.count }

// Bounds returns the lowest and the highest ID of a pending entry, zeros if there is none.
func (g *Group) Bounds() (first, last EntryID) {
	return g.pending.idAt(0), g.pending.idAt(g.pending.count - 1)
}

// Each visits the pending entries from an ID on until visit returns false: those of one consumer, or all if it is nil.
// visit must not change the group. If the program has read too much, Each stops.
func (g *Group) Each(of *Consumer, from EntryID, visit func(Pending) bool) {
	left := g.Pending()
	if of != nil {
		left = of.Pending
	}
	if left == 0 {
		return
	}
	at, _ := g.pending.find(idKey(from))
	g.pending.each(at, false, func(e element) bool {
		g.stream.key.space.Work(pendingWork)
		if p := g.decodePending(e); of == nil || p.Consumer == of {
			left--
			if !visit(p) {
				return false
			}
		}
		return left > 0 && !g.stream.key.space.Stopped()
	})
}

// Find returns a pending entry. It returns false if the entry is not pending.
func (g *Group) Find(id EntryID) (Pending, bool) {
	at, there := g.pending.find(idKey(id))
	if !there {
		return Pending{}, false
	}
	e, _ := at.element()
	return g.decodePending(e), true
}

// Claim notes that an entry was delivered to a consumer, for which it is pending from now on.
func (g *Group) Claim(id EntryID, by *Consumer, delivered int64, deliveries uint64) {
	g.touch()
	by.Seen = g.stream.key.space.now
	value := binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 16), by.number), uint64(delivered))
	value = binary.AppendUvarint(value, deliveries)
	at, there := g.pending.find(idKey(id))
	if there {
		e, _ := at.element()
		g.decodePending(e).Consumer.Pending--
		g.pending.replace(at, value)
	} else {
		g.pending.insert(at, element{key: idKey(id), value: value})
		g.stream.grow()
	}
	by.Pending++
}

// Remove makes entries no longer pending. It returns how many were.
func (g *Group) Remove(ids []EntryID) (removed int) {
	for _, id := range ids {
		at, there := g.pending.find(idKey(id))
		if !there {
			continue
		}
		g.touch()
		e, _ := at.element()
		g.decodePending(e).Consumer.Pending--
		g.pending.remove(at)
		removed++
	}
	return removed
}

// GroupValue is a group apart from a stream, for DUMP, RESTORE and COPY.
type GroupValue struct {
	Name      []byte
	LastID    EntryID
	Read      int64
	Consumers []*Consumer // by name
	Pending   []Pending   // by ID, each of one of the consumers
}

// Value returns the whole group. Its consumers must not be changed.
func (g *Group) Value() *GroupValue {
	v := &GroupValue{Name: g.Name, LastID: g.LastID, Read: g.Read, Consumers: g.Consumers}
	g.Each(nil, EntryID{}, func(p Pending) bool { v.Pending = append(v.Pending, p); return true })
	return v
}

// RestoreGroup adds a group, which the stream must not have.
func (s *Stream) RestoreGroup(v *GroupValue) {
	s.AddGroup(v.Name, v.LastID, v.Read)
	g, own := s.Group(v.Name), make(map[*Consumer]*Consumer, len(v.Consumers))
	for _, c := range v.Consumers {
		own[c] = g.AddConsumer(c.Name)
	}
	for _, p := range v.Pending {
		if c := own[p.Consumer]; c != nil { // otherwise the value is damaged
			g.Claim(p.ID, c, p.Delivered, p.Deliveries)
		}
	}
	for c, mine := range own {
		mine.Seen = c.Seen
	}
}
