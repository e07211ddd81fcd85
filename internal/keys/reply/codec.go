package reply

import (
	"encoding/binary"
	"errors"
	"math"
)

// Encoding of a reply, in the log and between nodes:
//
//	kind  1
//	then  N as a signed varint, Float in 8 bytes, or a length (uvarint) and the bytes of Text or Data.
//	      List: its length, then for each element its length plus one, and its bytes; 0 is a null.
//	      Elems: their number, then each.
//
// What follows a kind never changes. A newer kind is an error to an older release.

// ErrMalformed means that bytes are not a reply.
var ErrMalformed = errors.New("a reply is malformed")

// depthMax limits how deep replies may be nested.
const depthMax = 64

// Append appends the encoded reply.
func (r *Reply) Append(to []byte) []byte {
	to = append(to, byte(r.Kind))
	switch r.Kind {
	case KindStatus, KindError, KindText, KindVerbatim, KindBigNumber, KindDecimal:
		return appendBytes(to, r.Text)
	case KindBulk:
		return appendBytes(to, r.Data)
	case KindInt, KindBool:
		return binary.AppendVarint(to, r.N)
	case KindDouble:
		return binary.BigEndian.AppendUint64(to, math.Float64bits(r.Float))
	case KindNull, KindNullArray:
		return to
	case KindBulks, KindBulkMap, KindBulkSet:
		to = binary.AppendUvarint(to, uint64(len(r.List)))
		for _, b := range r.List {
			if b == nil {
				to = append(to, 0)
				continue
			}
			to = binary.AppendUvarint(to, uint64(len(b))+1)
			to = append(to, b...)
		}
		return to
	}
	to = binary.AppendUvarint(to, uint64(len(r.Elems)))
	for i := range r.Elems {
		to = r.Elems[i].Append(to)
	}
	return to
}

func appendBytes[T string | []byte](to []byte, b T) []byte {
	return append(binary.AppendUvarint(to, uint64(len(b))), b...)
}

// Decode reads what Append wrote. The reply shares memory with b.
func Decode(b []byte) (Reply, error) {
	r, rest, err := decode(b, 0)
	if err == nil && len(rest) > 0 {
		err = ErrMalformed
	}
	return r, err
}

func decode(b []byte, depth int) (r Reply, rest []byte, err error) {
	if len(b) == 0 || Kind(b[0]) >= kinds || depth > depthMax {
		return r, nil, ErrMalformed
	}
	r.Kind, b = Kind(b[0]), b[1:]
	switch r.Kind {
	case KindNull, KindNullArray:
		return r, b, nil
	case KindInt, KindBool:
		n, size := binary.Varint(b)
		if size <= 0 {
			return r, nil, ErrMalformed
		}
		r.N = n
		return r, b[size:], nil
	case KindDouble:
		if len(b) < 8 {
			return r, nil, ErrMalformed
		}
		r.Float = math.Float64frombits(binary.BigEndian.Uint64(b))
		return r, b[8:], nil
	}
	n, size := binary.Uvarint(b)
	if size <= 0 || n > uint64(len(b)-size) { // each element takes at least one byte
		return r, nil, ErrMalformed
	}
	b = b[size:]
	switch r.Kind {
	case KindStatus, KindError, KindText, KindVerbatim, KindBigNumber, KindDecimal:
		r.Text = string(b[:n])
		return r, b[n:], nil
	case KindBulk:
		r.Data = b[:n:n]
		return r, b[n:], nil
	case KindBulks, KindBulkMap, KindBulkSet:
		r.List = make([][]byte, n)
		for i := range r.List {
			length, size := binary.Uvarint(b)
			if size <= 0 || length > uint64(len(b)-size)+1 {
				return r, nil, ErrMalformed
			}
			b = b[size:]
			if length > 0 {
				r.List[i], b = b[:length-1:length-1], b[length-1:]
			}
		}
		return r, b, nil
	}
	r.Elems = make([]Reply, 0, min(n, 1024))
	for range n {
		var e Reply
		e, b, err = decode(b, depth+1)
		if err != nil {
			return r, nil, err
		}
		r.Elems = append(r.Elems, e)
	}
	return r, b, nil
}
