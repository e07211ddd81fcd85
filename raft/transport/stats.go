package transport

import "sync/atomic"

// Stats are running totals since the start, for metrics.
type Stats struct {
	// These fields count Raft messages, their batches and their estimated size.
	MessagesSent, MessagesReceived uint64
	BatchesSent, BatchesReceived   uint64
	BytesSent, BytesReceived       uint64
	// DroppedQueueFull counts the messages that were evicted from a full queue.
	DroppedQueueFull uint64
	// DroppedUnreachable counts the messages that were queued for an unreachable peer or sent on a broken stream.
	DroppedUnreachable uint64
	// DroppedUnknownPeer counts the messages for nodes without an address.
	DroppedUnknownPeer uint64
	// DroppedTooLarge counts the messages that were larger than a peer accepts.
	DroppedTooLarge uint64
	// DroppedInvalid counts the received messages that were malformed, or that only a newer version understands.
	DroppedInvalid uint64
	// StreamsOpened counts the outgoing streams of messages. StreamsBroken counts the outgoing streams of messages or
	// pings that broke or could not be opened.
	StreamsOpened, StreamsBroken uint64
	// StreamsRefused counts the incoming streams that had the wrong cluster, sender or recipient, had incompatible
	// feature levels, or came from a twin.
	StreamsRefused uint64
	// StreamsCancelled counts the outgoing connections that were closed because the peer had long been silent.
	StreamsCancelled         uint64
	PingsSent, PingsReceived uint64
	PeerUps, PeerDowns       uint64
	// SnapshotsSent and SnapshotsReceived count the snapshots that were installed successfully.
	SnapshotsSent, SnapshotsReceived uint64
	// SnapshotsFailed counts failed transfers in both directions.
	SnapshotsFailed uint64
	// SnapshotsResumed counts how often an interrupted transfer was resumed, in both directions.
	SnapshotsResumed      uint64
	SnapshotBytesSent     uint64
	SnapshotBytesReceived uint64
	// SnapshotsSending and SnapshotsTakenIn are the numbers of outgoing and incoming transfers in progress.
	SnapshotsSending, SnapshotsTakenIn int64
}

// counters are the live values of Stats.
type counters struct {
	messagesSent, messagesReceived                                      atomic.Uint64
	batchesSent, batchesReceived                                        atomic.Uint64
	bytesSent, bytesReceived                                            atomic.Uint64
	droppedQueueFull, droppedUnreachable                                atomic.Uint64
	droppedUnknownPeer, droppedTooLarge, droppedInvalid                 atomic.Uint64
	streamsOpened, streamsBroken, streamsRefused, streamsCancelled      atomic.Uint64
	pingsSent, pingsReceived                                            atomic.Uint64
	peerUps, peerDowns                                                  atomic.Uint64
	snapshotsSent, snapshotsReceived, snapshotsFailed, snapshotsResumed atomic.Uint64
	snapshotBytesSent, snapshotBytesReceived                            atomic.Uint64
	snapshotsSending, snapshotsReceiving                                atomic.Int64
}

func (c *counters) read() Stats {
	return Stats{
		MessagesSent: c.messagesSent.Load(), MessagesReceived: c.messagesReceived.Load(),
		BatchesSent: c.batchesSent.Load(), BatchesReceived: c.batchesReceived.Load(),
		BytesSent: c.bytesSent.Load(), BytesReceived: c.bytesReceived.Load(),
		DroppedQueueFull:   c.droppedQueueFull.Load(),
		DroppedUnreachable: c.droppedUnreachable.Load(),
		DroppedUnknownPeer: c.droppedUnknownPeer.Load(),
		DroppedTooLarge:    c.droppedTooLarge.Load(),
		DroppedInvalid:     c.droppedInvalid.Load(),
		StreamsOpened:      c.streamsOpened.Load(), StreamsBroken: c.streamsBroken.Load(),
		StreamsRefused: c.streamsRefused.Load(), StreamsCancelled: c.streamsCancelled.Load(),
		PingsSent: c.pingsSent.Load(), PingsReceived: c.pingsReceived.Load(),
		PeerUps: c.peerUps.Load(), PeerDowns: c.peerDowns.Load(),
		SnapshotsSent: c.snapshotsSent.Load(), SnapshotsReceived: c.snapshotsReceived.Load(),
		SnapshotsFailed: c.snapshotsFailed.Load(), SnapshotsResumed: c.snapshotsResumed.Load(),
		SnapshotBytesSent: c.snapshotBytesSent.Load(), SnapshotBytesReceived: c.snapshotBytesReceived.Load(),
		SnapshotsSending: c.snapshotsSending.Load(), SnapshotsTakenIn: c.snapshotsReceiving.Load(),
	}
}
