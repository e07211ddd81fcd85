package pubsub

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// All times in this file are nanoseconds since 1970. The clocks of two nodes need not agree, because a receiver
// converts the sender's times to its own clock.
const (
	// stallMin is the sudden delay of a stream from which its publishers may have stopped waiting. It is less than
	// responseTimeout, because the response needs time too.
	stallMin = int64(responseTimeout * 4 / 5)
	// offsetWindow is how long one measurement of the offset between two clocks lasts. A clock that was set is therefore
	// forgotten after two windows.
	offsetWindow = int64(10 * time.Second)
)

// arrival describes how a message has reached this node.
type arrival struct {
	// sender is the node that has published the message, or 0 for this node.
	sender raft.NodeID
	// publishedAt is when the message would have arrived without any delay, by this node's clock.
	publishedAt int64
	// isLate is true if the message's client may have stopped waiting for this node, and published further messages.
	isLate bool
}

// transit measures how long the batches of one inbound stream take. A batch's offset is the time of its arrival minus
// the time of its sending, so it includes the difference between the two clocks.
type transit struct {
	sender raft.NodeID
	// arrivedAt and offset describe the latest batch. arrivedAt is 0 before the first.
	arrivedAt, offset int64
	// least and leastBefore are the smallest offsets in the window that ends at windowEnd, and in the one before it.
	least, leastBefore, windowEnd int64
	// stalledUntil is when the sender will have learned that the last stall is over.
	stalledUntil int64
}

// observe notes the arrival of a batch.
func (t *transit) observe(batch *flotillav1.PublishBatch, now int64) {
	offset := now - batch.SentAt
	if t.arrivedAt == 0 {
		t.offset = offset
		t.least = offset
	}
	if now >= t.windowEnd {
		t.leastBefore = t.least
		t.least = offset
		t.windowEnd = now + offsetWindow
	}
	// A delay that grows step by step is no stall: the sender gets responses, so its publishers go on waiting.
	if offset-t.offset >= stallMin {
		t.stalledUntil = now + int64(responseTimeout)
	}
	t.least = min(t.least, offset)
	t.offset = offset
	t.arrivedAt = now
}

// arrival describes message i of the batch that was observed last.
func (t *transit) arrival(batch *flotillav1.PublishBatch, i int) arrival {
	if isOldRelease := batch.SentAt == 0; isOldRelease {
		return arrival{sender: t.sender, publishedAt: t.arrivedAt}
	}
	return arrival{
		sender:      t.sender,
		publishedAt: batch.Messages[i].PublishedAt + min(t.least, t.leastBefore),
		isLate:      uint32(i) < batch.Abandoned || t.arrivedAt < t.stalledUntil,
	}
}

// channelOrder remembers the newest messages that were delivered on each channel. Channels with the same bit of
// interest share a record, which bounds its size.
type channelOrder struct {
	byBit map[uint32]newestArrivals
}

// newestArrivals holds the newest of all messages, and the newest that a leader has published.
type newestArrivals struct {
	ofAll, fromLeader arrival
}

// isOvertaken reports whether a later message of the same client may have been delivered already. Without a leader, a
// client publishes only through its own node, whose stream keeps the order.
func (o *channelOrder) isOvertaken(m *flotillav1.Publication, a arrival) bool {
	if !a.isLate {
		return false
	}
	newest := o.byBit[bitOf(Space(m.Space), m.Channel)]
	rival := newest.fromLeader
	if m.FromLeader {
		rival = newest.ofAll
	}
	return rival.sender != a.sender && rival.publishedAt > a.publishedAt
}

// record notes that a message was delivered.
func (o *channelOrder) record(m *flotillav1.Publication, a arrival) {
	if o.byBit == nil {
		o.byBit = make(map[uint32]newestArrivals)
	}
	bit := bitOf(Space(m.Space), m.Channel)
	newest := o.byBit[bit]
	if a.publishedAt >= newest.ofAll.publishedAt {
		newest.ofAll = a
	}
	if m.FromLeader && a.publishedAt >= newest.fromLeader.publishedAt {
		newest.fromLeader = a
	}
	o.byBit[bit] = newest
}
