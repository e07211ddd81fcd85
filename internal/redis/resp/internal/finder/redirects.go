package finder

import (
	"time"

	"github.com/cespare/xxhash/v2"
)

// Redirects decides which commands of a Redis Cluster client get MOVED. Any node can run any command, so MOVED only makes
// the client refresh its slot map. A command is plain if its keys share a hash slot and all clients follow a MOVED for it.
//
// The client sends a redirected command again, and no later command for its slot may overtake it. Two rules ensure that:
//
//   - Only a plain command begins a redirect, and only if all commands that have arrived behind it are plain too.
//   - From then on, every command that uses the slot gets MOVED, until the client must have seen it; see movedSlots.
type Redirects struct {
	hints hints
	moved movedSlots
	loop  loopDetector
	// checkedEnd is the end of the input that mayBegin has last looked at. isMixed is true if a command in it is not plain.
	checkedEnd int64
	isMixed    bool
}

// Redirect is the content of a MOVED error. The zero value means that this node runs the command.
type Redirect struct {
	Slot int
	Addr string
}

// HasMovedSlots reports whether the client may not have followed a MOVED yet. If not, Decide needs to see only the plain
// commands, and needs no usedSlots.
func (d *Redirects) HasMovedSlots() bool { return len(d.moved.slots) > 0 }

// RecordWait records that the connection has waited for input. sinceSent is the time since its last MOVED was sent, or 0
// if one is unsent.
//
// The connection must pause for the returned time, and record that as a wait too. A pause lets the client of a steady
// stream repeat its last redirected commands before the next one runs here.
func (d *Redirects) RecordWait(wait, sinceSent time.Duration) (pause time.Duration) {
	return d.moved.advance(wait, sinceSent)
}

// Decide returns the redirect for a command. usedSlots has the slots of all its keys.
func (d *Redirects) Decide(r *Topology, cmd Command, usedSlots []int, c Conn) Redirect {
	if d.loop.isStuck {
		return Redirect{}
	}
	slot, target := d.moved.follow(r, cmd, usedSlots, c)
	if target == nil && cmd.IsPlain {
		slot, target = cmd.Slot, d.begin(r, cmd, c)
	}
	if target == nil {
		return Redirect{}
	}
	if cmd.End < c.ReceivedEnd() {
		d.loop.recordPipeline()
	}
	if d.loop.recordAndCheckStuck(cmd.Args, time.Now()) {
		return Redirect{}
	}
	return Redirect{Slot: slot, Addr: target.finderAddr()}
}

// begin returns the node to which a plain command is redirected as the first of its slot, or nil.
func (d *Redirects) begin(r *Topology, cmd Command, c Conn) *listedNode {
	if len(d.moved.slots) >= begunSlotsMax {
		return nil
	}
	target := r.redirectTarget(cmd.Slot, c.Client().ConnectedAt)
	switch {
	case target == nil:
		target = d.hints.target(r, cmd, c)
	case !d.mayBegin(cmd, c):
		return nil
	}
	if target != nil {
		d.moved.add(cmd, target, c)
	}
	return target
}

// mayBegin reports whether the client could follow a MOVED for each command that has arrived behind cmd. It looks at each
// part of the input once.
func (d *Redirects) mayBegin(cmd Command, c Conn) bool {
	if c.Client().dependsOnRedirects() {
		return true
	}
	if cmd.End > d.checkedEnd {
		d.checkedEnd = c.ReceivedEnd()
		d.isMixed = false
		for later := range c.Later() {
			if later.Args != nil && !later.IsPlain {
				d.isMixed = true
				break
			}
		}
	}
	return !d.isMixed
}

// A connection is stuck if it gets MOVED for the same command loopRepeats times in a row, over at least loopTime. The
// limits must be too high for a pipeline to reach, or its later commands would run before the redirected ones.
const (
	loopRepeats = 100
	loopTime    = 250 * time.Millisecond
)

// loopDetector tracks the last command that got MOVED, to detect clients that cannot follow the redirect. phpredis 5
// never reconnects to a node that has once refused a connection. It retries at another node without limit, so it
// would hang once the failed node is back and the other nodes redirect to it.
type loopDetector struct {
	// commandHash is a hash of the command's arguments.
	commandHash uint64
	repeats     int
	since       time.Time
	isStuck     bool
}

// recordAndCheckStuck counts a command that would get MOVED. Once it returns true, the connection gets no more MOVED.
func (d *loopDetector) recordAndCheckStuck(args [][]byte, now time.Time) bool {
	if d.isStuck {
		return true
	}
	commandHash := hashOf(args)
	if d.repeats == 0 || d.commandHash != commandHash {
		*d = loopDetector{commandHash: commandHash, since: now}
	}
	d.repeats++
	d.isStuck = d.repeats >= loopRepeats && now.Sub(d.since) >= loopTime
	return d.isStuck
}

// recordPipeline records that more input follows the current command. Its repeats are then no loop.
func (d *loopDetector) recordPipeline() { d.repeats = 0 }

// hashOf returns a hash of a command's arguments.
func hashOf(args [][]byte) (hash uint64) {
	for _, arg := range args {
		hash = hash*31 + xxhash.Sum64(arg)
	}
	return hash
}
