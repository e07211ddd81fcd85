package machine

import (
	"encoding/binary"

	"github.com/zeebo/xxh3"
)

// Verification is the way in which a move proves that its copy is right. The source chooses it by its feature level when
// it applies BeginExport, and the first chunk brings it to the target. It stays the same if the level rises during the
// move, because digests with different hashes cannot be compared.
type Verification byte

const (
	// ByPages is used below feature level 6. Digests use SHA-256. After Activate the target fetches the copy a second
	// time, and stores a tombstone for each deleted key until it has compared all pages.
	ByPages Verification = iota
	// ByDigests is used from feature level 6 on. Digests use XXH3. The source's replicas vote with theirs, and the target
	// compares its running digest with one scan of its stored copy.
	ByDigests
)

// hash returns the hash of one item of a copy. The stored bytes may be divided into parts in any way.
func (v Verification) hash(kind byte, name []byte, stored [][]byte) (high, low uint64) {
	if v == ByPages {
		return digestOf(kind, name, stored...)
	}
	// This is XXH3-128 over kind 1 | XXH3-128 of the stored bytes 16 | name. It detects faults, but not forgeries.
	sum := xxh3Of(stored)
	var buf [256]byte // Few names are longer.
	b := append(buf[:0], kind)
	b = binary.BigEndian.AppendUint64(b, sum.Hi)
	b = binary.BigEndian.AppendUint64(b, sum.Lo)
	sum = xxh3.Hash128(append(b, name...))
	return sum.Hi, sum.Lo
}

// xxh3Of returns the hash of the concatenated parts.
func xxh3Of(parts [][]byte) xxh3.Uint128 {
	if len(parts) == 1 {
		return xxh3.Hash128(parts[0])
	}
	var hasher xxh3.Hasher
	for _, part := range parts {
		_, _ = hasher.Write(part) // It cannot fail.
	}
	return hasher.Sum128()
}
