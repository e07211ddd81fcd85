package reply

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
)

// In the log and between nodes, a reply is encoded as one byte for its kind, followed by the field that the kind uses:
//
//	N            a signed varint
//	Float        8 bytes
//	Text, Data   the length (uvarint), then the bytes
//	List         the count, then for each element its length plus one and its bytes; 0 encodes a null
//	Elems        the count, then each element
//
// The encoding of a kind must never change. A release rejects kinds that it does not know.

// ErrMalformed is returned for bytes that are not a valid encoded reply.
var ErrMalformed = errors.New("a reply is malformed")

// depthMax limits how deep replies may be nested.
const depthMax = 64

// Append appends the encoded reply.
func (r *Reply) Append(dst []byte) []byte {
	dst = append(dst, byte(r.Kind))
	switch r.Kind {
	case KindStatus, KindError, KindText, KindVerbatim, KindBigNumber, KindDecimal:
		return appendBytes(dst, r.Text)
	case KindBulk:
		return appendBytes(dst, r.Data)
	case KindInt, KindBool:
		return binary.AppendVarint(dst, r.N)
	case KindDouble:
		return binary.BigEndian.AppendUint64(dst, math.Float64bits(r.Float))
	case KindNull, KindNullArray:
		return dst
	case KindBulks, KindBulkMap, KindBulkSet:
		dst = binary.AppendUvarint(dst, uint64(len(r.List)))
		for _, b := range r.List {
			if b == nil {
				dst = append(dst, 0)
				continue
			}
			dst = binary.AppendUvarint(dst, uint64(len(b))+1)
			dst = append(dst, b...)
		}
		return dst
	}
	if r.Data != nil {
		return append(binary.AppendUvarint(dst, uint64(r.N)), r.Data...)
	}
	dst = binary.AppendUvarint(dst, uint64(len(r.Elems)))
	for i := range r.Elems {
		dst = r.Elems[i].Append(dst)
	}
	return dst
}

// EncodedBytes is how many bytes Append appends.
func (r *Reply) EncodedBytes() int {
	switch r.Kind {
	case KindStatus, KindError, KindText, KindVerbatim, KindBigNumber, KindDecimal:
		return 1 + numberBytes(uint64(len(r.Text))) + len(r.Text)
	case KindBulk:
		return 1 + numberBytes(uint64(len(r.Data))) + len(r.Data)
	case KindInt, KindBool:
		return 1 + numberBytes(uint64(r.N<<1^r.N>>63))
	case KindDouble:
		return 9
	case KindNull, KindNullArray:
		return 1
	}
	// An aggregate uses only one of N, List and Elems, so their sum is its element count.
	n := 1 + numberBytes(uint64(r.N)+uint64(len(r.List)+len(r.Elems))) + len(r.Data)
	for _, b := range r.List {
		n += numberBytes(uint64(len(b))+1) + len(b)
	}
	for i := range r.Elems {
		n += r.Elems[i].EncodedBytes()
	}
	return n
}

// numberBytes returns the size of n as a uvarint.
func numberBytes(n uint64) int { return (bits.Len64(n|1) + 6) / 7 }

func appendBytes[T string | []byte](dst []byte, b T) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// Decode reads what Append wrote. The reply shares memory with b.
func Decode(b []byte) (Reply, error) {
	r, rest, err := decode(b, 0 /* depth */)
	if err == nil && len(rest) > 0 {
		err = ErrMalformed
	}
	return r, err
}

func decode(b []byte, depth int) (r Reply, rest []byte, err error) {
	r, n, b, err := decodeHead(b, depth)
	switch {
	case err != nil:
	case r.Kind.hasList():
		r.List = make([][]byte, n)
		for i := 0; i < n && err == nil; i++ {
			r.List[i], b, err = decodeItem(b)
		}
	case r.Kind.hasElems():
		r.Elems, b, err = decodeElements(b, n, depth)
	}
	return r, b, err
}

func decodeElements(b []byte, n, depth int) (elems []Reply, rest []byte, err error) {
	elems = make([]Reply, 0, min(n, 1024))
	for range n {
		var e Reply
		e, b, err = decode(b, depth+1)
		if err != nil {
			return nil, nil, err
		}
		elems = append(elems, e)
	}
	return elems, b, nil
}

// skip validates the first encoded reply in b, and returns the bytes after it.
func skip(b []byte, depth int) (rest []byte, err error) {
	r, n, b, err := decodeHead(b, depth)
	for ; n > 0 && err == nil; n-- {
		if r.Kind.hasList() {
			_, b, err = decodeItem(b)
		} else {
			b, err = skip(b, depth+1)
		}
	}
	return b, err
}

func (k Kind) hasList() bool { return k == KindBulks || k == KindBulkMap || k == KindBulkSet }

func (k Kind) hasElems() bool {
	return k == KindArray || k == KindMap || k == KindSet || k == KindPairs || k == KindPairMap
}

// decodeHead decodes a reply without its elements. n is the number of elements that follow.
func decodeHead(b []byte, depth int) (r Reply, n int, rest []byte, err error) {
	if len(b) == 0 || Kind(b[0]) >= kindCount || depth > depthMax {
		return r, 0, nil, ErrMalformed
	}
	r.Kind = Kind(b[0])
	b = b[1:]
	switch r.Kind {
	case KindNull, KindNullArray:
		return r, 0, b, nil
	case KindInt, KindBool:
		number, size := binary.Varint(b)
		if size <= 0 {
			return r, 0, nil, ErrMalformed
		}
		r.N = number
		return r, 0, b[size:], nil
	case KindDouble:
		if len(b) < 8 {
			return r, 0, nil, ErrMalformed
		}
		r.Float = math.Float64frombits(binary.BigEndian.Uint64(b))
		return r, 0, b[8:], nil
	}
	length, size := binary.Uvarint(b)
	// This also bounds element counts, because each element takes at least one byte.
	if size <= 0 || length > uint64(len(b)-size) {
		return r, 0, nil, ErrMalformed
	}
	n = int(length)
	b = b[size:]
	switch r.Kind {
	case KindStatus, KindError, KindText, KindVerbatim, KindBigNumber, KindDecimal:
		r.Text = string(b[:n])
		return r, 0, b[n:], nil
	case KindBulk:
		r.Data = b[:n:n]
		return r, 0, b[n:], nil
	}
	return r, n, b, nil
}

// decodeItem reads an element of a List.
func decodeItem(b []byte) (item, rest []byte, err error) {
	length, size := binary.Uvarint(b)
	if size <= 0 || length > uint64(len(b)-size)+1 {
		return nil, nil, ErrMalformed
	}
	b = b[size:]
	if length == 0 {
		return nil, b, nil
	}
	return b[: length-1 : length-1], b[length-1:], nil
}
