package pubsub

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

const (
	// listenerBytesMax limits the size of the unsent messages that are queued for one listener, which is a subscriber at the
	// gRPC port. A single message may exceed it.
	listenerBytesMax = 32 << 20

	// messageOverheadBytes estimates the memory of a queued message for each listener, excluding its content.
	messageOverheadBytes = 256
	// responseBytes is the size at which a response is full.
	responseBytes = 1 << 20
)

// The numbers of the fields of flotillav1.SubscribeResponse and flotillav1.ChannelMessage.
const (
	fieldMessages = 1

	fieldChannel = 1
	fieldPayload = 2
	fieldPattern = 3
)

// body is the channel and the payload of a publication. All listeners of a node share one copy, even while sending it.
type body struct {
	// encoded is a marshaled flotillav1.ChannelMessage.
	encoded []byte
	// number orders the bodies from oldest to newest.
	number uint64
	// refs counts the queued messages that use the body. The body counts in backlogs.bytes while refs is positive.
	refs int
}

func bodySize(m *Message) int {
	return protowire.SizeTag(fieldChannel) + protowire.SizeBytes(len(m.Channel)) +
		protowire.SizeTag(fieldPayload) + protowire.SizeBytes(len(m.Payload))
}

func appendField(dst []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(dst, field, protowire.BytesType), value)
}

// queuedMessage is a message for one listener.
type queuedMessage struct {
	body    *body
	pattern []byte
}

// ownSize is the memory of the message without its body, which is shared with other listeners.
func (q queuedMessage) ownSize() int { return len(q.pattern) + messageOverheadBytes }

func (q queuedMessage) size() int { return q.ownSize() + len(q.body.encoded) }

// appendTo adds the message to a flotillav1.SubscribeResponse.
func (q queuedMessage) appendTo(response wire.Encoded) wire.Encoded {
	size := len(q.body.encoded) + protowire.SizeTag(fieldPattern) + protowire.SizeBytes(len(q.pattern))
	head := protowire.AppendTag(make([]byte, 0, 16+len(q.pattern)), fieldMessages, protowire.BytesType)
	head = appendField(protowire.AppendVarint(head, uint64(size)), fieldPattern, q.pattern)
	return response.Append(head).Append(q.body.encoded)
}

// backlogs enforces the memory limit for the queued messages of all listeners of a node.
type backlogs struct {
	// evictions counts the listeners that were evicted because they read too slowly.
	evictions atomic.Uint64

	// mu guards the fields below, every backlog, and body.refs.
	mu           sync.Mutex
	openBacklogs map[*backlog]struct{}
	// bytesMax limits the size of the messages of all listeners, including those in flight. If it is exceeded, the
	// listeners that are furthest behind are evicted.
	bytesMax int
	// bytes is the memory of all queued messages.
	bytes int
	// lastBodyNumber is the last body.number that was assigned.
	lastBodyNumber uint64
}

// backlog is the queue of messages for one listener.
type backlog struct {
	owner *backlogs
	// wake is signaled when a message is added or the backlog ends.
	wake chan struct{}

	queue []queuedMessage
	// inFlightCount is the number of messages at the front of queue that are in flight.
	inFlightCount int
	// waitingBytes is the size of the messages that are not in flight yet.
	waitingBytes int
	// ended is true if the backlog accepts no more messages.
	ended bool
}

// open returns the backlog of a new listener.
func (s *backlogs) open() *backlog {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.openBacklogs == nil {
		s.openBacklogs = make(map[*backlog]struct{})
	}
	b := &backlog{owner: s, wake: make(chan struct{}, 1)}
	s.openBacklogs[b] = struct{}{}
	return b
}

// resize sets bytesMax, but leaves room for the largest message.
func (s *backlogs) resize(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytesMax = max(bytes, limits.RequestBytesMax)
	s.trimLocked()
}

