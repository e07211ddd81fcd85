package resp

import (
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Limits of the messages that wait for a subscribed client, as in Redis. Beyond them, the client is disconnected.
const (
	inboxBytesMax = 32 << 20
	// inboxBytesSoft may be exceeded for at most inboxSoftTime.
	inboxBytesSoft = 8 << 20
	inboxSoftTime  = time.Minute
	// messageBytes is the overhead of a message in an inbox.
	messageBytes = 64
)

// entryBytes is the memory that each receiver of a shared message needs for it.
const entryBytes = 32

// message is an encoded message. The inboxes of all its receivers share it, so the pool counts it once.
type message struct {
	bytes   []byte
	holders atomic.Int32
}

// inbox queues the messages for a client. Messages may overtake incomplete replies, except for replies marked by
// pipe.announce. The pipe's lock guards the inbox.
type inbox struct {
	pool     *pool
	owner    *admit.Owner
	messages []waitingMessage
	// bytes is the size of the queued messages and of those being written.
	bytes int
	// above is when bytes rose above inboxBytesSoft, or zero if it is within that limit.
	above time.Time
	// over is true if the client is being disconnected for reading too slowly.
	over bool

	// announced counts the replies marked by pipe.announce.
	announced uint64
	// confirmed counts the announced replies that the writer has taken.
	confirmed uint64
}

// waitingMessage is a queued message. It may be written once inbox.confirmed has reached behind.
type waitingMessage struct {
	*message
	behind uint64
}

// add adds a message. It returns false once if the client has to be disconnected, because it reads too slowly.
func (in *inbox) add(f *message) bool {
	if in.over {
		return true
	}
	size := len(f.bytes) + messageBytes
	// An inbox may hold as much as remains of the budget for all inboxes, so the fullest ones are closed first. Once
	// the budget is used up, the limit falls slowly, so that one huge message does not disconnect the subscribers of
	// other channels.
	left := in.pool.share - int(in.pool.messages.Load())
	limit := min(inboxBytesMax, max(left, (left+in.pool.share)/32, in.owner.Allowance()))
	floods := left < -in.pool.share && size > limit && f.holders.Load() == 0
	in.over = floods || in.tooSlow(in.bytes+size, limit, time.Now())
	if in.over {
		return false
	}
	in.bytes += size
	in.pool.messages.Add(entryBytes)
	if f.holders.Add(1) == 1 {
		in.pool.holdMessage(len(f.bytes))
	}
	in.messages = append(in.messages, waitingMessage{f, in.announced})
	return true
}

// tooSlow reports whether an inbox of the given size exceeds its limits. A single message is always allowed.
func (in *inbox) tooSlow(bytes, limit int, now time.Time) bool {
	switch {
	case bytes <= inboxBytesSoft:
		in.above = time.Time{}
	case in.above.IsZero():
		in.above = now
	case now.Sub(in.above) > inboxSoftTime:
		return true
	}
	return bytes > limit && in.bytes > 0
}

// due reports whether the writer may take a message.
func (in *inbox) due() bool {
	return in != nil && len(in.messages) > 0 && in.messages[0].behind <= in.confirmed
}

// popDue removes and returns all messages that the writer may take.
func (in *inbox) popDue() (messages []*message) {
	for in.due() {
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
	for _, f := range messages {
		in.bytes -= len(f.bytes) + messageBytes
		if f.holders.Add(-1) == 0 {
			in.pool.holdMessage(-len(f.bytes))
		}
	}
}

// close drops the messages that wait.
func (in *inbox) close() {
	if in == nil {
		return
	}
	for _, f := range in.messages {
		in.release([]*message{f.message})
	}
	in.messages = nil
}

// writeMessages writes messages, and copies the small ones into one write.
func writeMessages(w *reply.Writer, messages []*message) {
	for _, f := range messages {
		if len(w.Buf)+len(f.bytes) > reply.WriteBytesMax {
			w.Flush()
		}
		if len(f.bytes) > reply.WriteBytesMax/4 {
			w.Flush()
			w.Write(f.bytes)
		} else {
			w.Buf = append(w.Buf, f.bytes...)
		}
	}
}
