package reply

// unpackedMax is the number of elements above which a Builder packs them, which means that it keeps them encoded.
const unpackedMax = 256

// Builder builds an aggregate reply of any length. Every Reply takes 112 bytes, however small its content. So if there
// are many elements, the builder encodes them as they are added, and produces a packed aggregate.
type Builder struct {
	elems  []Reply
	packed []byte
	n      int
}

// Add adds an element.
func (b *Builder) Add(r Reply) {
	b.n++
	if b.n <= unpackedMax {
		b.elems = append(b.elems, r)
		return
	}
	for i := range b.elems {
		b.packed = b.elems[i].Append(b.packed)
	}
	b.elems = nil
	b.packed = r.Append(b.packed)
}

// Len is the number of elements.
func (b *Builder) Len() int { return b.n }

// Reply returns the aggregate. kind must be a kind that uses Reply.Elems, such as KindArray.
func (b *Builder) Reply(kind Kind) Reply {
	if b.packed == nil {
		return Reply{Kind: kind, Elems: b.elems}
	}
	return Reply{Kind: kind, N: int64(b.n), Data: b.packed}
}

// Elements returns the elements of an aggregate, decoding them if it is packed.
func (r *Reply) Elements() []Reply {
	if r.Data == nil {
		return r.Elems
	}
	// Decoding cannot fail, because a Builder has encoded the data.
	elems, _, _ := decodeElements(r.Data, int(r.N), 0 /* depth */)
	return elems
}
