// Package remote is a client for a server of Redis or Valkey, for moving data from there or to there. It speaks RESP 2.
//
// A [Conn] sends commands and reads their replies. [Conn.Sync] turns it into the link of a replica:
//
//	replica  REPLCONF capa eof capa psync2, then PSYNC with the replication ID and the offset that it needs next
//	master   +CONTINUE and its ID, or +FULLRESYNC with an ID and an offset, and then a copy of its data
//	master   its write commands, for ever. The offset counts their bytes
//	replica  REPLCONF ACK with its offset, every second. The master drops a replica that is silent
//
// The copy is an RDB file. It stands behind its length, or between two equal marks of 40 bytes.
//
// Nothing that a server sends is trusted: all lengths have limits, and what is malformed gives [ErrProtocol].
package remote
