// Package batches runs Redis commands at the leader of a group. It reads keys through an interface. Package shardkv
// proposes the log entries and answers the clients.
//
// A [Program] is one request: commands that run one after another and take effect together. A [Batch] is a set
// of programs that are committed with one log entry. Its life:
//
//  1. The programs wait in a lock table for the keys that they name; see package locks. Those that are
//     admitted together form a batch.
//  2. If a program uses keys of other groups, the batch fetches those that the node does not remember.
//  3. [Batch.Run] runs the programs in memory, each on what those before it leave. The result is a log entry:
//     the versions of the keys that were read, what has changed, and the replies.
//  4. The group commits the entry, or the node's client commits it as a transaction of several groups.
//  5. The programs are answered, and the keys are released.
//
// # What happens if a batch fails
//
// It has taken no effect, unless the outcome is not known. What follows depends on the reason:
//
//	a key has changed since it was read        all its programs run again. After two failures, writes of their
//	                                           keys wait until they are answered
//	a key is locked by a transaction           its programs wait for the lock, and run again
//	one program was answered before,           each program runs again in a batch of its own
//	or is refused
//	a key has moved to another group           all its programs run again
//	this node does not lead the group, or      the programs are answered with that error
//	there is no quorum
//	the outcome is not known                   the answers say so
//
// # What happens if a program does not get to its end
//
// The other programs of the batch are committed. [Unfinished] says why the program did not, and what has to
// happen before it runs again. One that has lacked [Memory] runs again when it has the turn.
package batches
