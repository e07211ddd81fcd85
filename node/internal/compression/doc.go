// Package compression compresses encoded protobuf messages.
//
// # Format
//
//	message:  0 (1 byte) | original length (4) | block ...
//	block:    length (4) | bytes
//
// Numbers are big-endian. No protobuf message begins with a zero byte, so a stream can mix both kinds of messages, and a
// decoder that does not know this format refuses it.
//
// Each block but the last stands for 128 KiB. If it has its original length, it holds the original bytes. Otherwise it
// holds a zstd frame. Blocks are independent, so a connection has no state, and a large message occupies an encoder
// only for one block at a time.
//
// A message expands to at most 16 MiB. Larger ones are not compressed.
package compression
