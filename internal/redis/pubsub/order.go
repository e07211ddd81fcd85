package pubsub

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// One client's messages can take different routes: through its own node, or through the Raft leader that has run its script
// or transaction. This file lets the receiving node detect a delayed message that a newer one on the same channel may have
// overtaken. The hub drops such a message to keep the order.

const (
	// stallMin is the shortest gap between two batches after which the sender may have stopped waiting for this node. It is
	// less than responseTimeout, because responses may have been lost before the batches stopped.
	stallMin = int64(responseTimeout / 2)
	// offsetWindow is how long one measurement of the offset between two clocks lasts. After a longer pause, a sender
	// waits for a round trip before it sends messages, so that the receiver can measure again.
	offsetWindow = 10 * time.Second
)

// clock reads a node's monotonic clock. All times in this file are such readings, in nanoseconds. A receiver converts
// the sender's readings to its own clock.
type clock struct{ zero time.Time }

// newClock returns a clock whose readings from now on are positive.
func newClock() clock { return clock{time.Now().Add(-time.Second)} }

func (c clock) at(t time.Time) int64 { return int64(t.Sub(c.zero)) }

func (c clock) now() int64 { return c.at(time.Now()) }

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
	// arrivedAt is when the latest batch arrived.
	arrivedAt int64
	// least and leastBefore are the smallest offsets in the window that ends at windowEnd by the sender's clock, and in
	// the one before it.
	least, leastBefore, windowEnd int64
	// isStalled is true if the sender may have stopped waiting for the latest batch.
	isStalled bool
}

// observe notes the arrival of a batch.
func (t *transit) observe(batch *flotillav1.PublishBatch, now int64) {
	offset := now - batch.SentAt
	isOutdated := t.windowEnd == 0 || batch.SentAt >= t.windowEnd+int64(offsetWindow)
	if isOutdated {
		t.least = offset
	}
	if batch.SentAt >= t.windowEnd {
		t.leastBefore = t.least
		t.least = offset
		t.windowEnd = batch.SentAt + int64(offsetWindow)
	}
	t.least = min(t.least, offset)
	// An overdue batch in a stream that has not paused has only waited behind others. The sender got their responses,
	// so its publishers still wait.
	isOverdue := now > t.local(batch.AwaitedUntil)
	hasPaused := t.isStalled || now-t.arrivedAt >= stallMin
	t.isStalled = isOverdue && hasPaused
	t.arrivedAt = now
}

// local returns when a batch that is sent at the given time arrives without any delay, by this node's clock.
func (t *transit) local(sendersTime int64) int64 { return sendersTime + min(t.least, t.leastBefore) }

// arrival describes message i of the batch that was observed last.
func (t *transit) arrival(batch *flotillav1.PublishBatch, i int) arrival {
	return arrival{
		sender:      t.sender,
		publishedAt: t.local(batch.Messages[i].PublishedAt),
		isLate:      uint32(i) < batch.Abandoned || t.isStalled,
	}
}

// channelOrder remembers the newest messages that were delivered on each channel. Channels that hash to the same bit of the
// subscription bitmap share a record, which bounds its size.
type channelOrder struct {
	byBit map[uint32]newestArrivals
}

// newestArrivals holds the newest of all messages, the newest that a leader has published, and the newest that does
// not come from a former leader.
type newestArrivals struct {
	ofAll, fromLeader, ordinary arrival
}

// isOvertaken reports whether a later message of the same client may have been delivered already. Without a leader, a
// client publishes only through its own node, whose stream keeps the order.
func (o *channelOrder) isOvertaken(m *flotillav1.Publication, a arrival) bool {
	if !a.isLate && !m.FromFormerLeader {
		return false
	}
	newest := o.byBit[bitOf(Space(m.Space), m.Channel)]
	if m.FromFormerLeader && newest.ordinary.publishedAt > a.publishedAt {
		// This holds even for the same sender, because the client may have published through the former leader's node.
		return true
	}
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
	if !m.FromFormerLeader && a.publishedAt >= newest.ordinary.publishedAt {
		newest.ordinary = a
	}
	if m.FromLeader && a.publishedAt >= newest.fromLeader.publishedAt {
		newest.fromLeader = a
	}
	o.byBit[bit] = newest
}
