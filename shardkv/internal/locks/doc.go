// Package locks is the lock manager of a group. It decides which requests may proceed, and what the others wait for. It
// is pure: it has no clock, no goroutines and no I/O.
//
// A [Table] knows who holds keys ([Holder]) and which requests wait for them ([Waiter]). A holder is a transaction, a
// batch of Redis commands, a shard that moves, or a fence, which is explained below. The table only orders requests at
// the group's leader. The state machine decides whether a key is locked, when it applies an entry.
//
// # Who waits for whom
//
//	request   waits for a holder of its keys       waits for earlier requests
//	Write     until its release is proposed         no: it follows the release in the log
//	Decide    like a Write, but not for a fence     no
//	Read      until its release is committed        no
//	Barrier   until its release is committed        no, but later Locks wait until it has left
//	Lock      until its release is proposed         yes, if they name one of its keys
//
// A mark is a Lock that waits neither for other marks nor for requests for them.
//
// A request can also wait for a holder regardless of keys; see Waiter.AwaitedHolder. A fence blocks only the Writes that arrive
// after it. It protects a command that keeps failing because of conflicting writes. A full fence blocks all requests that
// lack its ticket, and those that have it overtake them. The caller must limit its time.
//
// There is no deadlock, because a waiting request holds no keys of the group, and transactions lock groups in ascending
// order. A transaction that leaves this order is aborted if a request waits for it. A batch may take full fences out of
// order, and can then block a transaction or another batch until a fence ends.
//
// A Lock queues behind all earlier requests for its keys, so later Locks cannot starve a request that waits. The
// exception is a Write that waits for a fence. A Lock overtakes it, because the fenced command may itself wait for that
// Lock's transaction.
//
// The table does not protect a request between two waits. A Read holds back no Lock once it has left, so its key may be
// locked again before it looks. The caller therefore lets a read of one key pass locks that are newer than its read
// index, and uses a Barrier for other reads at the leader. A batch that keeps losing conflicts can starve if it outlasts
// its fences; see package batches.
package locks
