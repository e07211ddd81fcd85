package pipeline

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Request is a batch of Redis commands that is submitted to the cluster as one message. It is either a frame, which holds
// small commands for one Raft group as bytes, or a list of operations. The caller may set options of Message, such as its
// timeout. It must not change the other fields, unless their comments say so.
type Request struct {
	Message flotillav1.Request
	// Owner belongs to the caller; see Options.NewRequest.
	Owner any

	// Shards lists the shards of the commands. It may have duplicates.
	Shards  []shardmap.ShardID
	IsWrite bool
	// IsRun is true if all operations are Runs, which are Redis commands that the leader executes.
	IsRun bool
	Size
	// DroppedBytes is the expected size of the response, if an earlier one was dropped for lack of memory, and otherwise 0.
	DroppedBytes int
	// LoggedBytes is what Options.ReserveLogged has reserved for the response, or 0. The caller limits the response to
	// that size, releases the reservation, and may then clear the field.
	LoggedBytes int
	// Timeout is 0 if the caller must answer with a failure instead of submitting the request.
	Timeout time.Duration
	// ArrivedAt is when the first command arrived.
	ArrivedAt time.Time

	commands []*command
	// number is that of the first command.
	number                        uint64
	partCount, values, valueBytes int
	// framed is true if the commands are encoded in Message.Frame.
	framed bool
	// isCrossShard is true if commands on several shards succeed or fail together.
	isCrossShard bool
	// isByShard is true if the commands keep their order only within each shard. Those of one shard are adjacent.
	isByShard bool
	// hasTrials is true if a command is a script that may write, but is first tried as a read.
	hasTrials bool
	hasEnded  bool
}

// Size holds the totals of Ops, Bytes and SourceBytes over some parts.
type Size struct{ Ops, Bytes, SourceBytes int }

func (s *Size) add(other Size) {
	s.Ops += other.Ops
	s.Bytes += other.Bytes
	s.SourceBytes += other.SourceBytes
}

// Ended reports whether the request has been answered.
func (r *Request) Ended() bool { return r.hasEnded }

// IsFrame reports whether the request is a frame.
func (r *Request) IsFrame() bool { return r.framed }

// PartCount returns the number of parts in the request.
func (r *Request) PartCount() int { return r.partCount }

// CommandCount returns the number of commands in a request that has not ended. A transaction counts as one.
func (r *Request) CommandCount() int { return len(r.commands) }

// Slot returns the Target.Slot of command i.
func (r *Request) Slot(i int) any { return r.commands[i].Target.Slot }

// ValueBytes returns the estimated size of all values in the response.
func (r *Request) ValueBytes() int { return r.valueBytes }

// hasRoomFor reports whether the commands of a plan may join a frame that has the same frameKey.
func (r *Request) hasRoomFor(plan *plan, valueBytes int) bool {
	sum := plan.load
	sum.values += r.values
	sum.Size.add(r.Size)
	return plan.mayShareFrame() && len(r.Message.Frame)+plan.Bytes <= frame.BytesMax/2 && sum.fitsRequest(valueBytes)
}

// carry appends commands. If a frame is full, the last ones keep waiting.
func (r *Request) carry(commands []*command) {
	for _, c := range commands {
		if len(r.Message.Frame) > frame.BytesMax/2 {
			return
		}
		r.addCommand(c)
		switch isTranslated := r.translates(c); {
		case r.framed && isTranslated:
			r.Message.Frame = wire.AppendCommand(r.Message.Frame, r.headFor(c.Shard), c.runs...)
		case r.framed:
			var buf [frame.OpsMax]*flotillav1.Op
			r.Message.Frame = wire.AppendCommand(r.Message.Frame, r.headFor(c.Shard), c.appendOps(buf[:0])...)
		case isTranslated:
			r.Message.Ops = append(r.Message.Ops, c.runs...)
		default:
			r.Message.Compares = c.Compares
			for part := range c.parts {
				r.Message.Ops = part.appendOps(r.Message.Ops)
			}
		}
	}
}

// addCommand records a command, but does not add it to the message.
func (r *Request) addCommand(c *command) {
	c.state = commandStarted
	r.commands = append(r.commands, c)
	if n := len(r.Shards); n == 0 || r.Shards[n-1] != c.Shard {
		r.Shards = append(r.Shards, c.Shard)
	}
	r.Shards = append(r.Shards, c.OtherShards...)
	r.Size.add(Size{0, c.Bytes, c.SourceBytes})
	r.values += c.values()
	for part := range c.parts {
		r.partCount++
		r.Ops += r.opsOf(c, part)
		r.valueBytes += part.ValueBytes * part.Ops()
	}
}

// translates reports whether the request has a Run in place of each part of a command.
func (r *Request) translates(c *command) bool { return r.IsRun && !c.IsRun }

// opsOf returns the number of operations that a part of c has in the request.
func (r *Request) opsOf(c *command, part *Part) int {
	if r.translates(c) {
		return 1
	}
	return part.Ops()
}

// headFor returns the head of a command in the request's frame.
func (r *Request) headFor(shard shardmap.ShardID) frame.Head {
	head := frame.Head{Shard: uint32(shard), HasSameCaller: true}
	if r.IsWrite {
		head.Kind = frame.Writes
	}
	if r.IsRun {
		head.Kind |= frame.Programs
	}
	return head
}

// newRequest returns an empty request in the form of a plan.
func (p *Pipeline) newRequest(plan *plan) *Request {
	var r *Request
	if spare := p.scratch.requests; len(spare) > 0 {
		r, p.scratch.requests = spare[len(spare)-1], spare[:len(spare)-1]
		encoded := r.Message.Frame[:0]
		*r = Request{Owner: r.Owner, Shards: r.Shards[:0], commands: r.commands}
		r.Message.Frame = encoded
	} else {
		r = p.options.NewRequest()
	}
	first := plan.commands[0]
	r.number, r.ArrivedAt, r.Timeout = first.number, first.arrival.Start(), plan.timeout
	r.IsWrite, r.IsRun, r.hasTrials = plan.isWrite, plan.isRun, plan.hasTrials
	r.framed, r.isCrossShard = plan.group != 0, plan.isCrossShard
	r.DroppedBytes, r.LoggedBytes = plan.droppedBytes, plan.loggedBytes
	r.Message.Shard = uint64(first.Shard)
	r.Message.Shared = plan.isCrossShard && plan.kinds == kindPlainWrite
	r.Message.Divisible = p.hotKeys.isDivisible(plan)
	if !r.framed {
		r.Message.Frame, r.Message.Ops = nil, make([]*flotillav1.Op, 0, plan.Ops)
	}
	return r
}

// A pipeline keeps up to requestsKept requests for reuse, if their frames have at most frameBytesKept bytes.
const (
	requestsKept   = 16
	frameBytesKept = 4 << 10
)

// recycle keeps a frame that has succeeded for reuse. The lane has copied its bytes, so nothing refers to it.
func (p *Pipeline) recycle(r *Request) {
	if r.framed && len(p.scratch.requests) < requestsKept && cap(r.Message.Frame) <= frameBytesKept {
		p.scratch.requests = append(p.scratch.requests, r)
	}
}
