// Package sampling finds out which keys take the space of a node's replicas, with bounded work.
//
// The bytes of a key are those of its name and its value. The record of a value with pages knows its size, so no page is
// read. Keys that have expired count until they are removed.
//
// # Two passes
//
// A key with pages takes little room among the keys, however large it is. So each group is read in two passes:
//
//	pass   walks through   counts
//	1      the pages       the keys that have pages, with one seek for each
//	2      the keys        all other keys
//
// Each pass first reads in order. If that ends within its budget, its result is exact. Once it is clear that it will not,
// the pass stops reading the classes (databases) that have many keys, and goes on with the others. It estimates the rest
// of the stopped classes from random parts of the store; see statestore.Drawer.
//
// In the first pass, the chance to meet a key grows with its size. That pass spends its first draws on finding keys,
// which then count exactly. So a key that holds a noticeable share of the data is found, and adds no error.
//
// # Limits
//
// The groups of a request share a budget of reads and of time, one group after another. Work is booked with the node's
// pacer. So a node that is busy with clients reads less in its time, and reports a wider margin.
//
// Counters for each prefix would make every write read the old value, and nobody knows the prefixes in advance. The
// price of sampling is that two runs give different figures. In a large group, a few large strings without pages that
// lie together can be missed, and the margins do not show it.
package sampling
