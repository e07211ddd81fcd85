package keyspace

import "encoding/binary"

// appendItem appends a length-prefixed byte string.
func appendItem(dst, item []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(item))), item...)
}

// nextItem reads what appendItem wrote. ok is false at the end, or if b is damaged.
func nextItem(b []byte) (item, rest []byte, ok bool) {
	n, size := binary.Uvarint(b)
	if size <= 0 || n > uint64(len(b)-size) {
		return nil, nil, false
	}
	b = b[size:]
	return b[:n:n], b[n:], true
}

// eachItem visits all items in b. If b is damaged, it returns the bytes that it could not decode.
func eachItem(b []byte, visit func(item []byte)) (rest []byte) {
	for {
		item, next, ok := nextItem(b)
		if !ok {
			return b
		}
		visit(item)
		b = next
	}
}

// itemBytes is how many bytes appendItem appends.
func itemBytes(item []byte) int { return lengthBytes(len(item)) + len(item) }

// lengthBytes returns the size of an item's length prefix.
func lengthBytes(length int) int {
	n := 1
	for ; length >= 0x80; length >>= 7 {
		n++
	}
	return n
}
