// Package remote is a RESP 2 client for Redis and Valkey servers, which is used to import and export data.
//
// A [Conn] sends commands and reads their replies. [Conn.Sync] turns it into a replication link:
//
//	replica  REPLCONF capa eof capa psync2, then PSYNC with the replication ID and the offset that it needs next
//	master   +CONTINUE and its ID, or +FULLRESYNC with an ID and an offset, and then a copy of its data
//	master   an endless stream of write commands. The offset counts their bytes
//	replica  REPLCONF ACK with its offset, every second. The master drops a replica that is silent
//
// The copy is an RDB file. It is either prefixed with its length, or enclosed by two identical 40-byte marks.
//
// The client does not trust the server: all lengths have limits, and malformed input results in [ErrProtocol].
package remote
