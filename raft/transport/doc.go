// Package transport carries Raft messages, liveness pings and snapshots between the nodes of a cluster. A node uses one
// gRPC connection to a peer for the messages of all groups, a second one for large entries, and a third for snapshots.
//
// This package is for users: its API is kept from release to release. That covers what a program on package multiraft
// needs.
//
// Each process of a node has its own boot number, so peers notice a restart. They also notice a twin: a second process
// that runs with the same node ID.
//
// # Contract
//
//   - Send never blocks. A peer receives messages in the order in which they were sent, each at
//     most once. Messages may get lost, and Raft repairs that. See "Large entries" for an exception.
//   - The queue of messages to a peer is limited in messages and bytes. When it is full, the
//     oldest messages are dropped. When a stream breaks, the whole queue is dropped, because the
//     next stream may reach another process of the peer.
//   - A peer is up if, within SuspectAfter, it has confirmed that it hears us. It goes down at once if its connection
//     is refused or reset, or if it has a new boot number, which means that it has restarted. The handler learns of
//     these changes in order.
//   - A snapshot arrives complete and undamaged. Otherwise the function from which the handler reads the chunks returns
//     an error other than io.EOF, and the handler must not install anything.
//   - The transport connects only to nodes that were registered with SetAddr.
//
// # What it refuses
//
// It refuses a stream if the stream's first message names another cluster, another recipient, or this node as the
// sender, or if the builds of the two nodes do not understand each other. The answer is
// FailedPrecondition. The sender logs it once, and tries again every RefusedPause.
//
// It refuses a stream from a node while another process of the same node is up. The answer is
// AlreadyExists; see Options.OnTwin.
//
// It refuses a stream from a process that Options.Admit does not accept. The answer is Unavailable.
//
// It drops and counts a Raft message that has no body or a body of a later
// version, an id of 0, the same sender and recipient, a term or index of
// 2^63 or more, or entries with gaps. The core, not the transport, decides whether a
// message fits the state of its group.
//
// No input from the network can make this package panic.
//
// # Streams
//
// The messages are defined in package api (raft.proto). Between nodes A and B there are, in each
// direction:
//
//	connection 1   RaftTransport.Messages   RaftBatch, RaftBatch, ...
//	               RaftTransport.Liveness   LivenessPing each PingInterval
//	connection 2   RaftTransport.Messages   the detour: one large message in each RaftBatch
//	connection 3   Bulk.Snapshot            one stream for each snapshot
//
// The first message of a stream carries the envelope: cluster id, sender, recipient, and the
// sender's boot number and protocol versions. The rest of that message may be empty. A batch takes all
// messages in the queue, up to BatchBytes; only a single larger message exceeds that. No gRPC
// message exceeds ReceiveBytesMax. A new stream replaces an older one of the same kind from the
// same node.
//
// A gRPC Send blocks while the peer does not read. So each stream has its own goroutine, and the
// queue drops the oldest messages.
//
// The connection to a silent peer is replaced after four times the peer's liveness timeout. A new connection works as
// soon as the network is back, whereas the old one would wait for TCP's next retransmission. If the peer stays silent,
// the wait before the next replacement doubles, at most twice.
//
// # Large entries
//
// The entries of a group that has much in flight take a detour over their own connection. So they delay neither pings
// nor other groups. The entries of each group keep their order, but they may overtake other messages or be overtaken, and
// the handler gets additional heartbeats. Package raft/internal/detour has the rules.
//
// A detour opens for its first message, and ends with its main stream. Its queue drops new messages if it is full.
// If it breaks, or if the receiver waits for it and gets no byte for four liveness timeouts, the main stream is opened anew.
// The peer stays up. If two detours end within a minute, large entries use the main stream for two seconds, and until the
// next detour is open.
//
// # Who is pinged
//
// A node pings its partners, the nodes with which it shares a group, every PingInterval; see SetPartners. It pings any
// other peer while that peer requests it, and for two seconds after Ask, or after a Send while the peer was not pinged.
// Without pings, the streams to a peer end, and its connections close 30 seconds later.
//
// A peer that is pinged is up if it confirms the pings, and silent if it does not.
//
// # Liveness
//
// A ping contains the sender's boot number, its clock, the round trip that it measured, and an
// echo. The echo has the boot number and sequence number of the last ping that the sender got from
// the receiver, and how long ago that was. It proves to the receiver that its ping has arrived. So
// a peer that can send but not receive is not up. PeerLiveness.ProvenAt is the time at which the
// proven ping was sent.
//
// On a slow link, pings queue behind messages. So a peer stays up as long as confirmations keep arriving, however old
// they are. Any bytes from the peer count as a sign of life too (see Listener), and so does a ping that reports that
// our bytes are arriving.
//
// A delayed ping makes the sender's clock look slow. So, of the readings of a
// peer's clock from the last five seconds, the transport prefers the one with
// the shortest delay.
//
// If a ping arrives and our own next ping is overdue, we send ours at once,
// because the timer for it can be late. Each Go timer belongs to a processor.
// While that processor does marking work for the garbage collector and all
// others are busy, the timer does not fire. Marking can take longer than
// SuspectAfter.
//
// A node whose handler makes no progress (see Handler.Stuck) sends no pings,
// so that the others consider it down. After a process has been paused, it
// waits for SuspectAfter before it marks any peer as down, because it has not
// yet read their pings.
//
// A node that is short of CPU looks like a dead one, and treating it as dead adds load everywhere. So a node tracks the
// recent delays of its own timer and of each peer's confirmations, and extends its timeouts by three times the delay.
// The first delay adds at most 0.3 s. Each further one can roughly double the extension, up to 4.5 s, and the extension
// halves every five seconds. If different peers are late one after another, the timeouts of all peers are extended.
// Lateness reports the extension to other parts of the node.
//
// # Snapshots
//
//	sender                              receiver
//	envelope, header, transfer    ->
//	                              <-    next 0 (or busy, not wanted)
//	chunk 0, 1, 2, ...            ->
//	                              <-    next 1, next 2, ...
//	(the stream breaks; another begins)
//	envelope, header, transfer    ->
//	                              <-    next 7
//	chunk 7, ..., the last        ->
//	                              <-    installed
//
// Chunks are numbered without gaps, and each has an xxhash64 of its data. The sender keeps the
// chunks that are not acknowledged yet; see Limits.SnapshotWindow. After a broken stream it can
// therefore continue where the receiver stopped, if that happens within SnapshotGrace, which grows
// with the age of the transfer. Meanwhile the receiver's handler waits for the next chunk. If the
// sender or the receiver restarts, the transfer fails, and Raft begins another. A damaged or
// unexpected chunk ends the transfer on both sides.
//
// # Checkpoints
//
// Peers can read the handler's replicas at one index, to compare and repair them; see [Checkpoints]. These are unary
// calls on the connection for snapshots. Each has an envelope, which is checked like that of a stream.
//
// # Why Start takes the identity
//
// Start, not New, takes the identity (cluster, node, boot number). A gRPC server needs its services
// before it serves, and a node serves before it knows its identity.
package transport
