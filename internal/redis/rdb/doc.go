// Package rdb converts values to and from the payloads of DUMP and RESTORE, so that they can be exchanged with
// a redis-server. It also reads RDB files. A payload is:
//
//	type     1
//	value        see below
//	version  2   of the format, little-endian
//	CRC-64   8   of all bytes before it, little-endian
//
// [Encode] writes the plain types: a string, or a number of elements and the elements. Every Redis reads them.
// [Decode] also reads the compact types in which Redis stores small collections: a listpack, a ziplist (before
// 7.0) or an intset in a string. Streams have a type of their own, see [Stream]. So have hashes with fields that expire, which
// need Redis 7.4; see timed.go. Other types, such as those of modules, are refused with their number.
//
// A length has 6, 14, 32 or 64 bits, as its first two bits say. A string stands behind its length, or is an
// integer, or is compressed with LZF.
//
// A [File] is:
//
//	header   9   REDIS or VALKEY, and the version in digits
//	entries      each a type, the name of a key and its value, or one of the codes in file.go and what follows it
//	end      1   255
//	CRC-64   8   of all bytes before it, or 0
package rdb
