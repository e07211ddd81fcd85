package resp

import (
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Limits of the messages that wait for a subscribed client, as in Redis. Beyond them, the client is disconnected.
const (
	inboxBytesMax  = 32 << 20
	inboxBytesSoft = 8 << 20 // only for inboxSoftTime
	inboxSoftTime  = time.Minute
	messageBytes   = 64 // of a message in an inbox, without its bytes
)

// entryBytes is the memory that each receiver of a shared message needs for it.
const entryBytes = 32

// message is an encoded message. The inboxes of all its receivers share it, so the pool counts it once.
type message struct {
	bytes   []byte
	holders atomic.Int32
}

// inbox has the messages that wait for a client. Messages may overtake replies that are not complete, but not
// those that were announced. The pipe's lock guards it.
type inbox struct {
	pool     *pool
	owner    *admit.Owner
	messages []waitingMessage
	bytes    int       // of these messages and those that the writer has taken
	above    time.Time // since when bytes are above inboxBytesSoft; zero if they are not
	over     bool      // the client is being disconnected, because it reads too slowly

	announced uint64 // confirmations that the reader has begun
	confirmed uint64 // confirmations that the writer has taken
}

// waitingMessage waits until the writer has taken a number of confirmations.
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
	// An inbox may hold as much as is left for all of them, so the fullest ones are closed first. Beyond that,
	// the limit falls slowly, so that one huge message does not close the subscribers of other channels.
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

// tooSlow reports whether a client may not have so many bytes in its inbox. A single message is always allowed.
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
