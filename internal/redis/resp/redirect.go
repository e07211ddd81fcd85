package resp

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
)

// redirect replies with MOVED if a Redis Cluster client should refresh its slot map, or if the command must not overtake one
// that got MOVED. It reports whether it has replied. It acts only at the finder port, which serves such clients, and not if
// replies are suppressed. finder.Redirects decides; this file describes the connection and its commands to it.
func (j *job) redirect() bool {
	c := j.c
	if c.finder == nil {
		return false
	}
	c.usesMulti = c.usesMulti || j.is("multi")
	if j.slot.silent {
		return false
	}
	cmd, usedSlots := j.describeForFinder()
	moved := c.redirects.Decide(c.topology(), cmd, usedSlots, finderConn{c})
	if moved.Addr == "" {
		return false
	}
	isExec := j.is("exec")
	if isExec && c.session.watched != nil {
		// The client would repeat the transaction without its WATCH. A conflict makes it start over instead.
		j.reply(reply.NullArray())
	} else {
		j.fail(fmt.Sprintf("MOVED %d %s", moved.Slot, moved.Addr))
		c.pipe.markRedirect(j.slot)
	}
	if isExec {
		c.endTransaction()
	}
	j.cmd = nil
	return true
}

// nchanWorkerPrefix begins the only channel that Nchan subscribes to with SUBSCRIBE. It identifies its connections.
const nchanWorkerPrefix = "nchan_worker:"

// isNchanFollowingSlot reports whether the client is Nchan, and leaves a shard channel because another node has its slot.
// It must get no confirmation then. It has already subscribed at the other node, takes the confirmation for the end of
// that subscription, and aborts. Redis sends none either, because it ends a subscription itself if the slot moves. That is
// not possible here: slots move between live nodes at each failure, and most clients would not subscribe again.
func (c *conn) isNchanFollowingSlot(channel []byte) bool {
	if c.finder == nil || c.subs == nil || len(c.subs.names[pubsub.Channels]) != 1 {
		return false
	}
	isNchan := bytes.HasPrefix(c.subs.namesIn(pubsub.Channels)[0], []byte(nchanWorkerPrefix))
	return isNchan && !c.topology().Owns(hashslot.Slot(channel))
}

// describeForFinder returns the arguments for finder.Redirects.Decide.
func (j *job) describeForFinder() (cmd finder.Command, usedSlots []int) {
	c := j.c
	cmd = describeCommand(j.cmd, j.args, c.input.parser.ParsedBytes())
	switch tx := c.session.tx; {
	case !c.redirects.HasMovedSlots():
	case tx == nil:
		usedSlots = appendSlots(nil, j.cmd, j.args)
	case j.is("exec"):
		cmd.Args = slices.Clone(j.args)
		for _, q := range tx.queued {
			cmd.Args = append(cmd.Args, q.args...)
			usedSlots = appendSlots(usedSlots, q.cmd, q.args)
		}
		cmd.Slot = sharedSlot(usedSlots)
	}
	if j.once != nil || c.session.watched != nil {
		// The client has not chosen this node by the command's keys.
		cmd.Slot = finder.NoSlot
		cmd.IsPlain = false
	}
	return cmd, usedSlots
}

func describeCommand(cmd *command, args [][]byte, end int64) finder.Command {
	var buf [2]int
	slot := sharedSlot(appendSlots(buf[:0], cmd, args))
	return finder.Command{Args: args, Slot: slot, IsPlain: slot != finder.NoSlot && !cmd.is(inMulti), End: end}
}

// appendSlots appends the hash slots of a command's keys.
func appendSlots(slots []int, cmd *command, args [][]byte) []int {
	if cmd.is(isPrefix) || cmd.Group == "pubsub" {
		return slots
	}
	var buf [2]int
	keyPositions, _ := cmd.AppendKeysOf(buf[:0], args)
	for _, i := range keyPositions {
		if slot := hashslot.Slot(args[i]); len(slots) == 0 || slot != slots[len(slots)-1] {
			slots = append(slots, slot)
		}
	}
	return slots
}

// sharedSlot returns the only slot in a result of appendSlots, or finder.NoSlot.
func sharedSlot(slots []int) int {
	if len(slots) != 1 {
		return finder.NoSlot
	}
	return slots[0]
}

// readInput reads once, and tells c.redirects how long the client has had to react to its MOVED errors.
func (c *conn) readInput() (received time.Time, err error) {
	if !c.redirects.HasMovedSlots() {
		return c.input.read()
	}
	began := time.Now()
	received, err = c.input.read()
	for wait := received.Sub(began); wait > 0; {
		if wait = c.redirects.RecordWait(wait, c.pipe.sinceRedirectsSent()); wait > 0 {
			select {
			case <-time.After(wait):
			case <-c.gone:
				return received, err
			}
		}
	}
	return received, err
}

// markRedirect records that the pending reply s is a MOVED error. The type slot is unrelated to hash slots.
func (p *pipe) markRedirect(s *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.isRedirect = true
	p.replies.unsentRedirects++
}

// sinceRedirectsSent returns the time since the last MOVED error was sent, or 0 if one still waits behind other replies.
func (p *pipe) sinceRedirectsSent() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.replies.unsentRedirects > 0 {
		return 0
	}
	return time.Since(p.replies.redirectSentAt)
}

// Before it redirects a command to its leader, the reader waits for the rest of the pipeline: until the client pauses for
// twice pipelineQuietTime, but at most for pipelineWaitMax. A client that has not paused by then sends either a steady
// stream of separate commands, or, if more than streamBytesMax have arrived, a large pipeline.
const (
	pipelineQuietTime = 5 * time.Millisecond
	pipelineWaitMax   = 20 * time.Millisecond
	streamBytesMax    = 32 << 10
)

// finderConn implements finder.Conn. Only the reader may use it.
type finderConn struct{ c *conn }

func (f finderConn) IsAlone() bool {
	return !f.c.input.parser.HasPartialCommand() && !f.c.pipe.hasIncompleteReplies()
}

func (f finderConn) Client() finder.Client {
	c := f.c
	return finder.Client{
		Addr: c.mailbox.clientAddr, ConnectedAt: c.connectedAt,
		Library: c.session.library, Version: c.session.libraryVer, UsesMulti: c.usesMulti,
	}
}

func (f finderConn) ReceivedEnd() int64 { return f.c.input.parser.ReceivedBytes }

func (f finderConn) AwaitPipeline() bool {
	in := f.c.input
	f.c.pipe.flush()
	receivedBefore := in.parser.ReceivedBytes
	hasPaused := in.readToPause(pipelineQuietTime, time.Now().Add(pipelineWaitMax))
	in.nc.SetReadDeadline(time.Time{}) // armRead sets the deadline of the next read, if that needs one.
	return hasPaused || (in.hasRoom() && in.parser.ReceivedBytes-receivedBefore <= streamBytesMax)
}

func (f finderConn) Later() iter.Seq[finder.Command] {
	return func(yield func(finder.Command) bool) {
		for ahead := f.c.input.parser.Clone(); ahead.HasPartialCommand(); {
			args, _ := ahead.Next() // The reader will get the same error.
			if args == nil {
				yield(finder.Command{Slot: finder.NoSlot, End: ahead.ReceivedBytes})
				return
			}
			later := finder.Command{Args: args, Slot: finder.NoSlot, End: ahead.ParsedBytes()}
			if cmd, fault := f.c.commands.lookup(args); fault == "" {
				later = describeCommand(cmd, args, later.End)
			}
			if !yield(later) {
				return
			}
		}
	}
}
