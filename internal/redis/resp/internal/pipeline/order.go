package pipeline

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OpsMax is the number of operations in progress at which the caller must stop adding parts.
const OpsMax = 16 << 10

// Options configure a Pipeline.
type Options struct {
	// Timeout is the time that a request gets while the cluster is healthy.
	Timeout time.Duration
	// NewRequest allocates a request that is zero except for Owner. It lets the caller keep its own state of the
	// request in the same allocation.
	NewRequest func() *Request
	// ReserveLogged reserves memory for the response to a write that carries reads, which cannot be dropped and fetched
	// again. If it returns false, the reads travel separately.
	ReserveLogged func(bytes int) bool
	// GuessValueBytes returns the expected size of a value in a response.
	GuessValueBytes func() int
	// AsRun returns a Run (a Redis command for the leader to execute) that does the same as the operations and conditions of
	// a part. It must not keep the slice.
	AsRun func(Shape, []*flotillav1.Op) *flotillav1.Op
}

// Pipeline batches the commands of a Redis connection into requests, and decides when each request may be submitted. It is not
// safe for concurrent use.
//
// While any command needs the order of the whole connection, one request is in flight at a time, with the first commands that
// wait. Otherwise that rule holds for each shard, and the shards of one Raft group may share a frame.
type Pipeline struct {
	// Dropped holds the requests that wait for memory.
	Dropped DroppedQueue

	options  Options
	timeouts timeouts
	hotKeys  hotKeys
	// commands has all that have not ended, in their order.
	commands   []*command
	lastNumber uint64
	ops        int
	// orderedCount counts the commands for which needsOrder is true.
	orderedCount int
	messageCount int
	started      int
	// busy has the shards of the requests that startByShard has started.
	busy shardSet
	// writeFailedAt is when an ordered write has last failed; see skips.go.
	writeFailedAt time.Time

	scratch scratch
}

// scratch is memory that a pipeline uses again.
type scratch struct {
	waiting  []*command
	frames   map[frameKey]*Request
	commands []*command
	requests []*Request
}

// commandsKept is the number of commands for which an idle pipeline keeps memory.
const commandsKept = 64

// New returns an empty pipeline.
func New(options Options) *Pipeline {
	return &Pipeline{options: options, timeouts: timeouts{fullTimeout: options.Timeout}, scratch: scratch{frames: make(map[frameKey]*Request)}}
}

// Ops returns the number of operations that have been added and have not ended.
func (p *Pipeline) Ops() int { return p.ops }

// StartedCount returns the number of requests that have not ended. It includes those in p.Dropped.
func (p *Pipeline) StartedCount() int { return p.started }

// Add queues a command. Afterwards the caller may reuse the Part, but not its operations.
func (p *Pipeline) Add(part *Part, arrival Arrival) {
	c := p.newCommand()
	c.Part, c.kind, c.ops = *part, kindOf(part), part.Ops()
	p.add(c, arrival)
}

// AddTransaction queues a transaction that has at least one part. shards lists the shards of all its keys in ascending order.
func (p *Pipeline) AddTransaction(t *Transaction, shards []shardmap.ShardID, arrival Arrival) {
	c := p.newCommand()
	t.sumUp(c, shards)
	p.add(c, arrival)
}

func (p *Pipeline) newCommand() *command {
	spare := p.scratch.commands
	if len(spare) == 0 {
		return new(command)
	}
	p.scratch.commands = spare[:len(spare)-1]
	return spare[len(spare)-1]
}

func (p *Pipeline) add(c *command, arrival Arrival) {
	p.lastNumber++
	c.number, c.arrival = p.lastNumber, arrival
	c.isHot = p.hotKeys.has(c)
	c.isSkipped = c.mayBeSkipped() && p.FollowsFailedWrite(arrival)
	p.commands = append(p.commands, c)
	p.ops += c.ops
	if c.needsOrder() {
		p.orderedCount++
	}
}

// removeEnded forgets the given number of commands that have ended. Usually they are the first ones.
func (p *Pipeline) removeEnded(count int) {
	last := -1
	for ; count > 0; count-- {
		last += 1 + slices.IndexFunc(p.commands[last+1:], func(c *command) bool { return c.state == commandEnded })
	}
	// Move the commands that stay to the right, so that those behind the last ended one are not touched.
	first := last + 1
	for _, c := range slices.Backward(p.commands[:last+1]) {
		if c.state == commandEnded {
			p.forget(c)
		} else {
			first--
			p.commands[first] = c
		}
	}
	clear(p.commands[:first])
	switch {
	case first < len(p.commands):
		p.commands = p.commands[first:]
	case cap(p.commands) > 2*commandsKept || cap(p.scratch.waiting) > 2*commandsKept:
		p.commands, p.scratch.waiting = nil, nil
	default:
		p.commands = p.commands[:0]
	}
}

