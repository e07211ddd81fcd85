package keyspace

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// A hash with expiring fields is always stored as two B-trees, however small it is. Their nodes are separate records, called
// pages. The first tree holds the fields. The second has two elements for each expiring field:
//
//	key                          value    purpose
//	0, expiry (8 bytes), name    empty    orders the fields by expiry
//	1, name                      expiry   finds the expiry of a field
//
// An expired field is invisible to commands, but stays in both trees until [Key.Sweep] removes it. So a command is not
// slowed down by removals when many fields expire at once.
const (
	byExpiry = 0
	byName   = 1

	expiryBytes = 8
)

func expiryKey(expiry int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{byExpiry}, uint64(expiry)), name...)
}

func nameKey(name []byte) []byte { return append([]byte{byName}, name...) }

// decodeWithExpiries decodes a hash with expiring fields. It reads no pages, so the result is valid even if some are
// missing.
func (h *Hash) decodeWithExpiries(body []byte) *Hash {
	end := max(len(body)-2*expiryBytes, 0)
	h.large = decodeLarge(h.key, body[:end])
	h.lastExpiry = decodeExpiry(body[end:])
	h.firstExpiry = decodeExpiry(body[max(len(body)-expiryBytes, 0):])
	return h
}

// hideIfAllFieldsExpired marks a newly loaded key as absent if it is a hash whose fields have all expired.
func (k *Key) hideIfAllFieldsExpired() {
	if !k.hasExpiringData || k.kind != KindHash {
		return
	}
	k.value = decodeHash(k, k.body)
	if k.value.isGone() {
		k.state = state{allFieldsExpired: true}
		k.value = nil
	}
}

func decodeExpiry(b []byte) int64 {
	if len(b) < expiryBytes {
		return 0
	}
	return int64(binary.BigEndian.Uint64(b))
}

// appendExpiries appends the latest and the earliest field expiry to body, if any field expires. It also updates the
// hasExpiringData flag of the key that will store body.
func (h *Hash) appendExpiries(dst *Key, body []byte) []byte {
	dst.hasExpiringData = h.firstExpiry != 0
	if !dst.hasExpiringData {
		return body
	}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(body, uint64(h.lastExpiry)), uint64(h.firstExpiry))
}

// FieldsMayExpire reports whether the key can hold a hash with expiring fields.
func (k *Key) FieldsMayExpire() bool { return k.canHavePages() }

// LastFieldExpiry returns the latest expiry of any field, in unix ms. It returns 0 if no field expires, or if the key
// is not a hash.
func (k *Key) LastFieldExpiry() int64 {
	if k.Kind() != KindHash || k.pagesID == 0 {
		return 0
	}
	return k.Hash().lastExpiry
}

// hasExpiredFields reports whether the hash stores fields that have expired.
func (h *Hash) hasExpiredFields() bool { return h.firstExpiry != 0 && h.firstExpiry <= h.key.space.now }

// expiredCount returns the number of stored fields that have expired.
func (h *Hash) expiredCount() int {
	if !h.hasExpiredFields() {
		return 0
	}
	pos, _ := h.large.second.find(expiryKey(h.key.space.now+1, nil))
	return h.large.second.rank(pos)
}

// fieldByExpiryRank returns the field at the given rank in expiry order. The returned expiry is 0 if there is no such
// field.
func (h *Hash) fieldByExpiryRank(rank int) (name []byte, expiry int64) {
	e, exists := h.large.second.at(rank).element()
	if !exists || len(e.key) < 1+expiryBytes {
		return nil, 0
	}
	return e.key[1+expiryBytes:], decodeExpiry(e.key[1:])
}

// Expires returns the expiry of a field in unix ms, or 0 if it has none.
func (h *Hash) Expires(name []byte) int64 {
	if h.firstExpiry == 0 {
		return 0
	}
	pos, exists := h.large.second.find(nameKey(name))
	if !exists {
		return 0
	}
	e, _ := pos.element()
	return decodeExpiry(e.value)
}

