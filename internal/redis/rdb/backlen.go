package rdb

import (
	"bytes"
	"errors"
	"math/bits"
)

// Backlen selects the encoding of the size that follows each element of a listpack. Both forms use 7 bits per byte.
//
// Servers disagree about the sizes 2^14-1, 2^21-1 and 2^28-1. A server reads only its own form, and may crash on the
// other one. The version of a payload does not tell them apart, and a string of such a size has no other encoding.
// This package reads both forms. It writes listpacks only for streams.
type Backlen int

const (
	// PaddedBacklen puts a zero byte before those three sizes, as Redis 7 does.
	PaddedBacklen Backlen = iota
	// ShortBacklen uses as few bytes as possible, as Redis 8.8 does.
	ShortBacklen
)

// longStringHeaderBytes is the header size of a listpack string of 4 KiB or more.
const longStringHeaderBytes = 5

func formsDiffer(size int) bool { return size == 1<<14-1 || size == 1<<21-1 || size == 1<<28-1 }

// width returns how many bytes follow an element of the given size.
func (form Backlen) width(size int) int {
	n := (bits.Len(uint(size)) + 6) / 7
	if form == PaddedBacklen && formsDiffer(size) {
		n++
	}
	return n
}

// append appends the backlen of an element. All bytes but the first have their highest bit set.
func (form Backlen) append(b []byte, size int) []byte {
	shift := 7 * (form.width(size) - 1)
	b = append(b, byte(size>>shift))
	for shift -= 7; shift >= 0; shift -= 7 {
		b = append(b, byte(size>>shift)|0x80)
	}
	return b
}

// skipBacklen reads the backlen of an element in either form.
func (d *decoder) skipBacklen(size int) {
	form := ShortBacklen
	if len(d.rest) > 0 && d.rest[0] == 0 {
		form = PaddedBacklen
	}
	d.take(uint64(form.width(size)))
}

// DependsOnBacklen reports whether the payload of the value differs between the forms of [Backlen].
func (v *Value) DependsOnBacklen() bool {
	if v.Stream == nil {
		return false
	}
	for _, e := range v.Stream.Entries {
		for _, field := range e.Fields {
			if formsDiffer(longStringHeaderBytes + len(field)) {
				return true
			}
		}
	}
	return false
}

// BacklenProbe returns a string of the smallest size for which the forms of [Backlen] differ. See [BacklenOf].
func BacklenProbe() []byte { return bytes.Repeat([]byte("x"), 1<<14-1-longStringHeaderBytes) }

// BacklenOf returns the form that a server uses. The payload is the server's dump of a stream whose only value is
// [BacklenProbe].
func BacklenOf(payload []byte) (Backlen, error) {
	probe := BacklenProbe()
	d := decoder{rest: payload, limits: Limits{Bytes: 2 * len(probe)}}
	// The type, the number of nodes and the ID of the first node precede the listpack.
	d.byte()
	d.number()
	d.string()
	_, after, _ := bytes.Cut(d.string(), probe)
	for _, form := range []Backlen{PaddedBacklen, ShortBacklen} {
		if bytes.HasPrefix(after, form.append(nil, longStringHeaderBytes+len(probe))) {
			return form, nil
		}
	}
	return 0, errors.New("its dump of a stream has an unknown format")
}
