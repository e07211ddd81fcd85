package rdb

import (
	"encoding/binary"
	"math"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// The types of hashes with expiring fields, called timed hashes here. Times are in unix ms, and 8-byte times are
// little-endian.
const (
	// typeHashTimedValkey has a count, and then each field's name, value and expiry (8 bytes, -1 for never).
	typeHashTimedValkey = 22
	// typeHashTimed has the earliest expiry (8 bytes), a count, and then each field's expiry, name and value. A field's
	// expiry is stored as 1 plus its offset from the earliest expiry, or as 0 for never.
	typeHashTimed = 24
	// typeHashTimedListpack has the earliest expiry (8 bytes), and then a listpack with each field's name, value and
	// expiry (0 for never).
	typeHashTimedListpack = 25
)

// Versions of the format.
const (
	// versionTimed is written by Redis 7.4.
	versionTimed = 12
	// versionValkey is written by Valkey 9. All versions of Redis are lower.
	versionValkey = 80
)

// isKnownTypeIn reports whether a type number has the same meaning in the given format version as in this package.
// Redis and Valkey assign the numbers from 22 up independently.
func isKnownTypeIn(valueType byte, formatVersion uint16) bool {
	if formatVersion >= versionValkey {
		return valueType <= typeHashTimedValkey
	}
	// Release candidates of Redis 7.4 used the number 22 for a different format.
	return valueType != typeHashTimedValkey || formatVersion < versionTimed
}

// expiryMax is the latest field expiry that a payload may have.
const expiryMax = 1<<48 - 1

func (v *Value) hasExpiries() bool {
	return slices.ContainsFunc(v.Expiries, func(expiry int64) bool { return expiry != 0 })
}

func encodeTimed(v Value) []byte {
	earliest := int64(math.MaxInt64)
	for _, expiry := range v.Expiries {
		if expiry != 0 {
			earliest = min(earliest, expiry)
		}
	}
	b := appendLength(binary.LittleEndian.AppendUint64([]byte{typeHashTimed}, uint64(earliest)), len(v.Expiries))
	for i, expiry := range v.Expiries {
		if expiry == 0 {
			b = appendLength(b, 0)
		} else {
			b = binary.BigEndian.AppendUint64(append(b, length64), uint64(expiry-earliest+1))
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
	v.Kind = keyspace.KindHash
	v.Items = append(v.Items, name, value)
	v.Expiries = append(v.Expiries, expires)
}

func (d *decoder) time() int64 { return signedInt(d.take(8)) }

func (d *decoder) timedHash() (v Value) {
	earliest := d.time()
	for n, _ := d.length(); n > 0 && d.fault == ""; n-- {
		expires := int64(0)
		if offset, _ := d.length(); offset != 0 {
			expires = earliest + int64(offset-1)
		}
		d.addField(&v, d.string(), d.string(), expires)
	}
	return v
}

func (d *decoder) timedListpack() (v Value) {
	d.time()
	items := d.readPacked(readListpack)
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
		name := d.string()
		value := d.string()
		expires := d.time()
		if expires == -1 {
			expires = 0
		}
		d.addField(&v, name, value, expires)
	}
	return v
}
