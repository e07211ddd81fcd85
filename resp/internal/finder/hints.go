package finder

import (
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// settleTime is how long a shard must have had its owner before this node redirects to it. By then the owner has the
	// same map, and does not redirect back.
	settleTime = time.Second
	// hintAfter is how long a connection must have sent misplaced commands before it gets a hint. Their leader may have
	// lent them to this node, because of a failure that only the leader sees, such as a cut link. That ends sooner.
	hintAfter = lendAllTime + 500*time.Millisecond
	// forgetAfter is the pause in misplaced commands after which hintAfter begins again.
	forgetAfter = 5 * time.Second
	// retryAfter is the minimum time between two looks ahead, each of which delays the connection briefly.
	retryAfter = 500 * time.Millisecond
	// continueTime is how long after a MOVED the next command for that slot gets one too.
	continueTime = time.Second
	// batchesKept is how many redirected batches a connection recognizes if they come back.
	batchesKept = 64
)

// Command is a command that a connection has received.
type Command struct {
	Args [][]byte
	// Slot is NoSlot if the command cannot be redirected, or has not arrived completely.
	Slot int
	// End is the offset in the connection's input at which the command ends.
	End int64
}

// NoSlot is a value of Command.Slot.
const NoSlot = -1

// Conn is the connection of the command that Hints decides about.
type Conn interface {
	// IsAlone reports whether the connection has no other command that is unanswered.
	IsAlone() bool
	// Client describes the client.
	Client() Client
	// AwaitPipeline briefly receives what the client is still sending. It returns false if a large pipeline goes on.
	AwaitPipeline() bool
	// Later yields the commands that have been received after the current one.
	Later() iter.Seq[Command]
}

// Client is what a connection knows about its client.
type Client struct {
	Addr netip.Addr
	// Library and Version are the values of CLIENT SETINFO.
	Library, Version string
	// UsesMulti is true if the connection has ever begun a transaction.
	UsesMulti bool
}

// followsInPipelines reports whether the client is known to resend a command of a pipeline that gets MOVED. Other
// libraries pass the error on to the program.
func (c Client) followsInPipelines() bool {
	switch name, _, _ := strings.Cut(c.Library, "("); name {
	case "go-redis", "rueidis":
		return true
	case "ioredis":
		// ioredis resends no write of a pipeline that also has a transaction.
		return isAtLeast(c.Version, 6, 2) && !c.UsesMulti
	}
	return false
}

// isAtLeast compares a version such as 6.2.0. It returns false if that is malformed.
func isAtLeast(version string, major, minor int) bool {
	majorText, rest, _ := strings.Cut(version, ".")
	minorText, _, _ := strings.Cut(rest, ".")
	gotMajor, _ := strconv.Atoi(majorText)
	gotMinor, _ := strconv.Atoi(minorText)
	return gotMajor > major || (gotMajor == major && gotMinor >= minor)
}

// Hints decides which commands of a connection get MOVED, if slots lead to leaders. All commands for a slot that this node
// has lent get it. A command for a slot of another node is misplaced. This node can run it, so a MOVED for it is only a
// hint that makes the client refresh its slot map, and one is enough.
//
// The client sends a redirected command again, so no later command for its slot may overtake it. Therefore the hint goes
// to the last command for the slot in its pipeline. If more arrive after all, they get MOVED too, as in Redis Cluster.
//
// The leader may begin to lend the slot to this node just then, and send the commands back. This node then runs them.
type Hints struct {
	// firstMisplaced and lastMisplaced bound the current run of misplaced commands. A hint begins a new run.
	firstMisplaced, lastMisplaced time.Time
	// lookedAheadAt is the time of the last attempt to plan a hint.
	lookedAheadAt time.Time
	// plannedEnd is the end of the command that gets the next hint.
	plannedEnd int64
	last       hint
}

// hint describes the last hint, and the later commands that got MOVED for the same slot.
type hint struct {
	slot int
	// movedAt is the time of the last MOVED.
	movedAt time.Time
	// batchEnd is the end of the last batch, and batchHashes identifies the latest ones.
	batchEnd    int64
	batchHashes []uint64
}

// batch is a command and the later ones for its slot that have been received.
type batch struct {
	// end is the end of its last command.
	end  int64
	hash uint64
	// isComplete is false if a command with NoSlot follows, which may belong to the batch. The field end then includes it.
	isComplete bool
}

