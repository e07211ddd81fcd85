package multiraft

import (
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// inboundMessage is a message and the node that sent it.
type inboundMessage struct {
	from raft.NodeID
	m    raft.Message
}

// ack reports that a write of replica r is durable.
type ack struct {
	r     *replica
	ack   raft.WriteAck
	bytes int64
}

// turnInput holds the input that a worker has received since its last turn. Each slice is in order of arrival.
type turnInput struct {
	acks []ack
	// applied lists the replicas whose applied index has changed.
	applied   []*replica
	messages  []inboundMessage
	proposals []proposal
	reads     []read
	// calls holds functions to run on the worker's goroutine.
	calls []func()
	// ifStopped holds functions that run instead of those in the field calls if the worker stops first.
	ifStopped []func()
}

// reset empties the input. It keeps the memory, unless that has grown too much.
func (in *turnInput) reset() {
	in.acks = emptied(in.acks)
	in.applied = emptied(in.applied)
	in.messages = emptied(in.messages)
	in.proposals = emptied(in.proposals)
	in.reads = emptied(in.reads)
	in.calls = emptied(in.calls)
	in.ifStopped = emptied(in.ifStopped)
}

// keptCapMax is the largest capacity that the function emptied keeps.
const keptCapMax = 1 << 14

// emptied clears s for reuse. It returns nil if the capacity of s exceeds keptCapMax.
func emptied[T any](s []T) []T {
	if cap(s) > keptCapMax {
		return nil
	}
	clear(s)
	return s[:0]
}

// inbox collects the input of a worker. All input is bounded: proposals by admission control, reads by Limits.ReadsMax,
// and acks and applied notifications by the work that the worker has started. Messages beyond bytesMax are dropped.
type inbox struct {
	bytesMax int64
	// wake is signaled when input arrives.
	wake chan struct{}

	// mu guards the fields below.
	mu    sync.Mutex
	input turnInput
	// bytes is the size of the queued messages.
	bytes  int64
	closed bool
}

func newInbox(bytesMax int64) *inbox {
	return &inbox{bytesMax: bytesMax, wake: make(chan struct{}, 1)}
}

// add appends an item to a list of the input and wakes the worker. It returns false if the worker has stopped.
func add[T any](b *inbox, list *[]T, item T) bool {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return false
	}
	*list = append(*list, item)
	b.mu.Unlock()
	wakeup.Send(b.wake)
	return true
}

func (b *inbox) propose(p proposal) bool { return add(b, &b.input.proposals, p) }
func (b *inbox) read(rd read) bool       { return add(b, &b.input.reads, rd) }
func (b *inbox) call(fn func()) bool     { return add(b, &b.input.calls, fn) }

// callOr runs fn on the worker's goroutine. If the worker stops before that, it calls ifStopped instead.
func (b *inbox) callOr(fn, ifStopped func()) {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		ifStopped()
		return
	}
	b.input.calls = append(b.input.calls, fn)
	b.input.ifStopped = append(b.input.ifStopped, ifStopped)
	b.mu.Unlock()
	wakeup.Send(b.wake)
}

// addAcks tells the worker that writes are durable.
func (b *inbox) addAcks(acks []ack) {
	b.mu.Lock()
	if !b.closed {
		b.input.acks = append(b.input.acks, acks...)
	}
	b.mu.Unlock()
	wakeup.Send(b.wake)
}

// addApplied tells the worker that the replica's applied index has changed. If the argument wake is false, the worker
// is not woken, and sees the change in its next turn.
func (b *inbox) addApplied(r *replica, wake bool) {
	b.mu.Lock()
	if !b.closed {
		b.input.applied = append(b.input.applied, r)
	}
	b.mu.Unlock()
	if wake {
		wakeup.Send(b.wake)
	}
}

// deliver adds messages up to bytesMax and returns how many it has dropped.
func (b *inbox) deliver(from raft.NodeID, ms []raft.Message) (dropped int) {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return len(ms)
	}
	for i := range ms {
		if b.bytes >= b.bytesMax {
			dropped = len(ms) - i
			break
		}
		b.bytes += messageBytes(&ms[i])
		b.input.messages = append(b.input.messages, inboundMessage{from, ms[i]})
	}
	b.mu.Unlock()
	wakeup.Send(b.wake)
	return dropped
}

// swap returns the collected input and continues with the given empty buffers.
func (b *inbox) swap(empty turnInput) turnInput {
	b.mu.Lock()
	defer b.mu.Unlock()
	in := b.input
	b.input = empty
	b.bytes = 0
	return in
}

// close returns the remaining input. The inbox accepts nothing afterwards.
func (b *inbox) close() turnInput {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	in := b.input
	b.input = turnInput{}
	return in
}

// hasInput reports whether there is input.
func (b *inbox) hasInput() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	in := &b.input
	return len(in.acks)+len(in.applied)+len(in.messages)+len(in.proposals)+len(in.reads)+len(in.calls) > 0
}

// messageOverheadBytes is an estimate of the memory that a message or an entry takes in addition to
// its data.
const messageOverheadBytes = 64

func messageBytes(m *raft.Message) int64 {
	size := int64(messageOverheadBytes)
	if a, ok := m.Body.(*raft.AppendEntries); ok {
		size += entriesBytes(a.Entries)
	}
	return size
}

func entriesBytes(entries []raft.Entry) (size int64) {
	for i := range entries {
		size += int64(len(entries[i].Data)) + messageOverheadBytes
	}
	return size
}

// HandleMessages passes Raft messages to the workers. If an inbox is full, it drops and counts the messages. Raft
// tolerates the loss.
func (h *Host) HandleMessages(from raft.NodeID, ms []raft.Message) {
	if h.silent() {
		h.stats.messagesDropped.Add(uint64(len(ms)))
		return
	}
	if len(h.workers) == 1 {
		h.stats.messagesDropped.Add(uint64(h.workers[0].inbox.deliver(from, ms)))
		return
	}
	// Consecutive messages for the same worker are delivered together.
	for len(ms) > 0 {
		w := h.workerOf(ms[0].Group)
		n := 1
		for n < len(ms) && h.workerOf(ms[n].Group) == w {
			n++
		}
		h.stats.messagesDropped.Add(uint64(w.inbox.deliver(from, ms[:n])))
		ms = ms[n:]
	}
}
