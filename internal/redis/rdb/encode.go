package rdb

import (
	"encoding/binary"
	"hash/crc64"
	"math"
	"math/bits"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Value is a value in a payload.
type Value struct {
	Kind keyspace.Kind
	// Items holds the string, or the elements of a collection. For a hash, it holds alternating fields and values.
	Items [][]byte
	// Scores holds the score of each item of a sorted set.
	Scores []float64
	// Stream is set instead of Items for a stream.
	Stream *Stream

	// Expiries holds the expiry of each hash field in unix ms, or 0 for never. It is nil if no field expires.
	Expiries []int64
}

// version is the version of the format that Redis 7.0 writes.
const version = 10

// footerBytes is the size of the version and the checksum.
const footerBytes = 10

// The type numbers of values. typeZSetText stores scores as text. Redis wrote typeStream before 7.0, and introduced
// typeStream2 in 7.0, typeStream3 in 7.2, typeStream4 in 8.6, and typeStream5 in 8.8. Valkey writes typeStream3.
const (
	typeString          = 0
	typeList            = 1
	typeSet             = 2
	typeZSetText        = 3
	typeHash            = 4
	typeZSet            = 5
	typeListZiplist     = 10
	typeSetIntset       = 11
	typeZSetZiplist     = 12
	typeHashZiplist     = 13
	typeListOfZiplists  = 14
	typeStream          = 15
	typeHashListpack    = 16
	typeZSetListpack    = 17
	typeListOfListpacks = 18
	typeStream2         = 19
	typeSetListpack     = 20
	typeStream3         = 21
	typeStream4         = 26
	typeStream5         = 27
)

var typeNumbers = map[keyspace.Kind]byte{
	keyspace.KindString: typeString,
	keyspace.KindList:   typeList,
	keyspace.KindSet:    typeSet,
	keyspace.KindHash:   typeHash,
	keyspace.KindZSet:   typeZSet,
	keyspace.KindStream: typeStream2,
}

// The markers in the first byte of a length.
const (
	length14 = 0x40
	length32 = 0x80
	length64 = 0x81
	// specialMarker means that the low 6 bits identify a string encoding instead of a length.
	specialMarker = 0xc0
)

// The special string encodings.
const (
	specialInt8 = iota
	specialInt16
	specialInt32
	specialLZF
)

// Encode returns the payload of a value. It uses [PaddedBacklen], as Redis 7 does, which matters only for some streams.
func Encode(v Value) []byte { return EncodeWith(v, PaddedBacklen) }

// EncodeWith returns the payload of a value for a server that expects the given encoding of the sizes in a listpack.
func EncodeWith(v Value, form Backlen) []byte {
	if v.hasExpiries() {
		return withFooter(encodeTimed(v), versionTimed)
	}
	size := 16 + footerBytes + 8*len(v.Scores)
	for _, item := range v.Items {
		size += 5 + len(item)
	}
	b := append(make([]byte, 0, size), typeNumbers[v.Kind])
	switch v.Kind {
	case keyspace.KindString:
	case keyspace.KindStream:
		b = appendStream(b, v.Stream, form)
	case keyspace.KindHash:
		b = appendLength(b, len(v.Items)/2)
	default:
		b = appendLength(b, len(v.Items))
	}
	for i, item := range v.Items {
		b = appendString(b, item)
		if v.Scores != nil {
			b = binary.LittleEndian.AppendUint64(b, math.Float64bits(v.Scores[i]))
		}
	}
	return withFooter(b, version)
}

func withFooter(b []byte, version byte) []byte {
	b = append(b, version, 0)
	return binary.LittleEndian.AppendUint64(b, checksum(b))
}

func appendLength(b []byte, n int) []byte {
	switch {
	case n < 1<<6:
		return append(b, byte(n))
	case n < 1<<14:
		return append(b, length14|byte(n>>8), byte(n))
	}
	return binary.BigEndian.AppendUint32(append(b, length32), uint32(n))
}

func appendString(b, s []byte) []byte {
	n, err := strconv.ParseInt(string(s[:min(len(s), 12)]), 10, 32)
	if err != nil || strconv.FormatInt(n, 10) != string(s) {
		return append(appendLength(b, len(s)), s...)
	}
	code, size := specialInt8, 1
	for n != signedInt(binary.LittleEndian.AppendUint64(nil, uint64(n))[:size]) {
		code++
		size *= 2
	}
	b = append(b, specialMarker|byte(code))
	return append(b, binary.LittleEndian.AppendUint64(nil, uint64(n))[:size]...)
}

// signedInt decodes a signed little-endian integer of up to 8 bytes.
func signedInt(b []byte) int64 {
	n := uint64(0)
	for i, c := range b {
		n |= uint64(c) << (8 * i)
	}
	unusedBits := 64 - 8*len(b)
	return int64(n<<unusedBits) >> unusedBits
}

var crcTable = crc64.MakeTable(bits.Reverse64(0xad93d23594c935a9))

// checksum is the CRC-64 of Redis. Unlike Go's, it begins with 0 and does not invert the result.
func checksum(b []byte) uint64 { return ^crc64.Update(math.MaxUint64, crcTable, b) }
