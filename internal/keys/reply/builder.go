package reply

// looseMax is how many elements a Builder keeps as they are.
const looseMax = 256

// Builder makes an aggregate of any length. A Reply takes 112 bytes, however little it says. So if there are many
// elements, the builder encodes them as they come, and the aggregate is packed.
type Builder struct {
	elems  []Reply
	packed []byte
	n      int
}

// Add adds an element.
func (b *Builder) Add(r Reply) {
	b.n++
	if b.n <= looseMax {
		b.elems = append(b.elems, r)
		return
	}
	for i := range b.elems {
		b.packed = b.elems[i].Append(b.packed)
	}
	b.elems, b.packed = nil, r.Append(b.packed)
}

// Len is the number of elements.
func (b *Builder) Len() int { return b.n }

// Reply returns the aggregate. kind must be one that has Elems.
func (b *Builder) Reply(kind Kind) Reply {
	if b.packed == nil {
		return Reply{Kind: kind, Elems: b.elems}
	}
	return Reply{Kind: kind, N: int64(b.n), Data: b.packed}
}

// Elements returns the elements of an aggregate, also if it is packed.
func (r *Reply) Elements() []Reply {
	if r.Data == nil {
		return r.Elems
	}
	elems, _, _ := decodeElements(r.Data, int(r.N), 0) // a Builder has encoded them
	return elems
}
