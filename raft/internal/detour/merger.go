package detour

import "github.com/flotilla-kv/flotilla/raft"

// overheadBytes estimates the memory of a held message and of each of its entries, without their data.
const overheadBytes = 128

// Merger restores the order of each group's AppendEntries at the receiver. Large messages arrive on a second stream, the
// detour, and the main stream has a stub in their place: the message without its entries. Merger holds back a group's later
// AppendEntries until the full message has arrived. Stubs are numbered from 1. Its zero value is ready.
type Merger struct {
	// settled is the number of the last stub whose message has arrived or is lost.
	settled uint64
	// awaited has the group of each later stub.
	awaited []raft.GroupID
	// held has the AppendEntries that wait, for each group in awaited. The first of each group is a stub.
	held      map[raft.GroupID][]heldMessage
	heldBytes int
	// end is where the delivered entries end, in the group that last used the detour. It is zero if unknown.
	end position
	// early counts the messages that were delivered before their stubs. While it is not 0, awaited is empty.
	early uint64
}

// position is an index in the log of one leader.
type position struct {
	group raft.GroupID
	term  raft.Term
	index raft.Index
}

// span returns the positions before and after the entries of a message. ok is false if it is no AppendEntries.
func span(m *raft.Message) (start, end position, ok bool) {
	a, ok := m.Body.(*raft.AppendEntries)
	if !ok {
		return position{}, position{}, false
	}
	last := a.PrevLogIndex + raft.Index(len(a.Entries))
	return position{m.Group, m.Term, a.PrevLogIndex}, position{m.Group, m.Term, last}, true
}

type heldMessage struct {
	raft.Message
	isStub bool
}

func (h *heldMessage) body() *raft.AppendEntries { return h.Body.(*raft.AppendEntries) }

func (h *heldMessage) isHeartbeat() bool { return !h.isStub && len(h.body().Entries) == 0 }

// isHeartbeatBeyond reports whether h is a heartbeat whose PrevLogIndex lies after the end of the previous message.
func (h *heldMessage) isHeartbeatBeyond(previous *raft.Message) bool {
	a, isAppend := previous.Body.(*raft.AppendEntries)
	return h.isHeartbeat() && isAppend && previous.Group == h.Group && previous.Term == h.Term &&
		h.body().PrevLogIndex > a.PrevLogIndex+raft.Index(len(a.Entries))
}

func (h *heldMessage) bytes() int {
	return overheadBytes*(1+len(h.body().Entries)) + dataBytes(h.body())
}

// Stubs returns the number of stubs so far.
func (g *Merger) Stubs() uint64 { return g.settled + uint64(len(g.awaited)) }

// IsWaiting reports whether the message of a stub is missing.
func (g *Merger) IsWaiting() bool { return len(g.awaited) > 0 }

// HeldBytes returns the memory of the messages that wait. The caller must limit it.
func (g *Merger) HeldBytes() int { return g.heldBytes }

// Pass takes a batch of the main stream, which must not be empty, and returns what to deliver now. The result uses the
// memory of ms.
func (g *Merger) Pass(ms []raft.Message, endsWithStub bool) []raft.Message {
	ms = g.filter(ms, endsWithStub)
	for i := range ms {
		g.advance(&ms[i])
	}
	return ms
}

// filter holds back the messages of a batch that must wait, and returns the rest.
func (g *Merger) filter(ms []raft.Message, endsWithStub bool) []raft.Message {
	if !g.IsWaiting() && !endsWithStub {
		return ms
	}
	if g.early > 0 {
		g.early--
		g.settled++
		return ms[:len(ms)-1]
	}
	passing := ms[:0]
	for i, m := range ms {
		_, isAppend := m.Body.(*raft.AppendEntries)
		isStub := endsWithStub && i == len(ms)-1
		switch earlier := g.held[m.Group]; {
		case isAppend && len(earlier) > 0:
			passing = append(passing, heartbeatBefore(&earlier[0], m))
			g.hold(heldMessage{m, isStub})
		case isAppend && isStub:
			g.hold(heldMessage{m, isStub})
		default:
			passing = append(passing, m)
		}
	}
	return passing
}

