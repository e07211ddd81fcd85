// Package clearlog records who has deleted a range of keys, and when.
//
// A clear is recorded by the node that knows its user:
//
//	FLUSHDB, FLUSHALL                     the node of the Redis connection
//	the same in MULTI or in a script      the leader that runs them
//	Clear of a Go client                  the leader of each shard
//	Clear of KV.Do without a group        the node that forwards it
//	a range of a virtual etcd             the node of the etcd connection
//	a whole virtual etcd                  its leader
//
// Other requests of nodes are not recorded. A [Recorder] logs each clear, and reports it to the config group in the
// background. That merges the reports of all nodes into one event. No request waits for it.
//
// # The time of a clear
//
// A restore to a time includes the log entries whose moment (hybrid logical time) is not later. So the node does not
// estimate when the first deletion happens. It chooses a time that is not before any moment that it knows, and then
// makes each group raise its moment beyond that time before it deletes. See time.go.
//
// The clock minus a margin would not do: no margin is safe for all clocks, and each loses the writes within it. The
// price is a small command in the log of each group.
//
// # Floods
//
// A recorder holds each record for a minute, and until it is delivered. It limits the records of one source, of one
// user, and of all. A clear beyond a limit only extends a record that is there. This bounds the memory, the log and the
// reports. Records that are not delivered when the node stops remain only in its log.
package clearlog
