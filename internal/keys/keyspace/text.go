package keyspace

import (
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// text is a large string, see package largestring. Its pages are keys of their own, as those of collections.
type text struct {
	key  *Key
	head largestring.Head
	all  []byte // the whole string, if it was needed and has not changed since
}

func (t *text) encode() []byte { return t.head.Encode() }

func (t *text) gone() bool { return false }

func (t *text) size() int { return t.head.Bytes }

// copyTo copies the pages that there are.
func (t *text) copyTo(to *Key) {
	if !to.mayBeLarge(t.head.Bytes) {
		to.SetBytes(t.bytes(), 0)
		return
	}
	copied := to.makeText(nil)
	copied.head.Bytes, copied.head.PageBytes = t.head.Bytes, t.head.PageBytes
	for n := range t.head.Pages() {
		if t.asksEnough() {
			return
		}
		if page := t.page(uint32(n)).pageBody(); len(page) > 0 {
			copied.page(uint32(n)).setPage(page)
		}
	}
}

// asksEnough reports whether to stop reading pages, because the program has to run again anyway.
func (t *text) asksEnough() bool {
	return t.key.space.Stopped() || len(t.key.space.missing) >= pagesAsked
}

// pagesAsked is how many pages that are missing a string asks for at once.
const pagesAsked = 4096

func (t *text) page(number uint32) *Key {
	k := (&pages{owner: t.key, id: t.head.ID}).key(number)
	k.loaded = k.loaded || t.key.space.newTexts[t.head.ID]
	return k
}

// bytes is the whole string.
func (t *text) bytes() []byte {
	if t.all != nil {
		return t.all
	}
	t.key.space.built += t.head.Bytes // zeros have no pages, so nothing else counts them
	b := t.read(0, t.head.Bytes)
	if len(t.key.space.missing) == 0 && !t.key.space.Stopped() { // otherwise pages may be missing
		t.all = b
	}
	return b
}

// part is the string from one byte up to and without another.
func (t *text) part(from, to int) []byte {
	if t.all != nil {
		return t.all[from:to:to]
	}
	t.key.space.work += to - from
	return t.read(from, to)
}

// read returns nothing instead of a long part, if the program is exhausted.
func (t *text) read(from, to int) []byte {
	if to-from > t.head.PageBytes+8 && t.key.space.Exhausted() {
		return []byte{}
	}
	b := make([]byte, to-from)
	rest := b
	for s := range t.head.Spans(from, to) {
		if t.asksEnough() {
			break
		}
		if page := t.page(s.Page).pageBody(); s.From < len(page) {
			copy(rest[:s.To-s.From], page[s.From:])
		}
		rest = rest[s.To-s.From:]
	}
	return b
}

// write overwrites a part of the string. The string becomes longer if it ends before the part does.
func (t *text) write(at int, part []byte) {
	t.key.touch()
	t.head.Bytes, t.all = max(t.head.Bytes, at+len(part)), nil
	for s := range t.head.Spans(at, at+len(part)) {
		page := t.page(s.Page)
		if n := s.To - s.From; n == t.head.PageBytes {
			page.setPage(largestring.Trim(part[:n]))
		} else if old := page.pageBody(); len(old) > 0 || len(largestring.Trim(part[:n])) > 0 {
			page.setPage(largestring.Overwrite(old, s.From, part[:n]))
		}
		part = part[s.To-s.From:]
	}
}

// pageBody is the content of a page of a string. It is empty if there is none, because then it has only zeros.
func (k *Key) pageBody() []byte {
	k.load()
	return k.body
}

func (k *Key) setPage(body []byte) {
	k.change(written)
	k.state = state{there: true, kind: KindText, body: body}
	k.space.work += len(body)
}

// text is the value of a key that has a large string.
func (k *Key) text() *text {
	if k.value == nil {
		k.value = &text{key: k, head: largestring.Decode(k.body)}
	}
	return k.value.(*text)
}

// InPages reports whether the key has a string with pages.
func (k *Key) InPages() bool { return k.pages != 0 && k.kind == String }

// mayBeLarge reports whether a string of that size gets pages.
func (k *Key) mayBeLarge(size int) bool {
	return k.space.largeStrings && largestring.Has(size) && k.hasPages()
}

// makeText makes the key, which is a string or does not exist, a large string with a value.
func (k *Key) makeText(value []byte) *text {
	expires := k.Expires()
	k.change(written)
	t := &text{key: k, head: largestring.New(k.space.newID()|1, len(value))}
	k.state = state{there: true, pages: t.head.ID, expires: expires}
	k.value = t
	if k.space.newTexts == nil {
		k.space.newTexts = make(map[uint64]bool)
	}
	k.space.newTexts[t.head.ID] = true
	for s := range t.head.Spans(0, len(value)) {
		if page := largestring.Trim(value[:s.To]); len(page) > 0 {
			t.page(s.Page).setPage(page)
		}
		value = value[s.To:]
	}
	return t
}

// AllowLargeStrings lets strings, and elements of collections, be large from now on. The group that stores them must have level 3.
func (s *Space) AllowLargeStrings() { s.largeStrings = true }

// BytesMax is how long a string can be under the key.
func (k *Key) BytesMax() int {
	if k.space.largeStrings && k.hasPages() {
		return limits.StringBytesMax
	}
	return limits.ValueBytesMax
}

// Part is a string from one byte up to and without another, as far as the string has them.
func (k *Key) Part(from, to int) []byte {
	to = min(to, k.Size())
	if from >= to {
		return nil
	}
	if k.InPages() {
		return k.text().part(from, to)
	}
	return k.Bytes()[from:to]
}

// Overwrite writes a part of a string, from a position on. If the string ends before that, zeros follow it. The key must be
// a string or absent, and keeps its expiry.
func (k *Key) Overwrite(at int, part []byte) {
	size := max(k.Size(), at+len(part))
	switch {
	case k.InPages():
		k.text().write(at, part)
	case k.mayBeLarge(size):
		k.makeText(k.Bytes()).write(at, part)
	default:
		value := make([]byte, size)
		copy(value, k.Bytes())
		copy(value[at:], part)
		k.SetBytes(value, k.Expires())
	}
}