// hasExpired reports whether a field has expired but is still stored.
func (h *Hash) hasExpired(name []byte) bool {
	if !h.hasExpiredFields() {
		return false
	}
	expiry := h.Expires(name)
	return expiry != 0 && expiry <= h.key.space.now
}

// Expire sets the expiry of an existing field, in unix ms. An expiry of 0 means never. If the expiry is not in the
// future, Expire deletes the field.
func (h *Hash) Expire(name []byte, expiry int64) {
	if expiry != 0 && expiry <= h.key.space.now {
		h.Delete(name)
		return
	}
	if expiry == h.Expires(name) {
		return
	}
	h.removeExpiry(name)
	if expiry == 0 {
		return
	}
	if h.large == nil {
		h.key.touch()
		h.makeTree()
	}
	for _, e := range []element{{key: expiryKey(expiry, name)}, {key: nameKey(name), value: binary.BigEndian.AppendUint64(nil, uint64(expiry))}} {
		pos, _ := h.large.second.find(e.key)
		h.large.second.insert(pos, e)
	}
	if h.firstExpiry == 0 || expiry < h.firstExpiry {
		h.firstExpiry = expiry
	}
	h.lastExpiry = max(h.lastExpiry, expiry)
}

// removeExpiry removes the expiry of a field, if it has one. It reports whether the field had expired.
func (h *Hash) removeExpiry(name []byte) (wasExpired bool) {
	expiry := h.Expires(name)
	if expiry == 0 {
		return false
	}
	expiryTree := h.large.second
	expiryTree.removeAll([][]byte{expiryKey(expiry, name), nameKey(name)})
	if expiry == h.firstExpiry {
		_, h.firstExpiry = h.fieldByExpiryRank(0)
	}
	if expiry == h.lastExpiry {
		_, h.lastExpiry = h.fieldByExpiryRank(expiryTree.count/2 - 1)
	}
	return expiry <= h.key.space.now
}

// sweepWorkBytesMax limits the work of one sweep. Without it, large fields could push a sweep over the limits of a
// program, and every attempt would fail.
const sweepWorkBytesMax = 4 << 20

// Sweep removes up to n expired fields of a hash, or the whole key if all fields have expired. It ignores other kinds
// of values.
func (k *Key) Sweep(n int) {
	if k.Kind() != KindHash {
		if k.allFieldsExpired && !k.exists {
			k.remove()
		}
		return
	}
	h := k.Hash()
	for workLimit := k.space.workBytes + sweepWorkBytesMax; n > 0 && h.hasExpiredFields() && k.space.workBytes < workLimit; n-- {
		name, _ := h.fieldByExpiryRank(0)
		h.Delete(slices.Clone(name))
	}
}

// skipWorkBytes is the work, in bytes, that is charged for skipping an expired field.
const skipWorkBytes = 64

// sampleUnexpired implements Sample for a hash that stores expired fields. It draws larger and larger samples until one
// has enough unexpired fields.
func (h *Hash) sampleUnexpired(rng *rand.Rand, n int, visit func(name, value []byte)) {
	n = min(n, h.Len())
	var liveFields []field
	for sampleSize, sampledAll := n, false; len(liveFields) < n && !sampledAll && !h.key.space.Stopped(); sampleSize *= 4 {
		liveFields = liveFields[:0]
		sampledAll = sampleSize >= h.large.first.count
		h.large.first.sample(rng, sampleSize, h.skipExpired(func(name, value []byte) { liveFields = append(liveFields, field{name, value}) }))
		h.key.space.Work(skipWorkBytes * (min(sampleSize, h.large.first.count) - len(liveFields)))
	}
	sample(rng, n, len(liveFields), func(i int) { visit(liveFields[i].name, liveFields[i].value) })
}

// skipExpired wraps the function visit in a tree visitor that skips expired fields.
func (h *Hash) skipExpired(visit func(name, value []byte)) func(element) {
	return func(e element) {
		if !h.hasExpired(e.name()) {
			visit(e.name(), e.value)
		}
	}
}
