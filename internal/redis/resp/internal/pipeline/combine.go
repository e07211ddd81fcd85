package pipeline

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

// This file saves round trips for a pipeline that mixes kinds of commands on one shard. A request holds only one kind: reads
// or writes, and key-value operations or Runs (Redis commands that the leader executes). So a mix becomes a queue of short
// requests. When the first may start, one combined request carries it and those behind it, its members. The combined request
// is a write if any member writes, and consists of Runs if any member does.
//
// The members stay in their queues, unchanged. If the combined request is refused, they are sent as they are, and each
// gets the response that it would have got anyway.

// combining is the state of a request that is combined, or may be a member. A request is framed if it holds its commands as
// encoded bytes instead of a list of operations. A batch offer is a group's answer that it wants a write again as Runs.
type combining struct {
	// members is set in a combined request. That request is in no queue.
	members []*Request
	// isCarried is true while a combined request with this member is in flight.
	isCarried bool
	// staysApart is true if the request must not become a member.
	staysApart bool
	// hasBatchOffer is true if the request must travel as Runs, even as the only member; see offers.go.
	hasBatchOffer bool
	// timeLeft limits the timeout after an offer. It is 0 if there was none.
	timeLeft time.Duration
}

// follower returns the request that is next on all shards of r and has no others, or nil. Requests on different shards
// are not combined, because a command must not fail for a shard that it does not use.
func (r *Request) follower() *Request {
	next := r.next[0]
	if next == nil || r.spread || len(next.Shards) != len(r.Shards) ||
		slices.ContainsFunc(r.next, func(other *Request) bool { return other != next }) {
		return nil
	}
	return next
}

// commandBytes returns r.Bytes without the estimate for the response.
func (r *Request) commandBytes() int {
	if r.MayWrite() && r.IsRun {
		return r.Bytes
	}
	return max(r.Bytes-r.ValueBytes(), 0)
}

// appendQueue appends first and its followers, as far as they fit one request.
func (p *Pipeline) appendQueue(members []*Request, first *Request) []*Request {
	var size Size
	commandBytes, onlyReads := 0, true
	// Timeouts differ only after a failure or an offer.
	for r := first; r != nil && !r.staysApart && p.timeoutOf(r) == p.timeoutOf(first); r = r.follower() {
		size = Size{size.Ops + r.Ops, size.Bytes + r.Bytes, size.SourceBytes + r.SourceBytes}
		commandBytes += r.commandBytes()
		onlyReads = onlyReads && !r.IsWrite
		if size.Ops > mergeOpsMax || size.SourceBytes > mergeSourceBytesMax || commandBytes > MergeRunBytesMax ||
			(onlyReads && size.Bytes > mergeReadBytesMax) {
			break
		}
		members = append(members, r)
	}
	return members
}

// admitReads decides whether a mix of reads and writes may be combined. It returns the members that remain, and the value
// for Request.LoggedBytes.
func (p *Pipeline) admitReads(members []*Request) (_ []*Request, loggedBytes int) {
	firstOther := slices.IndexFunc(members, func(r *Request) bool { return r.MayWrite() != members[0].MayWrite() })
	if firstOther < 0 || !slices.ContainsFunc(members, func(r *Request) bool { return r.IsWrite }) {
		return members, 0
	}
	loggedBytes = 2 * frame.CommandBytesMax // With two operations that makes 64 KiB, the lowest limit that leaders enforce.
	for _, m := range members {
		loggedBytes = min(loggedBytes+m.Ops*frame.CommandBytesMax, frame.WriteAnswerBytesMax)
	}
	// Reads cost much more in the log, so they go there only to save several round trips, or one that delays wake-ups.
	isWorthIt := len(members) > 2 || len(p.wakeups.held) > 0
	if !isWorthIt || !p.options.ReserveLogged(loggedBytes) {
		return members[:firstOther], 0
	}
	return members, loggedBytes
}

