package resp

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/resp/internal/finder"
)

// redirection returns a MOVED error if the client should refresh its slot map, and "" otherwise. Only commands outside
// transactions whose keys share a hash slot are redirected, because clients cannot follow other redirects. Nor can they
// follow one whose reply is suppressed.
func (j *job) redirection() string {
	c := j.c
	if c.finder == nil {
		return ""
	}
	c.usesMulti = c.usesMulti || j.is("multi")
	if j.once != nil || c.session.watched != nil || j.slot.silent {
		return ""
	}
	slot := redirectableSlot(j.cmd, j.args)
	if slot == finder.NoSlot {
		return ""
	}
	var targetAddr string
	if roster := c.roster(); roster.LeadsToLeaders() {
		cmd := finder.Command{Args: j.args, Slot: slot, End: c.input.parser.ParsedBytes()}
		targetAddr = c.hints.RedirectAddr(roster, cmd, hintedConn{c})
		if c.input.parser.HasPartialCommand() {
			c.redirects.RecordPipeline()
		}
	} else {
		targetAddr = roster.RedirectAddr(slot, c.connectedAt)
	}
	if targetAddr == "" || c.redirects.RecordAndCheckStuck(j.args, time.Now()) {
		return ""
	}
	return fmt.Sprintf("MOVED %d %s", slot, targetAddr)
}

// redirectableSlot returns the hash slot that a command's keys share. It returns finder.NoSlot if there is none, or if
// the command never gets MOVED.
func redirectableSlot(cmd *command, args [][]byte) int {
	if cmd.is(inMulti) || cmd.is(isPrefix) || cmd.Group == "pubsub" {
		return finder.NoSlot
	}
	var buf [2]int
	keyPositions, _ := cmd.AppendKeysOf(buf[:0], args)
	if len(keyPositions) == 0 {
		return finder.NoSlot
	}
	slot := hashslot.Slot(args[keyPositions[0]])
	if slices.ContainsFunc(keyPositions[1:], func(i int) bool { return hashslot.Slot(args[i]) != slot }) {
		return finder.NoSlot
	}
	return slot
}

// Before a hint, the reader receives until the client pauses for twice pipelineQuietTime, but at most for
// pipelineWaitMax. A client that has not paused by then either sends a steady stream of separate commands, or a large
// pipeline. It counts as the latter if more than streamBytesMax have arrived.
const (
	pipelineQuietTime = 5 * time.Millisecond
	pipelineWaitMax   = 20 * time.Millisecond
	streamBytesMax    = 32 << 10
)

// hintedConn implements finder.Conn. Only the reader may use it.
type hintedConn struct{ c *conn }

func (h hintedConn) IsAlone() bool {
	return !h.c.input.parser.HasPartialCommand() && !h.c.pipe.hasIncompleteReplies()
}

func (h hintedConn) Client() finder.Client {
	c := h.c
	return finder.Client{Addr: c.mailbox.clientAddr, Library: c.session.library, Version: c.session.libraryVer, UsesMulti: c.usesMulti}
}

func (h hintedConn) AwaitPipeline() bool {
	in := h.c.input
	h.c.pipe.flush()
	receivedBefore := in.parser.ReceivedBytes
	hasPaused := in.readToPause(pipelineQuietTime, time.Now().Add(pipelineWaitMax))
	in.nc.SetReadDeadline(time.Time{}) // armRead sets the deadline of the next read, if that needs one.
	return hasPaused || (in.hasRoom() && in.parser.ReceivedBytes-receivedBefore <= streamBytesMax)
}

func (h hintedConn) Later() iter.Seq[finder.Command] {
	return func(yield func(finder.Command) bool) {
		for ahead := h.c.input.parser.Clone(); ahead.HasPartialCommand(); {
			args, _ := ahead.Next() // The reader will get the same error.
			if args == nil {
				yield(finder.Command{Slot: finder.NoSlot, End: ahead.ReceivedBytes})
				return
			}
			later := finder.Command{Args: args, Slot: finder.NoSlot, End: ahead.ParsedBytes()}
			if cmd, fault := h.c.commands.lookup(args); fault == "" {
				later.Slot = redirectableSlot(cmd, args)
			}
			if !yield(later) {
				return
			}
		}
	}
}
