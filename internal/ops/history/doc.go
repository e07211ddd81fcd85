// Package history tests whether a running cluster is linearizable. [Record] runs clients against a few keys and records
// their operations. [Check] then uses porcupine to find, for each key, an order of the operations that explains every
// response.
//
// An operation with an unknown outcome stays open: it may take effect at any later time, or never. An operation that
// failed without effect is left out. If it had an effect after all, some response cannot be explained.
//
// The model includes versions. Each write gets a higher version than all writes before it, and
// a read returns the version of the write that it sees.
package history
