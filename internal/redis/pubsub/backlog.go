package pubsub

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

const (
	// listenerBytesMax limits the messages that wait for one listener, unless there is only one.
	listenerBytesMax = 32 << 20

	messageOverheadBytes = 256     // the memory of a message for each listener, without its bytes
	responseBytes        = 1 << 20 // at which a response is full
)

// The numbers of the fields of flotillav1.SubscribeResponse and flotillav1.ChannelMessage.
const (
	fieldMessages = 1

	fieldChannel = 1
	fieldPayload = 2
	fieldPattern = 3
)

// body is the channel and the payload of a publication. All listeners of a node share it, also while they send it.
type body struct {
	encoded []byte // as a flotillav1.ChannelMessage
	number  uint64 // later ones have higher numbers
	holders int    // it counts in backlogs.bytes while it has any
}

func bodySize(m *Message) int {
	return protowire.SizeTag(fieldChannel) + protowire.SizeBytes(len(m.Channel)) +
		protowire.SizeTag(fieldPayload) + protowire.SizeBytes(len(m.Payload))
}

func appendField(to []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(to, field, protowire.BytesType), value)
}

// queued is a message for one listener.
type queued struct {
	body    *body
	pattern []byte
}

// ownSize is the memory that the listener does not share.
func (q queued) ownSize() int { return len(q.pattern) + messageOverheadBytes }

func (q queued) size() int { return q.ownSize() + len(q.body.encoded) }

// appendTo adds the message to a flotillav1.SubscribeResponse.
func (q queued) appendTo(response wire.Encoded) wire.Encoded {
	size := len(q.body.encoded) + protowire.SizeTag(fieldPattern) + protowire.SizeBytes(len(q.pattern))
	head := protowire.AppendTag(make([]byte, 0, 16+len(q.pattern)), fieldMessages, protowire.BytesType)
	head = appendField(protowire.AppendVarint(head, uint64(size)), fieldPattern, q.pattern)
	return response.Append(head).Append(q.body.encoded)
}

// backlogs keep the messages of a node's listeners within the limits.
type backlogs struct {
	// bytesMax limits the messages of all listeners, also those that are being sent. To stay within it, the listeners
	// that are furthest behind are ended.
	bytesMax int
	slow     atomic.Uint64 // listeners that were ended because they read too slowly

	mu     sync.Mutex // guards what follows, each backlog, and the holders of each body
	all    map[*backlog]struct{}
	bytes  int    // of messages
	bodies uint64 // the last number
}

// backlog is what one listener has not got yet.
type backlog struct {
	of   *backlogs
	wake chan struct{} // has an element if there may be something to do

	queue        []queued
	sending      int  // so many at the front of queue are on their way
	waitingBytes int  // the size of the others
	ended        bool // it takes no more messages
}

// open returns the backlog of a new listener.
func (s *backlogs) open() *backlog {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = make(map[*backlog]struct{})
	}
	b := &backlog{of: s, wake: make(chan struct{}, 1)}
	s.all[b] = struct{}{}
	return b
}

// trimLocked ends the listeners with the oldest messages, until the others are within bytesMax.
func (s *backlogs) trimLocked() {
	fits := func() bool { return s.bytes <= s.bytesMax }
	if fits() {
		return
	}
	var behind []*backlog
	for b := range s.all {
		if len(b.queue) > 0 {
			behind = append(behind, b)
		}
	}
	oldest := func(b *backlog) uint64 { return b.queue[0].body.number }
	slices.SortFunc(behind, func(a, b *backlog) int { return cmp.Compare(oldest(a), oldest(b)) })
	for _, b := range behind {
		if b.giveUpLocked(); fits() {
			return
		}
	}
}

// add queues a message, and reports whether the listener goes on.
func (b *backlog) add(m *Message) bool {
	s, q, shared := b.of, queued{pattern: m.Pattern}, bodySize(m)
	size := q.ownSize() + shared
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.ended || b.waitingBytes > 0 && b.waitingBytes+size > listenerBytesMax || size > s.bytesMax {
		b.giveUpLocked()
		return false
	}
	if m.body == nil {
		s.bodies++
		encoded := appendField(make([]byte, 0, shared), fieldChannel, m.Channel)
		m.body = &body{encoded: appendField(encoded, fieldPayload, m.Payload), number: s.bodies}
	}
	q.body = m.body
	if q.body.holders++; q.body.holders == 1 {
		s.bytes += shared
	}
	s.bytes += q.ownSize()
	b.queue, b.waitingBytes = append(b.queue, q), b.waitingBytes+size
	s.trimLocked()
	b.signal()
	return !b.ended
}

func (b *backlog) signal() {
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// take returns the oldest messages, as many as fit into a response. They count until the next call.
func (b *backlog) take() []queued {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	b.releaseLocked(b.sending)
	size := 0
	for ; b.sending < len(b.queue) && size < responseBytes; b.sending++ {
		size += b.queue[b.sending].size()
	}
	b.waitingBytes -= size
	return slices.Clone(b.queue[:b.sending])
}

// releaseLocked removes the n oldest messages, which include those on their way.
func (b *backlog) releaseLocked(n int) {
	for _, q := range b.queue[:n] {
		if q.body.holders--; q.body.holders == 0 {
			b.of.bytes -= len(q.body.encoded)
		}
		b.of.bytes -= q.ownSize()
	}
	clear(b.queue[:n])
	if b.queue, b.sending = b.queue[n:], 0; len(b.queue) == 0 {
		b.queue = nil
	}
}

// giveUp ends a listener that is too slow.
func (b *backlog) giveUp() {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	b.giveUpLocked()
}

func (b *backlog) giveUpLocked() {
	if !b.ended {
		b.of.slow.Add(1)
		b.endLocked()
	}
}

func (b *backlog) endLocked() {
	b.releaseLocked(len(b.queue))
	b.waitingBytes, b.ended = 0, true
	b.signal()
}

// err returns errTooSlow after the listener was given up.
func (b *backlog) err() error {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	if b.ended {
		return errTooSlow
	}
	return nil
}

// close gives back all room.
func (b *backlog) close() {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	b.endLocked()
	delete(b.of.all, b)
}
