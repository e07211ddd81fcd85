package keyspace

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// largeString is a string that is split into pages, which are separate internal keys; see package largestring. A program (a
// Redis command, transaction or script) that needs a missing page, one that is not loaded yet, runs again once it is.
type largeString struct {
	key  *Key
	head largestring.Head
	// cachedBytes holds the whole string until the next write.
	cachedBytes []byte
}

func (t *largeString) encode() []byte { return t.head.Encode() }

func (t *largeString) isGone() bool { return false }

func (t *largeString) size() int { return t.head.Bytes }

// copyTo copies the string to another key, skipping pages that are all zeros.
func (t *largeString) copyTo(dst *Key) {
	if !dst.mayBeLarge(t.head.Bytes) {
		dst.SetBytes(t.bytes(), 0)
		return
	}
	dstString := dst.makeLargeString(nil)
	dstString.head.Bytes = t.head.Bytes
	dstString.head.PageBytes = t.head.PageBytes
	for n := range t.head.PageCount() {
		if t.shouldStop() {
			return
		}
		if page := t.page(uint32(n)).pageBody(); len(page) > 0 {
			dstString.page(uint32(n)).setPage(page)
		}
	}
}

// shouldStop reports whether to stop reading pages, because the program has to run again anyway.
func (t *largeString) shouldStop() bool {
	return t.key.space.Stopped() || len(t.key.space.missingKeys) >= missingStringPagesMax
}

// missingStringPagesMax is how many missing pages of a string a program may request in one run.
const missingStringPagesMax = 4096

func (t *largeString) page(number uint32) *Key {
	k := (&pages{owner: t.key, id: t.head.ID}).key(number)
	k.isLoaded = k.isLoaded || t.key.space.newStringIDs[t.head.ID]
	return k
}

// bytes is the whole string.
func (t *largeString) bytes() []byte {
	if t.cachedBytes != nil {
		return t.cachedBytes
	}
	// Charge the full length here, because pages of zeros are not stored and cost nothing to load.
	t.key.space.allocatedBytes += t.head.Bytes
	b := t.read(0, t.head.Bytes)
	// Cache the result only if no page can be missing from it.
	if len(t.key.space.missingKeys) == 0 && !t.key.space.Stopped() {
		t.cachedBytes = b
	}
	return b
}

// part returns the bytes in [from, to).
func (t *largeString) part(from, to int) []byte {
	if t.cachedBytes != nil {
		return t.cachedBytes[from:to:to]
	}
	t.key.space.workBytes += to - from
	return t.read(from, to)
}

// read assembles the bytes in [from, to) from pages. If the range is long and the program has exceeded its limits, it
// returns an empty slice.
func (t *largeString) read(from, to int) []byte {
	if to-from > t.head.PageBytes+8 && t.key.space.Exhausted() {
		return []byte{}
	}
	b := make([]byte, to-from)
	rest := b
	for s := range t.head.PageParts(from, to) {
		if t.shouldStop() {
			break
		}
		page := t.page(s.Page)
		page.load()
		if s.From < len(page.body) {
			copy(rest[:s.To-s.From], page.body[s.From:])
		}
		rest = rest[s.To-s.From:]
	}
	return b
}

// write overwrites the string at an offset, extending it if necessary.
func (t *largeString) write(offset int, part []byte) {
	t.key.touch()
	t.head.Bytes = max(t.head.Bytes, offset+len(part))
	t.cachedBytes = nil
	for s := range t.head.PageParts(offset, offset+len(part)) {
		n := s.To - s.From
		if n == t.head.PageBytes {
			t.page(s.Page).setPage(largestring.Trim(part[:n]))
		} else {
			t.page(s.Page).overwritePage(s.From, part[:n])
		}
		part = part[n:]
	}
}

