// Package shardkv serves the keys of the replica groups on a node.
//
// [Server] is the front of all groups of a node. It checks requests, commits writes,
// answers reads, streams changes to watches, and drives the moves of shards. It answers
// every request exactly once and within the request's time limit.
//
// What a group stores, and what each log entry does to it, is in package
// shardkv/internal/machine. That package is pure: it has no clock, no goroutines and no wire
// types. [Machine] connects it to a multiraft host. Formats, versions, sessions and the
// rules of moves are described there.
//
// # Writes
//
// A write goes through these steps:
//
//  1. Package requests checks the request and turns it into a command.
//  2. The group's leader commits the command. A large one takes several log entries; see pieces.go.
//  3. Every replica applies it. The state machine checks there whether the group still
//     serves the shard.
//  4. The leader answers with the result.
//
// The server refuses a request with INVALID before it reaches the log if
//   - a key is empty, longer than 65,535 bytes, or belongs to another shard,
//   - a string is larger than 64 MiB, or 4 MiB below feature level 3,
//   - the request has more than 80 MiB of keys and values, or more than 524,288 operations
//     and compares; below feature level 3 more than 8 MiB or 16,384,
//   - a time to live is negative, or an operation is unknown,
//   - a transaction on several shards scans or clears a range of keys.
//
// # Reads
//
// A read is answered from one consistent state, in which the server also checks that the
// group serves the shard. The consistency level decides how that state is found:
//
//	LINEARIZABLE  ReadIndex. Reads of one group that are ready at the same time share a view.
//	LEASE         the leader's lease, if it has one; otherwise as LINEARIZABLE.
//	follower      a follower asks the leader for its index, and answers itself.
//	nearby        likewise, but soon and exactly as the leader would, or not at all; see nearby.go.
//	STALE         answered at once, if this replica asked the leader within the allowed
//	              staleness and has applied the index that it got; otherwise as a follower read.
//
// A read of a single key needs no view; lookup.go explains why that is safe.
//
// A key can have expired by the leader's clock but not yet by the group's time. The leader
// then commits the time before it answers. See "Time" in package machine.
//
// # Where requests wait
//
// A request that has to wait for another one waits in a lock table of its group (package locks), in the
// order of arrival. A group has two: one for keys on which commands run, and one for all else. A request
// can wait for
//
//	a transaction on several shards that has locked a key     waits.go
//	a batch of Redis commands that uses the same keys          batches.go
//	a command that has failed because others wrote its keys    batches.go, fence
//	a shard that moves                                         gates.go
//
// If its time is up, it is answered BUSY: it has had no effect and never will have. If nothing is locked,
// requests pay nothing for this.
//
// # Redis commands
//
// Commands that may change something run at the leader, in batches. Package batches
// describes a batch's life and what happens if one fails. batches.go starts, commits and answers them,
// batch_across.go does that for keys of several groups.
//
// # Requests to several shards of a group
//
// A spread request is one message, one read index or log command, and one recorded answer for what a pipeline
// brings for a group; see spread.go. A scan may go on in further shards, as long as the group serves them and no key
// of the range is locked; see read_further.go.
//
// # Transactions on several shards
//
// A client sends one message for each group and step: PREPARE to the participants, DECIDE to the home.
// Package machine describes what the steps do when they are applied, and api/flotilla/v1/kv.proto the
// messages. This package decides when they are proposed, and ends what clients leave behind:
//
//	transact.go      carries out the steps
//	transactions.go  what a replica knows of its group's transactions; the loop that drives them
//	decisions.go     the home repeats its decision to the participants until all have confirmed it; a
//	                 participant asks the home if the client has sent nothing for 300 ms
//	read_locked.go   reads that find a locked key
//	read_parts.go    reads of several shards
//	move_source.go   a move waits until its shard has no locked keys
//
// A request that waits for a locked key is proposed right behind the entry that releases it. A read of a
// single key is answered at once if the key was locked after the read had begun. Otherwise it waits for that
// lock only. So a key that is always locked can still be read.
//
// If a group does not answer, the keys that its transactions have locked in other groups stay locked.
// [Server.TxnWaits] says who waits for whom.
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
// # Moves of shards
//
// Package shardkv/internal/moves decides the steps of a move and explains them. This package carries
// them out:
//
//	move_target.go    drives the imports of the groups that this node leads, and carries out orders of the config group
//	move_source.go    answers the target's questions, and sends clients to the target during the hand-off
//	gates.go          makes requests wait for a shard that is about to arrive, and slows down writes that
//	                  arrive faster than the target can copy them
//
// A move delays few requests. The source proposes HandOff right after other requests of the
// shard, and their answers already name the new group. Clients that write while HandOff is
// being decided get the same answer. At the target, writes wait until Activate is proposed, and
// follow it in the log. Reads wait until Activate is applied.
package shardkv
