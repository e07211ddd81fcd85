package rdb

import (
	"encoding/binary"
	"math"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Types of hashes with fields that expire. Times are unix ms; those of 8 bytes are little-endian.
const (
	typeHashTimedValkey   = 22 // count, and for each field: name, value, expiry (8 bytes, -1 for never)
	typeHashTimed         = 24 // earliest expiry (8 bytes), count, and for each field: 1 + how much later it expires (0 for never), name, value
	typeHashTimedListpack = 25 // earliest expiry (8 bytes), and a listpack with name, value and expiry (0 for never) of each field
)

// Versions of the format.
const (
	versionTimed  = 12 // Redis 7.4
	versionValkey = 80 // Valkey 9; those of Redis are lower
)

// sameType reports whether a number means the same in a version as here. From 22 on, Redis and Valkey give them out
// on their own.
func sameType(number byte, of uint16) bool {
	if of >= versionValkey {
		return number <= typeHashTimedValkey
	}
	return number != typeHashTimedValkey || of < versionTimed // candidates for Redis 7.4 had another such type
}

// expiryMax is the latest expiry in a payload.
const expiryMax = 1<<48 - 1

func (v *Value) hasExpiries() bool {
	return slices.ContainsFunc(v.Expiries, func(at int64) bool { return at != 0 })
}

func encodeTimed(v Value) []byte {
	earliest := int64(math.MaxInt64)
	for _, at := range v.Expiries {
		if at != 0 {
			earliest = min(earliest, at)
		}
	}
	b := appendLength(binary.LittleEndian.AppendUint64([]byte{typeHashTimed}, uint64(earliest)), len(v.Expiries))
	for i, at := range v.Expiries {
		if at == 0 {
			b = appendLength(b, 0)
		} else {
			b = binary.BigEndian.AppendUint64(append(b, length64), uint64(at-earliest+1))
		}
		b = appendString(appendString(b, v.Items[2*i]), v.Items[2*i+1])
	}
	return b
}

// addField adds a field to a hash.
func (d *decoder) addField(v *Value, name, value []byte, expires int64) {
	if expires < 0 || expires > expiryMax {
		d.fail(errFormat)
	}
	v.Kind, v.Items, v.Expiries = keyspace.KindHash, append(v.Items, name, value), append(v.Expiries, expires)
}

func (d *decoder) time() int64 { return signed(d.take(8)) }

func (d *decoder) timedHash() (v Value) {
	earliest := d.time()
	for n, _ := d.length(); n > 0 && d.fault == ""; n-- {
		expires := int64(0)
		if later, _ := d.length(); later != 0 {
			expires = earliest + int64(later-1)
		}
		d.addField(&v, d.string(), d.string(), expires)
	}
	return v
}

func (d *decoder) timedListpack() (v Value) {
	d.time()
	items := d.packed(listpack)
	for ; len(items) >= 3; items = items[3:] {
		expires, err := strconv.ParseInt(string(items[2]), 10, 64)
		if err != nil {
			break
		}
		d.addField(&v, items[0], items[1], expires)
	}
	if len(items) > 0 {
		d.fail(errFormat)
	}
	return v
}

func (d *decoder) valkeyHash() (v Value) {
	for n, _ := d.length(); n > 0 && d.fault == ""; n-- {
		name, value, expires := d.string(), d.string(), d.time()
		if expires == -1 {
			expires = 0
		}
		d.addField(&v, name, value, expires)
	}
	return v
}
