package resp

import (
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Limits of the messages that wait for a subscribed client, as in Redis. Beyond them, the client is disconnected.
const (
	inboxBytesMax = 32 << 20
	// inboxBytesSoft may be exceeded for at most inboxSoftTime.
	inboxBytesSoft = 8 << 20
	inboxSoftTime  = time.Minute
	// messageBytes is the overhead that a message adds to inbox.bytes, which the limits above apply to.
	messageBytes = 64
)

// entryBytes is what the pool counts for each inbox that holds a message, besides the shared message itself.
const entryBytes = 32

// message is an encoded message. The inboxes of all its receivers share it, so the pool counts it once.
type message struct {
	bytes      []byte
	inboxCount atomic.Int32
}

// inbox queues the pushed messages for one client, such as those of channels. The pipe's lock guards it.
//
// Order: a message may overtake replies, or one slow command would hold up all messages. But a client must get the
// confirmation of a subscription before its first message, and a cached value before its invalidation. Such a reply is a
// barrier; see pipe.makeBarrier. A message waits until the writer has taken all earlier barriers.
//
// Memory: a publisher never waits for a subscriber, so a client that reads too slowly is disconnected, as in Redis.
// Unlike in Redis, all inboxes of a node also share a budget.
type inbox struct {
	pool     *pool
	owner    *admit.Owner
	messages []waitingMessage
	// bytes is the size of the queued messages and of those being written.
	bytes int
	// aboveSoftSince is when bytes rose above inboxBytesSoft, or zero if it is within that limit.
	aboveSoftSince time.Time
	// overflowed is true if the client is being disconnected for reading too slowly.
	overflowed bool

	// barriers counts the barriers so far.
	barriers uint64
	// barriersTaken counts those that the writer has taken.
	barriersTaken uint64
}

// waitingMessage is a queued message.
type waitingMessage struct {
	*message
	// barriersBefore is the value of inbox.barriers when the message arrived.
	barriersBefore uint64
}

// add adds a message. It returns false if the client has to be disconnected because it reads too slowly. That happens
// only once: later messages are dropped, and add returns true for them.
func (in *inbox) add(msg *message) bool {
	if in.overflowed {
		return true
	}
	size := len(msg.bytes) + messageBytes
	budget := in.pool.share()
	budgetLeft := budget - int(in.pool.messages.Load())
	limit := in.limit(budget, budgetLeft)
	// An empty inbox takes one message of any size. That must end somewhere: at twice the budget, for a large message that
	// no other inbox holds yet.
	isFlood := budgetLeft < -budget && size > limit && msg.inboxCount.Load() == 0
	in.overflowed = isFlood || in.tooSlow(in.bytes+size, limit, time.Now())
	if in.overflowed {
		return false
	}
	in.bytes += size
	in.pool.messages.Add(entryBytes)
	if msg.inboxCount.Add(1) == 1 {
		in.pool.holdMessage(len(msg.bytes))
	}
	in.messages = append(in.messages, waitingMessage{msg, in.barriers})
	return true
}

// limit returns how many bytes the inbox may hold. budgetLeft is negative if all inboxes together exceed their budget.
//
// An inbox may hold as much as is left of the budget, so the fullest inboxes overflow first. With that rule alone, one
// huge message would use up the budget, and disconnect the subscribers of all other channels. So the limit stays at about
// 1/32 of the budget when nothing is left, and reaches the connection's allowance only at twice the budget.
func (in *inbox) limit(budget, budgetLeft int) int {
	leftOfTwiceTheBudget := budgetLeft + budget
	return min(inboxBytesMax, max(budgetLeft, leftOfTwiceTheBudget/32, in.owner.Allowance()))
}

// tooSlow reports whether the inbox would exceed its limits if it grew to the given size. An empty inbox accepts one
// message that is larger than limit.
func (in *inbox) tooSlow(bytes, limit int, now time.Time) bool {
	switch {
	case bytes <= inboxBytesSoft:
		in.aboveSoftSince = time.Time{}
	case in.aboveSoftSince.IsZero():
		in.aboveSoftSince = now
	case now.Sub(in.aboveSoftSince) > inboxSoftTime:
		return true
	}
	return bytes > limit && in.bytes > 0
}

// hasDue reports whether the writer may take a message.
func (in *inbox) hasDue() bool {
	return in != nil && len(in.messages) > 0 && in.messages[0].barriersBefore <= in.barriersTaken
}

// popDue removes and returns all messages that the writer may take.
func (in *inbox) popDue() (messages []*message) {
	for in.hasDue() {
		messages = append(messages, in.messages[0].message)
		in.messages[0].message = nil
		in.messages = in.messages[1:]
	}
	if len(in.messages) == 0 {
		in.messages = nil
	}
	return messages
}

// release stops counting messages that were written or dropped.
func (in *inbox) release(messages []*message) {
	in.pool.messages.Add(-entryBytes * int64(len(messages)))
	for _, msg := range messages {
		in.bytes -= len(msg.bytes) + messageBytes
		if msg.inboxCount.Add(-1) == 0 {
			in.pool.holdMessage(-len(msg.bytes))
		}
	}
}

// close drops the messages that wait.
func (in *inbox) close() {
	if in == nil {
		return
	}
	for _, msg := range in.messages {
		in.release([]*message{msg.message})
	}
	in.messages = nil
}

// writeMessages writes messages, and copies the small ones into one write.
func writeMessages(w *reply.Writer, messages []*message) {
	for _, msg := range messages {
		if len(w.Buf)+len(msg.bytes) > reply.WriteBytesMax {
			w.Flush()
		}
		if len(msg.bytes) > reply.WriteBytesMax/4 {
			w.Flush()
			w.Write(msg.bytes)
		} else {
			w.Buf = append(w.Buf, msg.bytes...)
		}
	}
}
