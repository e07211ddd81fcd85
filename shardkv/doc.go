// Package shardkv serves the keys of the replica groups on a node.
//
// This package is a part of the node, and its API may change in any release.
//
// [Server] is the entry point for all groups of a node. It checks requests, commits writes,
// answers reads, streams changes to watches, and drives the moves of shards. It answers
// every request exactly once and within the request's time limit.
//
// Three pure packages make the decisions. shardkv/internal/leader decides whether a request
// waits, and what happens after its log entry. shardkv/internal/machine defines what a
// group stores and how each entry changes it. shardkv/internal/reads decides how a read is
// answered. This package provides their goroutines, timers, streams and views of the store.
//
// # Terms
//
//   - The host runs the Raft groups of the node (package multiraft).
//   - If a request or an input goes to "the leader", that means the state machine leader.Group. To step it is
//     to give it one input.
//   - A program is one or more Redis commands that run together: a single command, a MULTI or a script.
//   - A batch is a series of programs that run one after another and share a log entry.
//   - A frame is one request with small commands of many callers. A spread request has the commands of one
//     caller for several shards of a group. Neither waits for locks.
//   - A read index is the commit index that a leader had when a majority confirmed that it still led. A view
//     is a consistent snapshot of a replica's store.
//   - The feature level says which formats nodes may write. It rises when an operator finishes an upgrade.
//   - A session numbers the writes of one client, so that a write takes effect once even if it is sent again.
//   - A program crosses groups if it uses keys of several groups.
//   - The history is a replica's in-memory list of recent changes, from which watches read.
//   - The group's time decides which keys have expired. It advances only through log entries, so it lags
//     behind the leader's clock. To commit the time is to propose an entry that only advances it.
//   - A moment is a value of a group's hybrid logical clock, which never goes back. Requests and responses
//     carry it between groups. A cut is the moment at which a backup ends.
//   - A group is born when it gets its first list of shards. A session's birth is the time of its creation.
//   - A group is closed while a restore, an import, a standby or a freeze keeps clients out. A standby is a
//     cluster that continuously copies another one, and a freeze is an operator's order
//     to refuse all clients, including those that read.
//   - The home of a transaction on several groups is the group that decides it. The other groups are participants.
//   - A shard moves from a source group to a target group, which pulls its data in pages. The hand-off is
//     the entry with which the source stops serving the shard. A page is also one stored part of a large
//     value or collection, whose main record is called its head. A copy is the data that one group stores for a
//     shard, and the copy's incarnation is a number that tells it from earlier copies in that group.
//   - An order is an instruction from the config group, which decides which group serves which shard.
//   - The owner of a request (admit.Owner) is the client connection to which its memory and processor time
//     are charged. The owner of a shard is the group that serves it.
//   - A turn is the use of one of the node's processors.
//   - A manual server has no goroutines. A simulation drives it with [Server.RunOnce].
//
// # The path of a request
//
//	submit.go      checks the request, and describes it to the group's leader.Group
//	forward.go     passes a request of KV.Do that names no group to the node's client instead
//	step.go        steps the leader.Group, and performs the effects that it returns
//	batch_run.go   runs a batch of programs; batch_fetch.go and batch_across.go handle keys of other groups
//	batch_list.go  lists keys in scripts and transactions; batch_snapshot.go runs those on one snapshot
//	pieces.go      divides a large command into several log entries
//	read.go        gets a read its index and a view, and carries out its outcome
//	answers.go     converts the state machine's result to a response
//	call.go        delivers the response once; wheel.go tracks the deadline
//
// The server refuses a request with INVALID before it reaches the log if
//   - a key is empty, longer than 65,535 bytes, or belongs to another shard,
//   - a string is larger than 64 MiB,
//   - the request has more than 80 MiB of keys and values, or more than 524,288 operations
//     and compares,
//   - a time to live is negative, or an operation is unknown,
//   - a transaction on several shards scans or clears a range of keys.
//
// # Reads
//
// A read is answered from one consistent state, in which the server also checks that the
// group serves the shard. The consistency level decides how that state is found:
//
//	LINEARIZABLE  ReadIndex. Reads of one group that are ready at the same time share a view.
//	LEASE         as LINEARIZABLE, except that the first scan of a named lock may need no
//	              read index; see package lockqueue.
//	follower      a follower asks the leader for its index, and answers itself.
//	nearby        like follower, but the replica refuses unless it can respond soon and
//	              exactly as the leader would; see nearby.go.
//	STALE         answered at once, if this replica asked the leader within the allowed
//	              staleness and has applied the index that it got; otherwise as a follower read.
//
// A key can have expired by the leader's clock but not yet by the group's time. The leader
// then commits the time before it answers. See "Time" in package machine.
//
// Package reads has the forms of reads, and their rules for shards, locks and expiry. If a lock
// is in the way, package leader decides whether the read waits. filtered_scan.go omits the keys
// that a user may not read.
//
// If a group does not answer, the keys that its transactions have locked in other groups
// stay locked. [Server.TxnWaits] reports which groups wait for which.
//
// # Watches
//
// A watch is a stream from the group's leader. It reports the changes of some shards that
// follow a given version: of one key, or of all keys with a prefix. Every message says which
// versions it covers, so that a client would notice a gap.
//
// Changes come from the history, which each replica keeps in memory. Nothing is buffered for
// a slow watch. The watch of a shard ends with
//
//	MOVED      after it has reported everything up to the hand-off. The client continues at
//	           the new group, whose history begins with the hand-off.
//	COMPACTED  if the history no longer has the next change: the version is too old, the
//	           watch is too slow, or the replica was restarted. The client reads the keys as
//	           of a version and continues after that version.
//
// The history does not keep values over 64 KiB. The watch reads such a value from the store
// if the key still has it; otherwise the watch ends with COMPACTED.
//
// An idle watch has one goroutine and 16 bytes for each shard. A commit wakes only the watches that it concerns.
//
// # Memory and processors
//
// The server shares the node with the other ports through Options.Gate. A request from
// another node was admitted at the port where its client connected, and names that
// connection as its owner. The gate (admit.Gate) decides when a request gets memory or a processor.
//
//	userlimits.go         makes the requests of a user wait for its rate
//	origin.go             identifies the sender of a request, and tracks its memory reservation
//	read_memory.go        handles a read whose response does not fit in memory
//	write_memory.go       does the same for a write
//	read_detached.go      runs reads that wait for memory or a processor, until their caller leaves
//	batch_admit.go        makes a batch of programs wait for memory and a processor
//	stream_keepalives.go  sends keepalives to waiting clients
//	watch_admission.go    reserves memory for large events and pages; watches of nodes never wait
//
// # Damage
//
// A replica that has halted because of damage, or whose data differs from its group's, answers nothing from its state.
// One that has unreadable ranges serves its other keys. A request that needs damaged data is answered UNAVAILABLE, and
// the client tries again until another replica leads or the range is repaired. See damage.go. A request that needs a
// page which no replica has any more is answered INVALID. See broken.go, and package integrity.
//
// # Moves of shards
//
// Package shardkv/internal/moves decides the steps of a move and explains them. This package carries
// them out:
//
//	move_target.go    drives the imports of the groups that this node leads, and carries out orders of the config group
//	move_source.go    answers the target's questions
//	move_compare.go   compares a moving shard among the replicas of its group
//
// A move delays few requests. The source proposes HandOff right behind clients' requests for
// the shard. These requests succeed, and their responses tell the clients of the new group. The
// responses to writes that arrive while HandOff is being committed name the new group too.
// At the target, writes wait until Activate is proposed, and then follow it in the log. Reads
// wait until Activate is applied.
//
// Writers are redirected before HandOff is committed, so that their trip to the target overlaps the commit. If the
// source loses its leader just then, they wait at the target until it sends them back. Forwarding the writes instead
// would need a second path for every response and failure.
package shardkv
