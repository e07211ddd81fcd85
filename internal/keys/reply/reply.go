// Package reply is what commands answer to Redis clients, whatever version of the protocol they
// speak. The Redis port writes replies to sockets, scripts turn them into Lua values, and the log
// keeps those of writes for clients that ask again.
package reply

import (
	"math"
	"strconv"
)

// Kind says how a reply is written.
type Kind uint8

// The kinds of replies. Stored replies contain them, so their numbers must not change.
const (
	KindStatus    Kind = iota // +Text
	KindError                 // -Text
	KindInt                   // :N
	KindBulk                  // Data
	KindText                  // Text as a bulk string
	KindVerbatim              // Text; in RESP 3 a verbatim string "txt:"
	KindNull                  // $-1, in RESP 3 _
	KindNullArray             // *-1, in RESP 3 _
	KindBulks                 // array of List; a nil element is a null
	KindArray                 // array of Elems
	KindMap                   // Elems are keys and values in turn; in RESP 2 a flat array
	KindSet                   // Elems; in RESP 2 an array
	KindDouble                // Float; in RESP 2 a bulk string
	KindPairs                 // Elems are two values in turn; in RESP 2 a flat array, in RESP 3 an array of pairs
	KindPairMap               // Elems are keys and values in turn; in RESP 2 an array of pairs, in RESP 3 a map
	KindBool                  // N is 1 or 0; in RESP 2 an integer
	KindBigNumber             // Text, a number of any size; in RESP 2 a bulk string
	KindBulkMap               // map of List, keys and values in turn; in RESP 2 a flat array
	KindBulkSet               // set of List; in RESP 2 an array
	KindDecimal               // Text, a floating-point number with these digits; in RESP 2 a bulk string
	kinds
)

// KindEncoded says that Data is an encoded reply. It is written without being decoded as a whole.
const KindEncoded Kind = 255

// Reply is a reply or a part of one. It does not depend on the version of the protocol.
//
// An aggregate that a [Builder] has packed has no Elems, but N encoded elements in Data.
type Reply struct {
	Kind  Kind
	N     int64
	Float float64
	Text  string
	Data  []byte
	List  [][]byte
	Elems []Reply
}

// Status is a simple string, such as OK.
func Status(s string) Reply { return Reply{Kind: KindStatus, Text: s} }

// OK is the status OK.
func OK() Reply { return Status("OK") }

// Errors that redis-server does not give begin with a word of their own, because phpredis returns false for those that
// begin with ERR, without an exception.
const (
	Unsupported = "UNSUPPORTED "            // begins the refusal of what would be allowed in Redis, mostly for its size
	Internal    = "INTERNAL internal error" // begins an error that should never happen
)

// Error is an error line. It begins with a code, such as ERR.
func Error(s string) Reply { return Reply{Kind: KindError, Text: s} }

// Int is an integer.
func Int(n int64) Reply { return Reply{Kind: KindInt, N: n} }

// Bool is 1 or 0.
func Bool(b bool) Reply {
	if b {
		return Int(1)
	}
	return Int(0)
}

// Double is a floating-point number.
func Double(f float64) Reply { return Reply{Kind: KindDouble, Float: f} }

// Decimal is a floating-point number that has more or fewer digits than Double writes.
func Decimal(digits string) Reply { return Reply{Kind: KindDecimal, Text: digits} }

// Text is a bulk string.
func Text(s string) Reply { return Reply{Kind: KindText, Text: s} }

// Verbatim is text for people.
func Verbatim(s string) Reply { return Reply{Kind: KindVerbatim, Text: s} }

// Bulk is a bulk string. It keeps b.
func Bulk(b []byte) Reply { return Reply{Kind: KindBulk, Data: b} }

// Null stands for a string that does not exist.
func Null() Reply { return Reply{Kind: KindNull} }

// NullArray stands for an array that does not exist.
func NullArray() Reply { return Reply{Kind: KindNullArray} }

// Bulks is an array of bulk strings. A nil element is a null.
func Bulks(list [][]byte) Reply { return Reply{Kind: KindBulks, List: list} }

// BulkMap is a map of bulk strings: keys and values in turn.
func BulkMap(list [][]byte) Reply { return Reply{Kind: KindBulkMap, List: list} }

// BulkSet is a set of bulk strings.
func BulkSet(list [][]byte) Reply { return Reply{Kind: KindBulkSet, List: list} }

// Array is an array.
func Array(e ...Reply) Reply { return Reply{Kind: KindArray, Elems: e} }

// Map is a map of keys and values, which come in turn.
func Map(e ...Reply) Reply { return Reply{Kind: KindMap, Elems: e} }

// Set is a set.
func Set(e ...Reply) Reply { return Reply{Kind: KindSet, Elems: e} }

// Pairs is a list of pairs, such as members with their scores.
func Pairs(e ...Reply) Reply { return Reply{Kind: KindPairs, Elems: e} }

// PairMap is a map that RESP 2 shows as a list of pairs, such as the streams that XREAD returns.
func PairMap(e ...Reply) Reply { return Reply{Kind: KindPairMap, Elems: e} }

// Encoded is a reply that Append has encoded. It keeps b.
func Encoded(b []byte) Reply { return Reply{Kind: KindEncoded, Data: b} }

// IsError reports whether the reply is an error.
func (r *Reply) IsError() bool { return r.Kind == KindError }

// IsNull reports whether the reply is one of the two nulls.
func (r *Reply) IsNull() bool { return r.Kind == KindNull || r.Kind == KindNullArray }

// Bytes is the approximate size of the reply in memory and on the wire.
func (r *Reply) Bytes() int {
	n := 16 + len(r.Text) + len(r.Data)
	if r.Data != nil {
		n += 14 * int(r.N) // of a packed aggregate
	}
	for _, b := range r.List {
		n += 16 + len(b)
	}
	for i := range r.Elems {
		n += r.Elems[i].Bytes()
	}
	return n
}

// AppendDouble appends a floating-point number as Redis 7.0 writes it.
func AppendDouble(to []byte, f float64) []byte {
	switch {
	case math.IsInf(f, 1):
		return append(to, "inf"...)
	case math.IsInf(f, -1):
		return append(to, "-inf"...)
	case math.IsNaN(f):
		return append(to, "nan"...)
	}
	return strconv.AppendFloat(to, f, 'g', 17, 64) // as %.17g in C
}
