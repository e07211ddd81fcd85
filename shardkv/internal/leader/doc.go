// Package leader schedules the requests of a group. It decides whether a request waits, when it is proposed, and how
// the state machine's answer is handled.
//
// The package is pure. The caller passes an [Input] to [Group.Step], and gets an [Output] that says what to propose,
// run, send and answer. The package has no clock, no goroutines and no wire types, and does not interpret Redis
// commands. Every replica has a Group, because followers also track the locks of transactions and delay reads.
//
// # Terms
//
//   - The caller is the code that drives a Group; it is package shardkv.
//   - A program is a list of Redis commands that run together: one command, several of a pipeline, a MULTI or a script.
//     The leader runs programs in memory. A batch is a set of programs that share one log entry.
//   - A program is lengthy if it may hold its keys for so long that frames should not wait for it.
//   - A frame is one request in which a client has combined small commands of many goroutines or Redis connections.
//     Its commands succeed or fail independently.
//   - A moving shard is throttled if its requests are delayed so that the move can catch up with them; see pace.go.
//   - A holder is what a request waits for: a transaction, a batch, a fence, or a shard that moves. A key is "held" if
//     it has a holder.
//   - A fence makes plain writes wait. It protects a program that has failed repeatedly because of them. A full
//     fence makes transactions and batches wait too; see full_fences.go.
//   - The home of a transaction on several groups is the group that decides it. The other groups are participants. An
//     intent is what a participant stores of the transaction until it learns the verdict, which is the decision.
//   - To close a sequence number is to record that no request with that number can take effect any more.
//   - A moment is a reading of a group's hybrid logical clock.
//   - A page is a part of a large collection that is stored like a key, or a part of a shard's copy during a move.
//   - The hand-off is the entry with which the source group of a move stops serving the shard. Activate is the entry
//     with which the target group begins to serve it. A drain is the wait, before a hand-off, until no key of the shard
//     is locked.
//
// # The life of a request
//
//	arrived ──> waits for a moving shard ──> waits for held keys ──> proposed ──> applied ──> answered
//	            moves.go                     wait.go     ^           commit.go       │
//	                                                     └──── a key was locked ─────┘
//
// Requests differ in three things:
//
//	which keys they need     those of [Request.Command], or [Program.Keys]
//	whether they wait        [Request.IfHeld]; Group.onHeld carries it out
//	how the entry is made    the request carries it, or it is built when a batch of programs runs; see batch.go
//
// A read has no log entry. The caller serves it from the store, and returns it to the group only if it finds a locked
// key; see reads.go. A frame counts as one request. Its commands are skipped if they would have to wait; see frames.go.
//
// There is a fast path for writes. If no shard moves and [Group.IsBusy] is false, the caller can propose a write without
// calling Step. When the state machine has answered, the caller asks [Request.IsSettledBy] whether that answer is
// final. Only if it is not does the caller pass it to Step, as the input [ProposalApplied]. The fast path is safe
// because the lock tables here only order requests. The state machine enforces the locks when it applies an entry.
//
// # Answers
//
// A request appears in [Output.Answers] at most once. If it times out while it waits, it is refused as [Busy], and is
// guaranteed to have no effect. If it times out after it may have been proposed, the answer is [Unknown].
//
// # If a batch fails
//
// A failed batch has had no effect, unless the outcome of its proposal is unknown. The next step depends on the cause:
//
//	a key has changed since it was read   its programs run again. After two failures, writes of their keys wait
//	a key is locked                       its programs wait for the lock, and hold back new ones while they run again
//	a program is a duplicate              each of its programs runs again in a batch of its own
//	the state machine refuses a program   each of its programs runs again in a batch of its own
//	a key has moved to another group      its programs run again
//	the proposal has failed               its programs are answered with that error
//
// A changed or locked key does not fail a batch of frames. The state machine refuses only the commands on that key's
// shard.
//
// # Transactions on several shards
//
//	txn.go          the steps that clients send, and the transactions that hold keys
//	decisions.go    the home repeats its decision until all participants have confirmed it
//	in_doubt.go     a participant asks the home if the client is silent
//	hot_keys.go     a participant offers a faster way to transactions that queue for one of its keys
//	full_fences.go  a batch across groups keeps its keys unchanged between its fetch and its commit
//
// A request that waits for a locked key is proposed right behind the entry that releases it.
package leader
