// Package contended is a checked load of transactions on hot and cold keys. Its callers are many, and start their calls
// together. So Updates take turns, and reads and writes share bundles.
//
// A site is one Go client and the Redis port of one node. Each site has all kinds of callers. The sites stop writing in
// turn, because a router makes stale fetches only while it does not write.
//
//	data      written by                             what must hold
//	records   MSET in pipelines, Txn of puts         a record's keys are equal; its history is linearizable
//	counters  Txn of increments                      both equal the sum of the tallies; no result is old or repeated
//	accounts  Update                                 the sum is 0; each balance is that of the committed transfers
//	tallies   each write of one Go caller            it counts the writes that the caller knows to be applied
//	names     nobody                                 each read returns the name of its own caller
//
// Some writes have an operation that fails. From feature level 9 on, half of these must change nothing.
//
// Some calls are cancelled or have short deadlines. No Go call may fail before its own context ends. After an unknown
// outcome, its caller asks with Outcome. Some Redis callers are guests, who may only read records and names.
package contended
