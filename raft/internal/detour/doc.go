// Package detour lets the messages of Raft groups pass the large entries of other groups.
//
// Two nodes have a main stream for all messages. If a group has much in flight, its entries take a detour: a stream on
// another connection. The main stream then carries a stub, which is the AppendEntries without its entries. [Chooser] picks
// these messages at the sender. [Merger] restores the order at the receiver.
//
//	main stream   A1 (stub 1)   B1   A2   B2
//	detour                                      A1 (number 1)
//	delivered                   B1   a2   B2    A1   A2
//
// The AppendEntries of one group wait for its earlier entries, because a follower refuses entries after a gap. All other
// messages pass. For a message that has to wait, such as A2, the follower gets a heartbeat at once (a2). So a full link
// causes no election, and the leader can confirm reads.
//
// The detour may also be ahead of the main stream. Its message then waits for the stub, unless it continues the delivered
// entries of the group that last used the detour. In that case it is delivered at once, and may pass that group's heartbeats.
//
// Raft tolerates any order and any loss, so only speed depends on the order. The heartbeat is safe because it says
// nothing that the same leader has not said in the same term.
//
// A queue for each group on one connection would not help, because the socket buffers megabytes. A connection for each
// group would not scale. The price is that groups with large entries still wait for each other.
//
// The package has no goroutine, clock or I/O.
package detour
