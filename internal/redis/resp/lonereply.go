package resp

import (
	"sync"

	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// loneReplyBytesMax limits a reply that is written without the writer. The goroutine that writes it has responses for
// other connections to deliver.
const loneReplyBytesMax = 4 << 10

// loneReplies writes a connection's only reply from the goroutine that has completed it. That saves waking the writer,
// and the timer of a write that may block.
type loneReplies struct {
	// tryWrite is nil if the connection cannot write without blocking.
	tryWrite sockets.TryWrite
	socket   *socket
	// buffers holds *[]byte values.
	buffers *sync.Pool
	encoder reply.Writer
	// isBegun is true if the socket has taken a part of the current reply. rest is what it has not taken.
	isBegun bool
	rest    []byte
}

// write writes the reply at the head of r, if it is small and the writer has nothing else to write. That reply must be
// complete. What the socket does not take stays in the slot for the writer.
func (l *loneReplies) write(r *replies) {
	isAlone := r.ring.tail-r.ring.head == 1 && !r.writing && r.inbox == nil
	if l.tryWrite == nil || !isAlone {
		return
	}
	s := r.ring.first()
	if s.packed != nil || s.refusedCount > 0 || len(s.fault)+s.reply.Bytes() > loneReplyBytesMax {
		return
	}
	slots := []*slot{s}
	r.recorder.record(slots) // A client that has the reply must find the command in the statistics.
	isBegun, rest := l.send(s)
	if len(rest) == 0 {
		r.ring.pop()
		r.recycle(slots)
		return
	}
	*s = slot{packed: rest, weight: s.weight, pushed: true, isRedirect: s.isRedirect}
	if isBegun {
		r.makeBarrier(s) // No message may come between the two parts.
	}
}

// send encodes a reply, and writes as much as the socket takes.
func (l *loneReplies) send(s *slot) (isBegun bool, rest []byte) {
	buf := l.buffers.Get().(*[]byte)
	defer l.buffers.Put(buf)
	l.encoder = reply.Writer{Out: l, Buf: (*buf)[:0]}
	s.write(&l.encoder)
	l.encoder.Flush()
	*buf = l.encoder.Buf
	isBegun, rest = l.isBegun, l.rest
	l.encoder.Buf = nil
	l.isBegun = false
	l.rest = nil
	return isBegun, rest
}

// Write implements io.Writer for the encoder. It never fails.
func (l *loneReplies) Write(b []byte) (int, error) {
	written := 0
	if len(l.rest) == 0 {
		written = l.tryWrite(b)
	}
	if written > 0 {
		l.isBegun = true
		l.socket.countSent(written)
	}
	l.rest = append(l.rest, b[written:]...)
	return len(b), nil
}
