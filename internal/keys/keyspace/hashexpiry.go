package keyspace

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// A hash with fields that expire is always a tree, however small it is. Its second tree has two elements for each such field:
//
//	0, expiry (8 bytes), name    no value    the fields in the order in which they expire
//	1, name                      the expiry
//
// A field that has expired is absent for all commands, but stays in both trees until [Key.Sweep] removes it. So no command
// has to remove many fields that expire at once.
const (
	byExpiry = 0
	byName   = 1

	expiryBytes = 8
)

func expiryKey(at int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{byExpiry}, uint64(at)), name...)
}

func nameKey(name []byte) []byte { return append([]byte{byName}, name...) }

// decodeTimed reads a hash whose Kind has Timed set. It reads no pages, so the result stays valid if some are missing.
func (h *Hash) decodeTimed(body []byte) *Hash {
	end := max(len(body)-2*expiryBytes, 0)
	h.large = decodeLarge(h.key, body[:end])
	h.last, h.due = expiryIn(body[end:]), expiryIn(body[max(len(body)-expiryBytes, 0):])
	return h
}

// hideLapsed makes a key that was just read absent, if it is a hash whose fields have all expired.
func (k *Key) hideLapsed() {
	if !k.timed || k.kind != KindHash {
		return
	}
	if k.value = decodeHash(k, k.body); k.value.gone() {
		k.state, k.value = state{lapsed: true}, nil
	}
}

func expiryIn(b []byte) int64 {
	if len(b) < expiryBytes {
		return 0
	}
	return int64(binary.BigEndian.Uint64(b))
}

// appendDue completes the body of a key that has this hash, or a copy of it.
func (h *Hash) appendDue(to *Key, body []byte) []byte {
	to.timed = h.due != 0
	if !to.timed {
		return body
	}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(body, uint64(h.last)), uint64(h.due))
}

// FieldsMayExpire reports whether the key can have a hash with fields that expire.
func (k *Key) FieldsMayExpire() bool { return k.hasPages() }

// LastFieldExpiry is the latest expiry of a field of the key, in unix ms. It is 0 if none has one, or if the key is not a hash.
func (k *Key) LastFieldExpiry() int64 {
	if k.Kind() != KindHash || k.pages == 0 {
		return 0
	}
	return k.Hash().last
}

// isDue reports whether the hash stores fields that have expired.
func (h *Hash) isDue() bool { return h.due != 0 && h.due <= h.key.space.now }

// expired is how many of the stored fields have expired.
func (h *Hash) expired() int {
	if !h.isDue() {
		return 0
	}
	at, _ := h.large.second.find(expiryKey(h.key.space.now+1, nil))
	return h.large.second.rank(at)
}

// ranked returns the field with a rank in the order of expiry. Its expiry is 0 if there is none.
func (h *Hash) ranked(rank int) (name []byte, at int64) {
	e, there := h.large.second.at(rank).element()
	if !there || len(e.key) < 1+expiryBytes {
		return nil, 0
	}
	return e.key[1+expiryBytes:], expiryIn(e.key[1:])
}

// Expires is when a field expires, in unix ms, 0 for never.
func (h *Hash) Expires(name []byte) int64 {
	if h.due == 0 {
		return 0
	}
	at, there := h.large.second.find(nameKey(name))
	if !there {
		return 0
	}
	e, _ := at.element()
	return expiryIn(e.value)
}

// hasExpired reports whether a field is stored, but absent for commands.
func (h *Hash) hasExpired(name []byte) bool {
	if !h.isDue() {
		return false
	}
	at := h.Expires(name)
	return at != 0 && at <= h.key.space.now
}

// Expire sets when a field expires, 0 for never. If that time has come, it deletes the field. The field must exist.
func (h *Hash) Expire(name []byte, at int64) {
	if at != 0 && at <= h.key.space.now {
		h.Delete(name)
		return
	}
	if at == h.Expires(name) {
		return
	}
	h.persist(name)
	if at == 0 {
		return
	}
	if h.large == nil {
		h.key.touch()
		h.makeTree()
	}
	for _, e := range []element{{key: expiryKey(at, name)}, {key: nameKey(name), value: binary.BigEndian.AppendUint64(nil, uint64(at))}} {
		place, _ := h.large.second.find(e.key)
		h.large.second.insert(place, e)
	}
	if h.due == 0 || at < h.due {
		h.due = at
	}
	h.last = max(h.last, at)
}

// persist removes the expiry of a field, if it has one. It reports whether the field had expired.
func (h *Hash) persist(name []byte) (expired bool) {
	at := h.Expires(name)
	if at == 0 {
		return false
	}
	times := h.large.second
	times.removeAll([][]byte{expiryKey(at, name), nameKey(name)})
	if at == h.due {
		_, h.due = h.ranked(0)
	}
	if at == h.last {
		_, h.last = h.ranked(times.count/2 - 1)
	}
	return at <= h.key.space.now
}

// sweepBytes is how much a sweep reads before it ends early. Large fields must not make it exceed the limits of a program, because
// it would fail each time.
const sweepBytes = 4 << 20

// Sweep removes up to n fields that have expired, or the key if all have. It does nothing to other kinds of values.
func (k *Key) Sweep(n int) {
	if k.Kind() != KindHash {
		if k.lapsed && !k.there {
			k.remove()
		}
		return
	}
	h := k.Hash()
	for until := k.space.work + sweepBytes; n > 0 && h.isDue() && k.space.work < until; n-- {
		name, _ := h.ranked(0)
		h.Delete(slices.Clone(name))
	}
}

// skipWork is what it costs to pass over a field that has expired, compared with reading a byte.
const skipWork = 64

// samplePresent is Sample for a hash that stores expired fields. It draws more and more fields until enough of them are present.
func (h *Hash) samplePresent(rng *rand.Rand, n int, visit func(name, value []byte)) {
	n = min(n, h.Len())
	var found []field
	for drawn, all := n, false; len(found) < n && !all && !h.key.space.Stopped(); drawn *= 4 {
		found, all = found[:0], drawn >= h.large.first.count
		h.large.first.sample(rng, drawn, h.present(func(name, value []byte) { found = append(found, field{name, value}) }))
		h.key.space.Work(skipWork * (min(drawn, h.large.first.count) - len(found)))
	}
	sample(rng, n, len(found), func(i int) { visit(found[i].name, found[i].value) })
}

// present makes a visitor of the tree that passes over fields that have expired.
func (h *Hash) present(visit func(name, value []byte)) func(element) {
	return func(e element) {
		if !h.hasExpired(e.name()) {
			visit(e.name(), e.value)
		}
	}
}
