// Package history tests whether a running cluster is linearizable. [Record] runs clients against a few keys and records
// their operations. [Check] then uses porcupine to find, for each key, an order of the operations that explains every
// response.
//
// There are two kinds of clients, which share the keys. Some call a [Store], such as the Go client. Each of the others
// is a [Caller] with a connection of its own, such as those of the package redisport.
//
// An operation with an unknown outcome stays open: it may take effect at any later time, or never. An operation that
// failed without effect is left out. If it had an effect after all, some response cannot be explained.
//
// The model includes versions. Each write gets a higher version than all writes before it, and
// a read returns the version of the write that it sees.
//
// The model also includes the order within a pipeline. Two operations on one key that were sent together overlap in
// time, but the second must take effect after the first.
//
// The tests of upgrades compile this package against the Go client of each release. So it imports nothing that an
// early release lacks.
package history