// heartbeatBefore returns a heartbeat that says what m says, but refers to the entry before those of the stub.
func heartbeatBefore(stub *heldMessage, m raft.Message) raft.Message {
	heartbeat := Stub(m)
	a := heartbeat.Body.(*raft.AppendEntries)
	a.Sleep = false
	a.PrevLogIndex, a.PrevLogTerm = stub.body().PrevLogIndex, stub.body().PrevLogTerm
	a.PrevFingerprint = stub.body().PrevFingerprint
	if stub.Term != m.Term || stub.From != m.From {
		// The leader of another term may not have that entry. Index 0 matches every log.
		a.PrevLogIndex, a.PrevLogTerm, a.PrevFingerprint = 0, 0, 0
	}
	return heartbeat
}

// hold adds a message to those of its group. It replaces a heartbeat directly before it, so that reads do not fill the memory.
func (g *Merger) hold(h heldMessage) {
	if g.held == nil {
		g.held = make(map[raft.GroupID][]heldMessage)
	}
	held := g.held[h.Group]
	if last := len(held) - 1; last >= 0 && held[last].isHeartbeat() {
		g.heldBytes -= held[last].bytes()
		held = held[:last]
	}
	g.held[h.Group] = append(held, h)
	g.heldBytes += h.bytes()
	if h.isStub {
		g.awaited = append(g.awaited, h.Group)
	}
}

// Arrive takes the message of a stub from the detour, and appends what to deliver now to dst. The messages of earlier
// stubs are lost if they have not arrived. The caller must wait until number is at most Stubs.
func (g *Merger) Arrive(dst []raft.Message, number uint64, m raft.Message) []raft.Message {
	for g.settled < number && g.IsWaiting() {
		g.settled++
		if g.settled == number {
			dst = append(dst, m)
			_, g.end, _ = span(&m)
		}
		dst = g.release(dst, g.awaited[0])
		g.awaited = g.awaited[1:]
	}
	return dst
}

// ArriveEarly takes a message from the detour whose number exceeds Stubs. It returns true if the message continues the
// delivered entries, and the caller must then deliver it. Otherwise earlier entries may still be on the main stream, so the
// caller must wait for the stub, and call Arrive.
//
// A stub may queue behind the whole window of its group. If the entries waited for it, the follower would acknowledge
// them all at once, and the link would be idle for a round trip after each window.
func (g *Merger) ArriveEarly(number uint64, m raft.Message) bool {
	if g.IsWaiting() || number != g.settled+g.early+1 || !g.advance(&m) {
		return false
	}
	g.early++
	return true
}

// advance moves the field end past a message if that begins there, and reports whether it does.
func (g *Merger) advance(m *raft.Message) bool {
	start, end, ok := span(m)
	if !ok || start != g.end {
		return false
	}
	g.end = end
	return true
}

// release drops the first stub of a group, and appends the messages up to its next stub to dst.
func (g *Merger) release(dst []raft.Message, group raft.GroupID) []raft.Message {
	held := g.held[group]
	g.heldBytes -= held[0].bytes()
	end := 1
	for ; end < len(held) && !held[end].isStub; end++ {
		// The next heartbeat reveals a gap too. Two refusals in a row could make the leader send its whole window twice.
		if len(dst) == 0 || !held[end].isHeartbeatBeyond(&dst[len(dst)-1]) {
			dst = append(dst, held[end].Message)
			g.advance(&held[end].Message)
		}
		g.heldBytes -= held[end].bytes()
	}
	clear(held[:end])
	g.held[group] = held[end:]
	if end == len(held) {
		delete(g.held, group)
	}
	return dst
}
