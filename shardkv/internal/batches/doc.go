// Package batches runs programs in memory, at the leader of a group. It reads keys through an interface. Package leader
// decides which programs run together, and handles the result of their log entry.
//
// A [Program] is one request: commands that run one after another and take effect together. languages.go says what a
// command can be. A [Batch] is a set of programs that are committed with one log entry:
//
//  1. If a program uses keys of other groups, the batch fetches those that the node has not cached.
//  2. [Batch.Run] runs the programs in order, on a shared in-memory state. The result is a log entry: the versions of
//     the keys that were read, what has changed, and the replies.
//  3. The group commits the entry, or the node's client commits it as a transaction of several groups.
//
// If a program cannot finish, the others are committed without it. [Unfinished] gives the reason, and what must happen
// before it runs again. A frame is a program whose commands are independent. If one of them cannot finish, only that
// command is refused; see frames.go.
package batches
