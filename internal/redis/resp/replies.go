package resp

import (
	"bytes"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

const (
	// slotBytes is the memory of a slot.
	slotBytes = 376
	// writeSlotsMax limits the replies that the writer takes at once.
	writeSlotsMax = 256

	// replyBytesMax limits a reply with several values, such as that of MGET. It does not apply to writes, which may
	// already have removed the values. The group limits the reply to a write before the write takes effect.
	replyBytesMax    = 64 << 20
	errReplyTooLarge = unsupported + "the reply would be larger than 64 MiB; ask for fewer keys at a time"

	// packBytesMin is the growth in a connection's memory that triggers packing.
	packBytesMin = 8 << 20
	// packedBytes is the target size of a packed slot.
	packedBytes = 64 << 10
	// packValueMax is the size of values above which a reply is not packed.
	packValueMax = 4 << 10
)

// replies is a connection's queue of pending replies, in the order of the commands. Each command has a slot in it from its
// arrival until the writer goroutine has sent the reply. A slot is complete when the cluster has answered all its
// operations. The pipe's lock guards it.
//
// Many clients write a whole pipeline before they read the first reply. Redis keeps all their replies. This server
// keeps them too, within the connection's share of memory. Replies that wait for the writer are packed: many are
// encoded into one slot.
type replies struct {
	memory
	grants grants
	ring   ring
	// incompleteCount is the number of incomplete slots in the ring.
	incompleteCount int
	// inbox is created on first use.
	inbox *inbox
	// recorder collects statistics of completed commands.
	recorder recorder
	// refusalSlot is the slot that consecutive refused commands share, until the writer takes it.
	refusalSlot *slot
	// packAt is the value of held at which replies are packed next.
	packAt int
	free   []*slot
	// answers is a buffer for the responses to frames. Slots point into it.
	answers []byte
	// unsentRedirects counts the slots with a MOVED error. redirectSentAt is when the last one was written or packed.
	unsentRedirects int
	redirectSentAt  time.Time
}

// answersKept is the size limit of replies.answers, in bytes.
const answersKept = 8 << 10

// copyAnswers copies this connection's part of the response to a frame, a batch of many clients' commands. Otherwise a slow
// client would keep the whole response in memory, with the parts of all other clients.
func (r *replies) copyAnswers(answers []byte) []byte {
	if len(r.answers)+len(answers) > answersKept {
		return bytes.Clone(answers)
	}
	r.answers = append(r.answers, answers...)
	return r.answers[len(r.answers)-len(answers):]
}

func (r *replies) openInbox() *inbox {
	if r.inbox == nil {
		r.inbox = &inbox{pool: r.pool, owner: r.owner}
	}
	return r.inbox
}

// makeBarrier keeps later messages from overtaking the reply in s.
func (r *replies) makeBarrier(s *slot) {
	if !s.isBarrier {
		r.openInbox().barriers++
		s.isBarrier = true
	}
}

func (r *replies) newSlot() *slot {
	n := len(r.free)
	if n == 0 {
		return new(slot)
	}
	s := r.free[n-1]
	r.free = r.free[:n-1]
	return s
}

// push puts a slot into the ring, unless it is there. It is incomplete until all its parts are answered and partDone is
// called once more.
func (r *replies) push(s *slot) {
	if s.pushed {
		return
	}
	s.pushed = true
	s.missingOps++
	r.incompleteCount++
	r.ring.push(s)
}

// partDone records that the reader has pushed all parts of a slot, or that a pending part is complete.
func (r *replies) partDone(s *slot) { r.opsDone(s, 1) }

// opsDone records that n operations of a slot have ended.
func (r *replies) opsDone(s *slot, n int) {
	s.missingOps -= n
	if s.missingOps > 0 {
		return
	}
	r.incompleteCount--
	r.expected -= s.expectedBytes
	if s.grant != nil {
		r.grants.leave(s.grant)
		s.grant = nil
	}
}

// valueRead counts a value that has arrived, and adjusts the estimate.
func (r *replies) valueRead(s *slot, n int) {
	r.estimate(n)
	s.weight += n
	r.hold(n)
	hasEarlierValues := s.valueBytes > 0
	s.valueBytes += n
	if hasEarlierValues && !s.applied && s.valueBytes > replyBytesMax && s.fault == "" {
		s.fault = errReplyTooLarge
		s.reply = reply.Reply{}
	}
}

// refuse replies to a command with an error. Consecutive refusals share one slot until the writer takes it.
func (r *replies) refuse(fault string) {
	if r.refusalSlot == nil {
		s := r.newSlot()
		s.reply = reply.Error(fault)
		s.weight = slotBytes
		r.hold(s.weight)
		r.push(s)
		r.partDone(s)
		r.refusalSlot = s
	}
	r.refusalSlot.refusedCount++
}

func (r *replies) setWriting(writing bool) {
	r.writing = writing
	r.reportPending()
}

// reportPending tells admission control how much memory is waiting for the client to read. Amounts within the allowance,
// which a connection may use freely, count as 0.
func (r *replies) reportPending() {
	bytes := r.held
	if r.inbox != nil {
		bytes += r.inbox.bytes
	}
	if !r.writing || bytes <= r.owner.Allowance() {
		bytes = 0
	}
	if bytes != r.pendingBytes {
		r.owner.AddPending(bytes - r.pendingBytes)
		r.pendingBytes = bytes
	}
}

// ready reports whether the writer may take a reply or a message.
func (r *replies) ready() bool { return r.ring.complete() || r.inbox.hasDue() }

// appendReady appends what the writer may write to slots.
func (r *replies) appendReady(slots []*slot) []*slot {
	for len(slots) < writeSlotsMax {
		if r.inbox.hasDue() {
			s := r.newSlot()
			s.messages = r.inbox.popDue()
			slots = append(slots, s)
		}
		if !r.ring.complete() {
			break
		}
		s := r.ring.pop()
		slots = append(slots, s)
		if s.isBarrier {
			r.inbox.barriersTaken++
		}
		if s == r.refusalSlot {
			r.refusalSlot = nil
		}
	}
	return slots
}

// recycle takes back slots that were written.
func (r *replies) recycle(slots []*slot) {
	for _, s := range slots {
		r.drop(s)
	}
	r.packAt = min(r.packAt, r.held+packBytesMin)
	if r.ring.empty() {
		r.ring.shrink()
		r.answers = r.answers[:0]
	}
}

// drop stops counting the memory of a slot, and keeps the slot for reuse unless r.free is long already.
func (r *replies) drop(s *slot) {
	r.hold(-s.weight)
	if s.messages != nil {
		r.inbox.release(s.messages)
	}
	if s.isRedirect {
		r.unsentRedirects--
		r.redirectSentAt = time.Now()
	}
	*s = slot{} // The writer's slice may still point to the slot, and must not keep its value alive.
	if len(r.free)*slotBytes/2 < r.owner.Allowance() {
		r.free = append(r.free, s)
	}
}

// pack encodes the complete replies at the head, many into one slot.
func (r *replies) pack() {
	ring := &r.ring
	var out bytes.Buffer
	w := reply.Writer{Out: &out}
	writeIndex := max(ring.head, ring.packed)
	emit := func() {
		w.Flush()
		if out.Len() == 0 {
			return
		}
		s := r.newSlot()
		s.packed = bytes.Clone(out.Bytes())
		s.weight = len(s.packed) + slotBytes
		r.hold(s.weight)
		*ring.at(writeIndex) = s
		writeIndex++
		out.Reset()
	}
	readIndex := writeIndex
	for ; readIndex != ring.tail; readIndex++ {
		s := *ring.at(readIndex)
		if s.missingOps > 0 || s.refusedCount > 0 {
			break
		}
		if s.valueBytes > packValueMax || s.isBarrier {
			emit()
			*ring.at(writeIndex) = s
			writeIndex++
			continue
		}
		s.write(&w)
		r.recorder.record([]*slot{s})
		r.drop(s)
		if out.Len()+len(w.Buf) >= packedBytes {
			emit()
		}
	}
	emit()
	ring.packed = writeIndex
	for ; readIndex != ring.tail; readIndex++ {
		*ring.at(writeIndex) = *ring.at(readIndex)
		writeIndex++
	}
	for i := writeIndex; i != ring.tail; i++ {
		*ring.at(i) = nil
	}
	ring.tail = writeIndex
	r.packAt = r.held + packBytesMin
}

// slotsMin is the initial size of a ring.
const slotsMin = 16

// ring holds slots in order.
type ring struct {
	// slots holds slot i at index i&(len-1). Its length is a power of two.
	slots []*slot
	// head is the number of the first slot, and tail is one past the last.
	head, tail uint64
	// packed is the number of the first slot that pack has not processed.
	packed uint64
}

func newRing() ring { return ring{slots: make([]*slot, slotsMin)} }

func (r *ring) empty() bool { return r.head == r.tail }

// at returns the address of slot i.
func (r *ring) at(i uint64) **slot { return &r.slots[i&uint64(len(r.slots)-1)] }

// push adds a slot at the tail.
func (r *ring) push(s *slot) {
	if r.tail-r.head == uint64(len(r.slots)) {
		r.grow()
	}
	*r.at(r.tail) = s
	r.tail++
}

func (r *ring) grow() {
	larger := ring{slots: make([]*slot, 2*len(r.slots))}
	for i := r.head; i != r.tail; i++ {
		*larger.at(i) = *r.at(i)
	}
	r.slots = larger.slots
}

// first returns the slot at the head. The ring must not be empty.
func (r *ring) first() *slot { return *r.at(r.head) }

// complete reports whether the reply at the head is complete.
func (r *ring) complete() bool { return !r.empty() && r.first().missingOps == 0 }

// pop removes the slot at the head.
func (r *ring) pop() *slot {
	head := r.at(r.head)
	s := *head
	*head = nil
	r.head++
	return s
}

// shrink frees the memory of an empty ring that has grown.
func (r *ring) shrink() {
	if len(r.slots) > writeSlotsMax {
		*r = newRing()
	}
}
