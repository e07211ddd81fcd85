package transport

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// queue is the FIFO of outgoing messages for one peer, limited in number and bytes. When it is full, it drops the
// oldest: Raft tolerates the loss, and new messages often supersede old ones.
type queue struct {
	messagesMax, bytesMax int
	// shared enforces the common limit of the queues to all peers. It is nil if
	// there is no such limit.
	shared *allQueues

	// ring is a circular buffer whose length is a power of two.
	ring []raft.Message
	// head is the position of the oldest message in ring.
	head  int
	count int
	bytes int
}

func newQueue(opts *Options) queue {
	return queue{messagesMax: opts.Limits.QueueMessages, bytesMax: opts.Limits.QueueBytes, shared: opts.allQueues}
}

// longQueueBytes is the size from which a queue counts towards the common
// limit of all queues. Shorter queues do not update the shared counters.
const longQueueBytes = 256 << 10

// allQueues counts the long queues of a transport, and their bytes.
type allQueues struct {
	bytesMax     int64
	count, bytes atomic.Int64
}

// wouldOverflow reports whether adding addedBytes to a queue that holds queueBytes would exceed both the common limit and
// that queue's equal share of it.
func (a *allQueues) wouldOverflow(queueBytes, addedBytes int) bool {
	if a == nil || queueBytes < longQueueBytes {
		return false
	}
	return a.bytes.Load()+int64(addedBytes) > a.bytesMax && int64(queueBytes+addedBytes)*a.count.Load() > a.bytesMax
}

func (q *queue) setBytes(bytes int) {
	if q.shared != nil && q.bytes >= longQueueBytes {
		q.shared.count.Add(-1)
		q.shared.bytes.Add(-int64(q.bytes))
	}
	q.bytes = bytes
	if q.shared != nil && q.bytes >= longQueueBytes {
		q.shared.count.Add(1)
		q.shared.bytes.Add(int64(q.bytes))
	}
}

// hasRoom reports whether a message of some bytes fits. An empty queue takes any message.
func (q *queue) hasRoom(bytes int) bool {
	return q.count == 0 || (q.count < q.messagesMax && q.bytes+bytes <= q.bytesMax && !q.shared.wouldOverflow(q.bytes, bytes))
}

// push appends m and returns how many old messages it displaced.
func (q *queue) push(m raft.Message) (dropped int) {
	size := messageBytes(&m)
	for !q.hasRoom(size) {
		q.pop()
		dropped++
	}
	q.add(m, size)
	return dropped
}

// add appends a message of the given size, whatever the limits say.
func (q *queue) add(m raft.Message, size int) {
	if q.count == len(q.ring) {
		q.grow()
	}
	q.ring[(q.head+q.count)&(len(q.ring)-1)] = m
	q.count++
	q.setBytes(q.bytes + size)
}

func (q *queue) pop() raft.Message {
	m := q.ring[q.head]
	q.ring[q.head] = raft.Message{}
	q.head = (q.head + 1) & (len(q.ring) - 1)
	q.count--
	q.setBytes(q.bytes - messageBytes(&m))
	return m
}

// take removes the oldest messages and appends them to dst: as many as fit in the limits, but at
// least one if there is any.
func (q *queue) take(dst []raft.Message, bytesMax, messagesMax int) []raft.Message {
	bytes := 0
	for q.count > 0 && len(dst) < messagesMax {
		size := messageBytes(&q.ring[q.head])
		if bytes > 0 && bytes+size > bytesMax {
			break
		}
		bytes += size
		dst = append(dst, q.pop())
	}
	return dst
}

// clear drops all messages, releases the memory and returns how many there were.
func (q *queue) clear() (dropped int) {
	dropped = q.count
	q.ring = nil
	q.head = 0
	q.count = 0
	q.setBytes(0)
	return dropped
}

// ringMin is the initial size of the ring.
const ringMin = 64

func (q *queue) grow() {
	ring := make([]raft.Message, max(ringMin, 2*len(q.ring)))
	for i := range q.count {
		ring[i] = q.ring[(q.head+i)&(len(q.ring)-1)]
	}
	q.ring = ring
	q.head = 0
}

// These are upper bounds on the encoded size of a message, an entry and a member, excluding entry data. Each numeric
// field takes a tag and a varint.
const (
	messageOverheadBytes = 128
	entryOverheadBytes   = 40
	memberOverheadBytes  = 24
)

func batchBytes(ms []raft.Message) (bytes int) {
	for i := range ms {
		bytes += messageBytes(&ms[i])
	}
	return bytes
}

// messageBytes returns an upper bound of the encoded size of m.
func messageBytes(m *raft.Message) int {
	size := messageOverheadBytes
	switch body := m.Body.(type) {
	case *raft.AppendEntries:
		for i := range body.Entries {
			size += entryOverheadBytes + len(body.Entries[i].Data)
		}
	case *raft.InstallSnapshot:
		membership := &body.Snapshot.Membership
		size += memberOverheadBytes * (len(membership.Voters) + len(membership.Outgoing) + len(membership.Learners))
	}
	return size
}
