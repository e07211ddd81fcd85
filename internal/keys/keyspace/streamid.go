package keyspace

import (
	"cmp"
	"encoding/binary"
	"math"
	"strconv"
)

// EntryID is the ID of a stream entry: a time in unix ms, and a sequence number within that millisecond.
type EntryID struct{ Time, Number uint64 }

// MaxEntryID is the highest ID.
var MaxEntryID = EntryID{math.MaxUint64, math.MaxUint64}

// Compare is negative if a is before b, 0 if they are equal, positive otherwise.
func (a EntryID) Compare(b EntryID) int {
	return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Number, b.Number))
}

// Next returns the ID after a. It returns false if a is the highest one.
func (a EntryID) Next() (EntryID, bool) {
	a.Number++
	if a.Number == 0 {
		a.Time++
	}
	return a, a != EntryID{}
}

// Previous returns the ID before a. It returns false if a is the lowest one.
func (a EntryID) Previous() (EntryID, bool) {
	a.Number--
	if a.Number == math.MaxUint64 {
		a.Time--
	}
	return a, a != MaxEntryID
}

func (a EntryID) String() string {
	b := make([]byte, 0, 41)
	b = append(strconv.AppendUint(b, a.Time, 10), '-')
	return string(strconv.AppendUint(b, a.Number, 10))
}

// appendID appends an ID, with its time encoded relative to baseTime.
func appendID(dst []byte, id EntryID, baseTime uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, id.Time-baseTime), id.Number)
}

// reader decodes the fields of a stored value in sequence. After the first malformed field it returns zero values.
type reader struct {
	rest   []byte
	failed bool
}

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(r.rest)
	if size <= 0 {
		r.rest = nil
		r.failed = true
		return 0
	}
	r.rest = r.rest[size:]
	return n
}

func (r *reader) id(baseTime uint64) EntryID {
	time := r.number() + baseTime
	return EntryID{time, r.number()}
}

func (r *reader) item() []byte {
	item, rest, ok := nextItem(r.rest)
	r.rest = rest
	r.failed = r.failed || !ok
	return item
}