// combine returns the request to submit for one that has become ready: a combined request, or first itself.
func (p *Pipeline) combine(first *Request) *Request {
	if (first.follower() == nil && !first.hasBatchOffer) || first.Timeout == 0 {
		return first
	}
	members, loggedBytes := p.admitReads(p.appendQueue(make([]*Request, 0, inlinePartsMax), first))
	if len(members) == 0 || (len(members) == 1 && !first.hasBatchOffer) {
		return first
	}
	c := p.reuseRequest(false /* isWrite */, false /* isRun */)
	c.members = append(c.members, members...)
	c.LoggedBytes = loggedBytes
	c.Shards = append(c.Shards, first.Shards...)
	c.Message.Shard = first.Message.Shard
	c.Timeout = first.Timeout
	c.ArrivedAt = first.ArrivedAt
	c.framed = true
	for _, m := range members {
		c.IsWrite = c.IsWrite || m.IsWrite
		c.hasTrials = c.hasTrials || m.hasTrials
		// Conditions would apply to all members, but a Run checks its own.
		c.IsRun = c.IsRun || m.IsRun || m.hasBatchOffer || len(m.Message.Compares) > 0
		c.framed = c.framed && m.framed
	}
	c.IsRun = c.IsRun || (loggedBytes > 0 && !c.framed && mayExceedEstimate(members, loggedBytes))
	for _, m := range members {
		m.isCarried = true
		p.carry(c, m)
	}
	return c
}

// estimatedReadsMax is the number of stored values from which a leader estimates the answer to plain operations.
const estimatedReadsMax = 256

// mayExceedEstimate reports whether the answer to plain operations could exceed the leader's estimate by more than some
// bytes. That estimate misses the values that the request itself writes. The answer to Runs is checked exactly.
func mayExceedEstimate(members []*Request, bytes int) bool {
	reads, writtenBytes := 0, 0
	for _, m := range members {
		for _, op := range m.decodedOps() {
			writtenBytes += len(op.GetPut().GetValue()) + len(op.GetAppend().GetValue())
			if get := op.GetGet(); get != nil && !get.NoValue {
				reads++
			}
		}
	}
	return reads > estimatedReadsMax || reads*writtenBytes > bytes
}

// carry appends the parts of a member to a combined request. That stays a frame for as long as the parts fit one.
func (p *Pipeline) carry(c, m *Request) {
	if len(c.Message.Frame)+len(m.Message.Frame) > frame.BytesMax/2 {
		c.unframe()
	}
	c.Bytes += m.commandBytes()
	c.SourceBytes += m.SourceBytes
	if c.framed && c.IsRun == m.IsRun {
		for i, command := range frame.Commands(m.Message.Frame) {
			start := len(c.Message.Frame)
			c.Message.Frame = frame.End(append(frame.Begin(c.Message.Frame, c.headFor(m.Shards[0])), command.Body...), start)
			it := m.items[i]
			it.first = int32(c.Ops)
			c.items = append(c.items, it)
			c.Ops += int(it.ops)
		}
		return
	}
	allOps := m.decodedOps()
	for i := range m.items {
		it := &m.items[i]
		ops := allOps[it.first : it.first+it.ops]
		part := it.part(ops, 0 /* bytes */)
		if c.IsRun != m.IsRun {
			part.Op = p.options.AsRun(it.target.Shape, ops)
			part.Op.GetRun().Contended = m.hasBatchOffer
			part.MoreOps = nil
		}
		if c.framed && !part.FitsFrame() {
			c.unframe()
		}
		c.add(&part, it.number)
	}
}

// answerMembers handles the end of a combined request's attempt.
func (p *Pipeline) answerMembers(c *Request, a *Answer, out *Output) {
	if a.DroppedBytes > 0 || a.Code == flotillav1.Code_INVALID {
		// The request has had no effect, perhaps because of a single member.
		c.state = requestEnded
		for _, m := range c.members {
			m.isCarried = false
			m.staysApart = true
			if !c.framed { // The lane may still refer to the member's bytes, which must therefore not be recycled.
				m.Message.Frame = slices.Clone(m.Message.Frame)
			}
		}
		p.start(c.members[0], out)
		return
	}
	firstEnded := len(out.EndedParts)
	refusedItems := c.readResults(a, out)
	// After a refusal, a frame runs no later command of the shard. So the parts that have ended are the first ones.
	ended := out.EndedParts[firstEnded:]
	for i, m := range c.members {
		n := min(len(ended), len(m.items))
		for j := range n {
			ended[j].Ops = m.items[j].ops
			ended[j].IsRead = !c.IsWrite || !m.MayWrite()
			ended[j].RanAsRun = c.IsRun != m.IsRun
		}
		p.recordEnds(ended[:n])
		ended = ended[n:]
		m.state = c.state
		if n < len(m.items) {
			// The rest may be combined again, as operations.
			for _, later := range c.members[i+1:] {
				later.isCarried = false
				later.unframe()
			}
			m.items[n].mustWrite = refusedItems[0].mustWrite
			p.sendAgain(m, m.items[n:], a, out)
			p.remove(m, out)
			return
		}
		p.remove(m, out)
		if c.framed { // Otherwise the lane may still refer to the member's bytes.
			p.recycle(m)
		}
	}
}