func batchOf(first Command, c Conn) batch {
	b := batch{end: first.End, hash: hashOf(first.Args), isComplete: true}
	for later := range c.Later() {
		switch later.Slot {
		case NoSlot:
			return batch{end: later.End}
		case first.Slot:
			b.end = later.End
			b.hash = b.hash*37 + hashOf(later.Args)
		}
	}
	return b
}

// RedirectAddr returns the address to which a command is redirected, or "" if this node runs it.
func (h *Hints) RedirectAddr(r *Roster, cmd Command, c Conn) string {
	owner := r.leaders.ownerOfSlot(cmd.Slot)
	if owner.node != 0 && owner.index == r.self && !r.Owns(cmd.Slot) {
		return r.nodes[r.owner(cmd.Slot)].finderAddr()
	}
	if !owner.precedesSelf || isAmongFew(cmd.Slot) {
		return ""
	}
	now := time.Now()
	if now.Sub(h.lastMisplaced) > forgetAfter {
		h.firstMisplaced = now
	}
	h.lastMisplaced = now
	if now.Sub(r.leaders.lastFailure) < lendAllTime+noticeSkew || now.Sub(owner.since) < settleTime {
		return ""
	}
	switch isContinued := now.Sub(h.last.movedAt) < continueTime; {
	case isContinued && cmd.Slot == h.last.slot:
		if h.last.recordAndCheckReturn(cmd, c) {
			h.last = hint{}
			return ""
		}
		h.last.movedAt = now
	case !isContinued && h.isDue(cmd, c, now) && r.leaders.turns.take(c.Client().Addr, cmd.Slot, now):
		h.firstMisplaced = now
		h.last = hint{slot: cmd.Slot, movedAt: now, batchEnd: cmd.End, batchHashes: []uint64{hashOf(cmd.Args)}}
	default:
		return ""
	}
	return r.nodes[owner.index].finderAddr()
}

// isDue reports whether a misplaced command should get a hint. It may plan the hint for a later command instead.
func (h *Hints) isDue(cmd Command, c Conn, now time.Time) bool {
	mayPlan := now.Sub(h.firstMisplaced) >= hintAfter && now.Sub(h.lookedAheadAt) >= retryAfter
	if mayPlan && (c.Client().followsInPipelines() || c.IsAlone()) {
		h.lookedAheadAt = now
		h.plan(cmd, c)
	}
	return cmd.End == h.plannedEnd
}

// plan chooses the last command of a batch, if that can get a hint.
func (h *Hints) plan(first Command, c Conn) {
	if !c.AwaitPipeline() {
		return
	}
	b := batchOf(first, c)
	if b.isComplete && (c.Client().followsInPipelines() || c.IsAlone()) {
		h.plannedEnd = b.end
	}
}

// recordAndCheckReturn handles a further command for the hint's slot. It reports whether the command begins a batch that
// was redirected before, and has come back.
func (h *hint) recordAndCheckReturn(cmd Command, c Conn) bool {
	if cmd.End <= h.batchEnd {
		return false
	}
	b := batchOf(cmd, c)
	if b.isComplete && slices.Contains(h.batchHashes, b.hash) {
		// A pipeline or a stream may repeat its commands too, but more of them follow.
		hasEnded := c.AwaitPipeline()
		known := b
		b = batchOf(cmd, c)
		if hasEnded && b == known {
			return true
		}
	}
	h.batchEnd = b.end
	h.batchHashes = append(h.batchHashes[max(0, len(h.batchHashes)+1-batchesKept):], b.hash)
	return false
}

// turns lets only one connection of a client get a hint for a slot within lendAllTime. So a command that its leader sends
// back is run, even if it arrives on another connection. Entries are times in Unix nanoseconds, indexed by a hash. A
// collision only delays a hint.
type turns [4096]atomic.Int64

// take reports whether a connection may give the hint.
func (t *turns) take(client netip.Addr, slot int, now time.Time) bool {
	entry := &t[(xxhash.Sum64(client.AsSlice())+uint64(slot))%uint64(len(t))]
	takenAt := entry.Load()
	// The absolute value covers a clock that was set back.
	return time.Duration(now.UnixNano()-takenAt).Abs() >= lendAllTime && entry.CompareAndSwap(takenAt, now.UnixNano())
}
