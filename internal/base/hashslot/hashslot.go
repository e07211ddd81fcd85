// Package hashslot computes the Redis Cluster hash slot of a key.
package hashslot

import "bytes"

// Count is the number of slots.
const Count = 16384

// Slot is the slot of a key: the CRC-16 (XMODEM) of the key or its {tag}.
func Slot(key []byte) int {
	if tag := Tag(key); len(tag) > 0 {
		key = tag
	}
	crc := uint16(0)
	for _, b := range key {
		x := crc>>8 ^ uint16(b)
		x ^= x >> 4
		crc = crc<<8 ^ x<<12 ^ x<<5 ^ x
	}
	return int(crc % Count)
}

// Tag returns the bytes between the first "{" of a key and the next "}", or nil if either is missing.
func Tag(key []byte) []byte {
	_, rest, _ := bytes.Cut(key, []byte("{"))
	if tag, _, ok := bytes.Cut(rest, []byte("}")); ok {
		return tag
	}
	return nil
}
