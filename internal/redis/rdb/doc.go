// Package rdb converts values to and from the payloads of DUMP and RESTORE, so that they can be exchanged with
// a redis-server. It also reads RDB files. A payload is:
//
//	type      1 byte
//	value     see below
//	version   2 bytes, little-endian
//	CRC-64    8 bytes, little-endian; covers all earlier bytes
//
// [Encode] writes the plain types of Redis 7.0: a string, or an element count followed by the elements.
// [Decode] also reads the compact types in which Redis stores small collections: a listpack, a ziplist (before 7.0) or
// an intset, each wrapped in a string. Streams have their own types; see [Stream]. So do hashes with expiring fields,
// which need Redis 7.4; see timed.go. Other types, such as those of modules, are rejected with an error that includes
// the type number.
//
// In a listpack, each element is followed by its own size, so that the list can be read backwards. Redis calls this
// size the backlen; see [Backlen].
//
// A length has 6, 14, 32 or 64 bits, depending on its first byte. A string is either length-prefixed, encoded as an
// integer, or compressed with LZF.
//
// A [File] is:
//
//	header    9 bytes: REDIS or VALKEY, and the version in digits
//	entries   each is a type, a key name and a value, or an opcode (see file.go) and its operands
//	end       1 byte: 255
//	CRC-64    8 bytes that cover all earlier bytes, or 0
package rdb
