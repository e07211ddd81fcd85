// Package reply represents the replies of Redis commands, independently of the protocol version. The Redis port writes
// replies to sockets, scripts convert them to Lua values, and the log stores the replies of writes for clients that
// retry.
package reply

import (
	"math"
	"strconv"
)

// Kind says how a reply is written.
type Kind uint8

// The kinds of replies. Stored replies contain them, so their numbers must not change.
const (
	// KindStatus is a simple string in Text.
	KindStatus Kind = iota
	// KindError is an error in Text.
	KindError
	// KindInt is an integer in N.
	KindInt
	// KindBulk is a bulk string in Data.
	KindBulk
	// KindText is a bulk string in Text.
	KindText
	// KindVerbatim is a verbatim string in Text, with the format "txt". RESP 2 uses a bulk string.
	KindVerbatim
	// KindNull is a null, which RESP 2 writes as $-1.
	KindNull
	// KindNullArray is a null, which RESP 2 writes as *-1.
	KindNullArray
	// KindBulks is an array of the bulk strings in List. A nil element is a null.
	KindBulks
	// KindArray is an array of Elems.
	KindArray
	// KindMap is a map with alternating keys and values in Elems. RESP 2 uses a flat array.
	KindMap
	// KindSet is a set of Elems. RESP 2 uses an array.
	KindSet
	// KindDouble is a number in Float. RESP 2 uses a bulk string.
	KindDouble
	// KindPairs is an array of pairs, flattened into Elems. RESP 2 uses a flat array.
	KindPairs
	// KindPairMap is like KindMap, but RESP 2 uses an array of pairs.
	KindPairMap
	// KindBool is a boolean, stored as 1 or 0 in N. RESP 2 uses an integer.
	KindBool
	// KindBigNumber is an integer of any size in Text. RESP 2 uses a bulk string.
	KindBigNumber
	// KindBulkMap is like KindMap, with bulk strings in List.
	KindBulkMap
	// KindBulkSet is like KindSet, with bulk strings in List.
	KindBulkSet
	// KindDecimal is a formatted floating-point number in Text. RESP 2 uses a bulk string.
	KindDecimal
	kindCount
)

// KindEncoded means that Data is an encoded reply. A Writer decodes it piece by piece.
const KindEncoded Kind = 255

// Reply is a reply or a part of one. It does not depend on the version of the protocol.
//
// An aggregate is a reply with elements, such as an array or a map. If a [Builder] has packed it, Elems is nil and Data
// holds N encoded elements.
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

// Errors that Redis itself never returns have their own codes. If they began with ERR, the PHP client phpredis would
// silently return false instead of throwing an exception.
const (
	// UnsupportedPrefix is the prefix of errors for requests that Redis would accept but Flotilla refuses. Most of these
	// requests exceed a size limit.
	UnsupportedPrefix = "UNSUPPORTED "
	// InternalErrorPrefix is the prefix of errors that should never happen.
	InternalErrorPrefix = "INTERNAL internal error"
)

// Error is an error line. It begins with a code, such as ERR.
func Error(s string) Reply { return Reply{Kind: KindError, Text: s} }

// Int is an integer.
func Int(n int64) Reply { return Reply{Kind: KindInt, N: n} }

// Bool is the integer 1 or 0.
func Bool(b bool) Reply {
	if b {
		return Int(1)
	}
	return Int(0)
}

// Double is a floating-point number.
func Double(f float64) Reply { return Reply{Kind: KindDouble, Float: f} }

// Decimal is a floating-point number that the caller has formatted, with a different precision than Double.
func Decimal(digits string) Reply { return Reply{Kind: KindDecimal, Text: digits} }

// Text is a bulk string.
func Text(s string) Reply { return Reply{Kind: KindText, Text: s} }

// Verbatim is a verbatim string, which clients display without quoting.
func Verbatim(s string) Reply { return Reply{Kind: KindVerbatim, Text: s} }

// Bulk is a bulk string. It retains b.
func Bulk(b []byte) Reply { return Reply{Kind: KindBulk, Data: b} }

// Null stands for a string that does not exist.
func Null() Reply { return Reply{Kind: KindNull} }

// NullArray stands for an array that does not exist.
func NullArray() Reply { return Reply{Kind: KindNullArray} }

// Bulks is an array of bulk strings. A nil element is a null.
func Bulks(list [][]byte) Reply { return Reply{Kind: KindBulks, List: list} }

// BulkMap is a map of bulk strings, given as alternating keys and values.
func BulkMap(list [][]byte) Reply { return Reply{Kind: KindBulkMap, List: list} }

// BulkSet is a set of bulk strings.
func BulkSet(list [][]byte) Reply { return Reply{Kind: KindBulkSet, List: list} }

// Array is an array.
func Array(e ...Reply) Reply { return Reply{Kind: KindArray, Elems: e} }

// Map is a map, given as alternating keys and values.
func Map(e ...Reply) Reply { return Reply{Kind: KindMap, Elems: e} }

// Set is a set.
func Set(e ...Reply) Reply { return Reply{Kind: KindSet, Elems: e} }

// Pairs is a list of pairs, such as members with their scores.
func Pairs(e ...Reply) Reply { return Reply{Kind: KindPairs, Elems: e} }

// PairMap is a map that RESP 2 writes as an array of pairs, such as the streams that XREAD returns.
func PairMap(e ...Reply) Reply { return Reply{Kind: KindPairMap, Elems: e} }

// Encoded is a reply that Append has encoded. It retains b.
func Encoded(b []byte) Reply { return Reply{Kind: KindEncoded, Data: b} }

// IsError reports whether the reply is an error.
func (r *Reply) IsError() bool { return r.Kind == KindError }

// IsNull reports whether the reply is one of the two nulls.
func (r *Reply) IsNull() bool { return r.Kind == KindNull || r.Kind == KindNullArray }

// Bytes is the approximate size of the reply in memory and on the wire.
func (r *Reply) Bytes() int {
	n := 16 + len(r.Text) + len(r.Data)
	if r.Data != nil {
		// Add the overhead of the elements of a packed aggregate.
		n += 14 * int(r.N)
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
func AppendDouble(dst []byte, f float64) []byte {
	switch {
	case math.IsInf(f, 1):
		return append(dst, "inf"...)
	case math.IsInf(f, -1):
		return append(dst, "-inf"...)
	case math.IsNaN(f):
		return append(dst, "nan"...)
	}
	// This matches %.17g in C.
	return strconv.AppendFloat(dst, f, 'g', 17, 64)
}