// trimLocked evicts the listeners with the oldest messages until the total is within bytesMax.
func (s *backlogs) trimLocked() {
	fits := func() bool { return s.bytes <= s.bytesMax }
	if fits() {
		return
	}
	var nonEmpty []*backlog
	for b := range s.openBacklogs {
		if len(b.queue) > 0 {
			nonEmpty = append(nonEmpty, b)
		}
	}
	oldest := func(b *backlog) uint64 { return b.queue[0].body.number }
	slices.SortFunc(nonEmpty, func(a, b *backlog) int { return cmp.Compare(oldest(a), oldest(b)) })
	for _, b := range nonEmpty {
		b.evictLocked()
		if fits() {
			return
		}
	}
}

// add queues a message. It returns false if the listener has ended or is evicted.
func (b *backlog) add(m *Message) bool {
	s := b.owner
	q := queuedMessage{pattern: m.Pattern}
	bodyBytes := bodySize(m)
	size := q.ownSize() + bodyBytes
	s.mu.Lock()
	defer s.mu.Unlock()
	isFull := b.waitingBytes > 0 && b.waitingBytes+size > listenerBytesMax
	if b.ended || isFull || size > s.bytesMax {
		b.evictLocked()
		return false
	}
	if m.body == nil {
		s.lastBodyNumber++
		encoded := appendField(make([]byte, 0, bodyBytes), fieldChannel, m.Channel)
		m.body = &body{encoded: appendField(encoded, fieldPayload, m.Payload), number: s.lastBodyNumber}
	}
	q.body = m.body
	q.body.refs++
	if q.body.refs == 1 {
		s.bytes += bodyBytes
	}
	s.bytes += q.ownSize()
	b.queue = append(b.queue, q)
	b.waitingBytes += size
	s.trimLocked()
	wakeup.Send(b.wake)
	return !b.ended
}

// take removes the messages that the previous call returned, and returns the oldest remaining ones, up to a full
// response. These are in flight, and their memory stays charged, until the next call.
func (b *backlog) take() []queuedMessage {
	b.owner.mu.Lock()
	defer b.owner.mu.Unlock()
	b.releaseLocked(b.inFlightCount)
	size := 0
	for ; b.inFlightCount < len(b.queue) && size < responseBytes; b.inFlightCount++ {
		size += b.queue[b.inFlightCount].size()
	}
	b.waitingBytes -= size
	return slices.Clone(b.queue[:b.inFlightCount])
}

// releaseLocked removes the n oldest messages, which must include all that are in flight.
func (b *backlog) releaseLocked(n int) {
	for _, q := range b.queue[:n] {
		q.body.refs--
		if q.body.refs == 0 {
			b.owner.bytes -= len(q.body.encoded)
		}
		b.owner.bytes -= q.ownSize()
	}
	clear(b.queue[:n])
	b.queue = b.queue[n:]
	b.inFlightCount = 0
	if len(b.queue) == 0 {
		b.queue = nil
	}
}

// evict ends a listener that is too slow.
func (b *backlog) evict() {
	b.owner.mu.Lock()
	defer b.owner.mu.Unlock()
	b.evictLocked()
}

func (b *backlog) evictLocked() {
	if !b.ended {
		b.owner.evictions.Add(1)
		b.endLocked()
	}
}

func (b *backlog) endLocked() {
	b.releaseLocked(len(b.queue))
	b.waitingBytes = 0
	b.ended = true
	wakeup.Send(b.wake)
}

// err returns errTooSlow if the listener has been evicted.
func (b *backlog) err() error {
	b.owner.mu.Lock()
	defer b.owner.mu.Unlock()
	if b.ended {
		return errTooSlow
	}
	return nil
}

// close ends the backlog and releases its memory.
func (b *backlog) close() {
	b.owner.mu.Lock()
	defer b.owner.mu.Unlock()
	b.endLocked()
	delete(b.owner.openBacklogs, b)
}