func (p *Pipeline) forget(c *command) {
	p.ops -= c.ops
	if c.needsOrder() {
		p.orderedCount--
	}
	if len(p.scratch.commands) < commandsKept {
		*c = command{}
		p.scratch.commands = append(p.scratch.commands, c)
	}
}

// Flush appends to out.ToSubmit the requests that can start now.
func (p *Pipeline) Flush(out *Output) {
	if p.messageCount == len(p.commands) {
		return
	}
	p.startFailing(out)
	switch {
	case p.orderedCount == 0:
		p.startByShard(out)
	case p.started == 0:
		p.startInOrder(out)
	}
	clear(p.scratch.waiting)
}

// waiting returns the commands that are not in flight, and wait neither for a message nor for a busy shard.
func (p *Pipeline) waiting() []*command {
	waiting, isBehindMessage := p.scratch.waiting[:0], false
	for _, c := range p.commands {
		if (isBehindMessage && p.waitsForMessages(c)) || (p.orderedCount > 0 && len(waiting) == mergeOpsMax) {
			break
		}
		if c.kind == kindMessage {
			isBehindMessage = true
		} else if c.state == commandWaiting && !p.busy.has(c.Shard) {
			waiting = append(waiting, c)
		}
	}
	p.scratch.waiting = waiting
	return waiting
}

// startInOrder starts one request with the first commands.
func (p *Pipeline) startInOrder(out *Output) {
	if waiting := p.waiting(); len(waiting) > 0 {
		plan := p.planRequest(waiting)
		r := p.newRequest(&plan)
		r.carry(plan.commands)
		p.start(r, out)
	}
}

// startByShard starts the first commands of each shard that has no request in flight.
func (p *Pipeline) startByShard(out *Output) {
	waiting := p.waiting()
	slices.SortStableFunc(waiting, func(a, b *command) int { return cmp.Compare(a.Shard, b.Shard) })
	for len(waiting) > 0 {
		onShard := leading(waiting, isOnSameShard)
		waiting = waiting[len(onShard):]
		plan := p.planRequest(onShard)
		r := p.scratch.frames[plan.frameKey]
		if r == nil || !r.hasRoomFor(&plan, p.options.GuessValueBytes()) {
			r = p.newRequest(&plan)
			r.isByShard = true
			p.start(r, out)
			if plan.mayShareFrame() && len(waiting) > 0 {
				p.scratch.frames[plan.frameKey] = r
			}
		}
		r.carry(plan.commands)
		p.busy.set(onShard[0].Shard, true)
	}
	clear(p.scratch.frames)
}

// start submits a request, or makes it wait for memory.
func (p *Pipeline) start(r *Request, out *Output) {
	p.started++
	if r.DroppedBytes > 0 {
		p.Dropped.add(r)
	} else {
		out.ToSubmit = append(out.ToSubmit, r)
	}
}

// finish follows the end of a request. Its commands that have not ended wait again, in their old positions.
func (p *Pipeline) finish(r *Request, out *Output) {
	r.hasEnded = true
	p.started--
	endedCount := len(r.commands)
	for _, c := range r.commands {
		if c.state == commandStarted {
			c.state = commandWaiting
			endedCount--
		}
		if r.isByShard {
			p.busy.set(c.Shard, false)
		}
	}
	r.commands = slices.Delete(r.commands, 0, len(r.commands))
	p.removeEnded(endedCount)
	p.Flush(out)
}

// shardSet is a set of shards. The zero value is empty.
type shardSet []uint64

func (s shardSet) has(shard shardmap.ShardID) bool {
	return int(shard/64) < len(s) && s[shard/64]&(1<<(shard%64)) != 0
}

func (s *shardSet) set(shard shardmap.ShardID, isMember bool) {
	for int(shard/64) >= len(*s) {
		*s = append(*s, 0)
	}
	(*s)[shard/64] &^= 1 << (shard % 64)
	if isMember {
		(*s)[shard/64] |= 1 << (shard % 64)
	}
}
