package keyspace

import (
	"encoding/binary"
	"slices"
)

// A hash with fields that expire is always a tree, however small it is. Its second tree has two elements for each such field:
//
//	0, expiry (8 bytes), name    no value    the fields in the order in which they expire
//	1, name                      the expiry
//
// A field that has expired is absent for all commands, but stays in both trees until [Hash.Sweep] removes it. So no command
// takes long because many fields expire at once.
const (
	byExpiry = 0
	byName   = 1

	expiryBytes = 8
)

func expiryKey(at int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{byExpiry}, uint64(at)), name...)
}

func nameKey(name []byte) []byte { return append([]byte{byName}, name...) }

// decodeTimed reads a hash whose Kind has Timed set.
func (h *Hash) decodeTimed(body []byte) *Hash {
	end := max(len(body)-expiryBytes, 0)
	h.large, h.due = decodeLarge(h.key, body[:end]), expiryIn(body[end:])
	if now, times := h.key.space.now, h.large.second; h.due <= now {
		at, _ := times.find(expiryKey(now+1, nil))
		h.expired = times.rank(at)
	}
	return h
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
	return binary.BigEndian.AppendUint64(body, uint64(h.due))
}

// FieldsMayExpire reports whether the key can have a hash with fields that expire.
func (k *Key) FieldsMayExpire() bool { return k.hasPages() }

// OnlyExpired reports whether the hash has fields, and all of them have expired.
func (h *Hash) OnlyExpired() bool { return h.expired > 0 && h.Len() == 0 }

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
	if h.expired == 0 {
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
		h.due = 0
		if first, there := times.at(0).element(); there && len(first.key) > 0 {
			h.due = expiryIn(first.key[1:])
		}
	}
	if at > h.key.space.now {
		return false
	}
	h.expired--
	return true
}

// Sweep removes up to n fields that have expired.
func (h *Hash) Sweep(n int) {
	n = min(n, h.expired)
	if n <= 0 {
		return
	}
	var names [][]byte
	h.large.second.each(h.large.second.at(0), false, func(e element) bool {
		names = append(names, slices.Clone(e.key[min(1+expiryBytes, len(e.key)):]))
		return len(names) < n
	})
	for _, name := range names {
		h.Delete(name)
	}
}

// present makes a visitor of the tree that passes over fields that have expired.
func (h *Hash) present(visit func(name, value []byte)) func(element) {
	return func(e element) {
		if !h.hasExpired(e.name()) {
			visit(e.name(), e.value)
		}
	}
}
