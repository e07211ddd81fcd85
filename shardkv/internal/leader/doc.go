// Package leader decides what becomes of each request in a group: whether it waits, when it enters the log, and what
// follows the answer of the state machine.
//
// It is pure. A [Group] is a value that its caller steps: an [Input] goes in, and an [Output] says what to propose,
// run, send and answer. It has no clock, no goroutines and no wire types, and knows no language of commands. Every
// replica has one, because followers track the locks of transactions and hold reads back too.
//
// # The life of a request
//
//	Arrived ──> waits for a moving shard ──> waits for held keys ──> proposed ──> Applied ──> answered
//	            moves.go                     wait.go     ^           commit.go       │
//	                                                     └──── a key was locked ─────┘
//
// Requests differ in three things:
//
//	which keys they need     those of [Request.Command], or [Program.Keys]
//	whether they wait        [Request.IfHeld]; Group.onHeld carries it out
//	how the entry is made    it comes with the request, or a batch of programs makes it when it runs; see batch.go
//
// A read has no entry. The caller answers it from the store, and comes back only if it finds a locked key; see
// reads.go. A frame is one request. Its commands that would have to wait are skipped; see frames.go.
//
// A group may be bypassed. If no shard moves and [Group.Busy] is false, the caller can propose a write without a step.
// It steps [Applied] only if [Request.IsSettledBy] says so. That is safe because the tables here only order requests.
// The state machine decides whether a key is locked, when it applies an entry.
//
// # Answers
//
// A request is in [Output.Answers] at most once. If its time is up while it waits, it is refused as [Busy]: it has had
// no effect, and never will have. Once an entry may carry it, the answer is [Unknown].
//
// # If a batch fails
//
// It has had no effect, unless the outcome is not known.
//
//	a key has changed since it was read   its programs run again. After two failures, writes of their keys wait
//	a key is locked                       as for any request
//	a program was answered before,        each program runs again in a batch of its own
//	or is refused
//	a key has moved to another group      its programs run again
//	the proposal has failed               its programs are answered with that error
//
// A batch of frames does not fail for a key. The state machine refuses the commands of that key's shard.
//
// # Transactions on several shards
//
//	txn.go        the steps that clients send, and the transactions that hold keys
//	decisions.go  the home repeats its decision until all participants have confirmed it
//	doubts.go     a participant asks the home if the client is silent
//
// A request that waits for a locked key is proposed right behind the entry that releases it.
package leader
