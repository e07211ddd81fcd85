package keyspace

import "encoding/binary"

// Pending is a stream entry that has been delivered, but not acknowledged.
//
// The pending entries of a group are stored in a tree, keyed by ID. Each value holds the consumer's number, the time of
// the last delivery, and the delivery count (uvarint). If the stream has no pages, the tree is just a root.
type Pending struct {
	ID       EntryID
	Consumer *Consumer
	// Delivered is the time of the last delivery, in unix ms.
	Delivered  int64
	Deliveries uint64
}

// pendingWorkBytes is the work, in bytes, that is charged for visiting a pending entry.
const pendingWorkBytes = 8

func (g *Group) decodePending(e element) Pending {
	r := reader{rest: e.value}
	return Pending{ID: e.id(), Consumer: g.consumerByNumber(r.number()), Delivered: int64(r.number()), Deliveries: r.number()}
}

// consumerByNumber returns the consumer with the given number. If a damaged group lacks it, the result is a
// placeholder.
func (g *Group) consumerByNumber(number uint64) *Consumer {
	if g.consumersByNumber == nil {
		g.consumersByNumber = make(map[uint64]*Consumer, len(g.Consumers))
		for _, c := range g.Consumers {
			g.consumersByNumber[c.number] = c
		}
	}
	if c := g.consumersByNumber[number]; c != nil {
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

// Each visits the pending entries, starting at the given ID, until visit returns false or the program is stopped. If
// the consumer is not nil, it visits only that consumer's entries. visit must not change the group.
func (g *Group) Each(consumer *Consumer, from EntryID, visit func(Pending) bool) {
	remaining := g.Pending()
	if consumer != nil {
		remaining = consumer.Pending
	}
	if remaining == 0 {
		return
	}
	pos, _ := g.pending.find(idKey(from))
	g.pending.each(pos, false /* backwards */, func(e element) bool {
		g.stream.key.space.Work(pendingWorkBytes)
		if p := g.decodePending(e); consumer == nil || p.Consumer == consumer {
			remaining--
			if !visit(p) {
				return false
			}
		}
		return remaining > 0 && !g.stream.key.space.Stopped()
	})
}

// Find returns a pending entry. It returns false if the entry is not pending.
func (g *Group) Find(id EntryID) (Pending, bool) {
	pos, exists := g.pending.find(idKey(id))
	if !exists {
		return Pending{}, false
	}
	e, _ := pos.element()
	return g.decodePending(e), true
}

// Claim records that an entry was delivered to a consumer, and makes it pending for that consumer.
func (g *Group) Claim(id EntryID, consumer *Consumer, deliveryTime int64, deliveryCount uint64) {
	g.touch()
	consumer.Seen = g.stream.key.space.now
	value := binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 16), consumer.number), uint64(deliveryTime))
	value = binary.AppendUvarint(value, deliveryCount)
	pos, exists := g.pending.find(idKey(id))
	if exists {
		e, _ := pos.element()
		g.decodePending(e).Consumer.Pending--
		g.pending.replace(pos, value)
	} else {
		g.pending.insert(pos, element{key: idKey(id), value: value})
		g.stream.moveToPagesIfLarge()
	}
	consumer.Pending++
}

// Remove removes entries from the pending list, and returns how many it found there.
func (g *Group) Remove(ids []EntryID) (removedCount int) {
	for _, id := range ids {
		pos, exists := g.pending.find(idKey(id))
		if !exists {
			continue
		}
		g.touch()
		e, _ := pos.element()
		g.decodePending(e).Consumer.Pending--
		g.pending.remove(pos)
		removedCount++
	}
	return removedCount
}

// GroupValue is a consumer group that is detached from its stream, for DUMP, RESTORE and COPY.
type GroupValue struct {
	Name   []byte
	LastID EntryID
	// Read is the number of entries that were delivered, or -1 if it is unknown.
	Read int64
	// Consumers is sorted by name.
	Consumers []*Consumer
	// Pending is sorted by ID. Each entry points to one of Consumers.
	Pending []Pending
}

// Value returns the group with all of its consumers and pending entries. Its consumers must not be changed.
func (g *Group) Value() *GroupValue {
	v := &GroupValue{Name: g.Name, LastID: g.LastID, Read: g.Read, Consumers: g.Consumers}
	g.Each(nil, EntryID{}, func(p Pending) bool {
		v.Pending = append(v.Pending, p)
		return true
	})
	return v
}

// RestoreGroup adds a group. The stream must not have a group with the same name.
func (s *Stream) RestoreGroup(v *GroupValue) {
	s.AddGroup(v.Name, v.LastID, v.Read)
	g := s.Group(v.Name)
	restoredConsumers := make(map[*Consumer]*Consumer, len(v.Consumers))
	for _, c := range v.Consumers {
		restoredConsumers[c] = g.AddConsumer(c.Name)
	}
	for _, p := range v.Pending {
		// The consumer is unknown only if the value is damaged.
		if c := restoredConsumers[p.Consumer]; c != nil {
			g.Claim(p.ID, c, p.Delivered, p.Deliveries)
		}
	}
	for c, restoredConsumer := range restoredConsumers {
		restoredConsumer.Seen = c.Seen
	}
}
