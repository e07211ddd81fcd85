package memtable

import "math/bits"

// index maps key hashes to the entries of a table, using linear probing. A slot stores the
// full hash, so neither a search for a missing key nor growing the index reads any entry.
//
// The index is split into parts that grow one at a time, so that no write waits for
// megabytes to be copied.
type index [indexParts]indexPart

type indexPart struct {
	// The length of slots is zero or a power of two. At least a quarter of the slots are
	// free.
	slots []indexSlot
	keys  int
}

type indexSlot struct {
	hash uint32
	// entry is 0 if the slot is free.
	entry int32
}

const (
	indexParts     = 16
	indexSlotBytes = 8
	indexSlotsMin  = 4
	// index.reset frees the slots of a part that has more than indexSparseMax times as many as its keys need.
	indexSparseMax = 64
)

// partOf selects a part by hash bits that select neither a slot nor a part of the hot
// table.
func (x *index) partOf(hash uint32) *indexPart { return &x[hash>>24%indexParts] }

// slotAt returns the slot at a position. A search begins at the position that equals the hash, and tries
// the following positions in turn.
func (p *indexPart) slotAt(position uint32) *indexSlot {
	return &p.slots[position&uint32(len(p.slots)-1)]
}

func (p *indexPart) slotsNeeded() int { return max(1<<bits.Len(uint(p.keys+p.keys/3)), indexSlotsMin) }

// next returns the next entry with a hash, or 0, and the position at which the search continues.
func (x *index) next(hash, position uint32) (entry int32, nextPosition uint32) {
	for p := x.partOf(hash); p.keys > 0; position++ {
		if s := p.slotAt(position); s.entry == 0 || s.hash == hash {
			return s.entry, position + 1
		}
	}
	return 0, 0
}

// add adds the entry of a new key.
func (x *index) add(s indexSlot) {
	p := x.partOf(s.hash)
	p.keys++
	if oldSlots := p.slots; p.slotsNeeded() > len(oldSlots) {
		p.slots = make([]indexSlot, p.slotsNeeded())
		for _, s := range oldSlots {
			if s.entry != 0 {
				p.place(s)
			}
		}
	}
	p.place(s)
}

func (p *indexPart) place(s indexSlot) {
	position := s.hash
	for p.slotAt(position).entry != 0 {
		position++
	}
	*p.slotAt(position) = s
}

// reset empties the index.
func (x *index) reset() {
	for i := range x {
		p := &x[i]
		if len(p.slots) > indexSparseMax*p.slotsNeeded() {
			p.slots = nil
		}
		if p.keys > 0 {
			clear(p.slots)
			p.keys = 0
		}
	}
}

func (x *index) capacity() (slots int) {
	for i := range x {
		slots += len(x[i].slots)
	}
	return slots
}