// overwritePage changes a part of a string's page.
func (k *Key) overwritePage(offset int, part []byte) {
	k.load()
	if len(k.body) == 0 {
		if len(largestring.Trim(part)) == 0 {
			return
		}
		k.setPage(nil)
	}
	k.overwriteBody(offset, part)
	k.body = largestring.Trim(k.body)
}

// overwriteBody writes part at an offset of the body, and pads a shorter body with zeros. It copies the body only if that
// is shared. A copy for each write would take a transaction of a few thousand SETBIT or APPEND over the work limit.
func (k *Key) overwriteBody(offset int, part []byte) {
	k.markChanged(written)
	addedBytes := max(offset+len(part)-len(k.body), 0)
	if k.ownsBody {
		k.body = append(k.body, make([]byte, addedBytes)...)
	} else {
		sharedBody := k.body
		k.body = make([]byte, len(sharedBody)+addedBytes)
		k.space.workBytes += copy(k.body, sharedBody)
		k.ownsBody = true
	}
	copy(k.body[offset:], part)
	k.space.workBytes += max(addedBytes, len(part))
}

// pageBody returns the content of a string's page. A page of zeros is not stored, so its content is empty.
func (k *Key) pageBody() []byte {
	k.load()
	return k.shareBody()
}

func (k *Key) setPage(body []byte) {
	k.markChanged(written)
	k.state = state{exists: true, kind: KindRawPage, body: body}
	k.space.workBytes += len(body)
}

// largeString is the value of a key that has a large string.
func (k *Key) largeString() *largeString {
	if k.value == nil {
		k.value = &largeString{key: k, head: largestring.Decode(k.body)}
	}
	return k.value.(*largeString)
}

// InPages reports whether the key has a string with pages.
func (k *Key) InPages() bool { return k.pagesID != 0 && k.kind == KindString }

// mayBeLarge reports whether a string of that size gets pages.
func (k *Key) mayBeLarge(size int) bool {
	return largestring.NeedsPages(size) && k.canHavePages()
}

// makeLargeString sets the key to a large string with the given value. The key must be a string or absent.
func (k *Key) makeLargeString(value []byte) *largeString {
	expires := k.Expires()
	k.markChanged(written)
	t := &largeString{key: k, head: largestring.New(k.space.newID()|1, len(value))}
	k.state = state{exists: true, pagesID: t.head.ID, expires: expires}
	k.value = t
	if k.space.newStringIDs == nil {
		k.space.newStringIDs = make(map[uint64]bool)
	}
	k.space.newStringIDs[t.head.ID] = true
	for s := range t.head.PageParts(0, len(value)) {
		if page := largestring.Trim(value[:s.To]); len(page) > 0 {
			t.page(s.Page).setPage(page)
		}
		value = value[s.To:]
	}
	return t
}

// BytesMax returns the maximum length of a string that this key can hold.
func (k *Key) BytesMax() int {
	if k.canHavePages() {
		return limits.StringBytesMax
	}
	return limits.ValueBytesMax
}

// Part returns the bytes of a string in [from, to), truncated at the end of the string.
func (k *Key) Part(from, to int) []byte {
	to = min(to, k.Size())
	if from >= to {
		return nil
	}
	if k.InPages() {
		return k.largeString().part(from, to)
	}
	if k.ownsBody {
		// Sharing even one byte would make the next write copy the whole string.
		k.space.workBytes += to - from
		return bytes.Clone(k.body[from:to])
	}
	return k.Bytes()[from:to]
}

// Overwrite writes part at an offset of a string, padding a shorter string with zeros. The key must be a string or
// absent. It keeps its expiry.
func (k *Key) Overwrite(offset int, part []byte) {
	size := max(k.Size(), offset+len(part))
	switch {
	case k.InPages():
		k.largeString().write(offset, part)
	case k.mayBeLarge(size):
		k.makeLargeString(k.Bytes()).write(offset, part)
	default:
		if !k.Exists() {
			k.SetBytes(nil, 0)
		}
		k.overwriteBody(offset, part)
	}
}
