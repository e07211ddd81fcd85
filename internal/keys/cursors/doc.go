// Package cursors turns the places of SCAN into numbers, and back. The Redis port and the scripts of a node share a
// [Table], so a cursor can pass between them, and between nodes.
//
// A place is a shard and a name (shardscan.Place). The number holds the shard. The name does not fit, so the node that
// issues the cursor remembers it. If it has forgotten the name or does not answer, the cursor is lost, and the scan
// continues at the beginning of the shard. Every number is a valid cursor.
//
// Redis never refuses a cursor, so a program could take an error for the end of its scan. Shards are read in the order
// of their numbers, which no move changes. The price is a request to each group of a page. A lost cursor misleads its
// scan only if another scan of the same prefix and shard holds the same serial at that node.
//
// # Format
//
// A cursor has 46 bits, because Lua prints 14 digits. Its fields are:
//
//	bits              field   meaning
//	0 to 4            node    the lowest bits of the ID of the node that remembers the name
//	5                 script  1 if a script or a transaction has issued the cursor
//	6 to 9            mark    all 1
//	log2(shards)      shard   where the scan continues if the cursor is lost
//	2                 losses  how often that has happened in this shard, up to 3
//	the rest          serial  tells the node's cursors apart
//
// At the beginning of a shard, the serial is 0 and nothing is remembered. The field node then says about how many shards
// fill a page. The shard and the losses are in the lowest 32 bits, so a cursor that a program has cut to that size is
// merely lost.
//
// A number without the mark is a lost cursor of shard 0.
package cursors
