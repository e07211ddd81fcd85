package shardkv

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// pieceHost sends commands that are too large for one log entry in pieces; see
// machine.Piece. Each group has only one piece in flight at a time, so entries of other
// requests can come between the pieces.
type pieceHost struct {
	Host
	// pieceBytes is the size of a piece.
	pieceBytes int
	now        func() time.Time

	mu     sync.Mutex // mu guards the fields below.
	queues map[raft.GroupID][]*largeCommand
	// busySince is when each queue last became non-empty.
	busySince map[raft.GroupID]time.Time
	// lastNumber is the number of the latest large command.
	lastNumber uint64
}

// largeCommand is a command that enters the log in pieces.
type largeCommand struct {
	group    raft.GroupID
	number   uint64
	encoded  []byte
	addsData bool
	// offset is the offset of the next piece.
	offset int
	// elapsed is the total time that the earlier pieces took to commit.
	elapsed time.Duration
	done    func(multiraft.Result)
}

func newPieceHost(host Host, pieceBytes int, now func() time.Time) *pieceHost {
	return &pieceHost{Host: host, pieceBytes: pieceBytes, now: now, queues: make(map[raft.GroupID][]*largeCommand), busySince: make(map[raft.GroupID]time.Time)}
}

// Propose implements Host.
func (h *pieceHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if len(encoded) <= h.pieceBytes {
		h.Host.Propose(g, encoded, done)
		return
	}
	h.enqueue(&largeCommand{group: g, encoded: encoded, addsData: addsAnyData(encoded), done: done})
}

// ProposeUrgent implements Host. It splits only commands that are too large for any entry, because later
// entries can overtake a split command, and the entries of a move should stay in order. The only such command
// is a page of a moving shard that holds a very large response of a session. If the entry that activates the shard
// overtakes its pieces, the move tries again.
func (h *pieceHost) ProposeUrgent(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if len(encoded) <= limits.EntryBytesMax {
		h.Host.ProposeUrgent(g, encoded, done)
		return
	}
	h.enqueue(&largeCommand{group: g, encoded: encoded, done: done})
}

// enqueue sends a command in pieces, after the large commands of its group that came before.
func (h *pieceHost) enqueue(c *largeCommand) {
	g, encoded, done := c.group, c.encoded, c.done
	if len(encoded) > limits.CommandBytesMax {
		done(multiraft.Result{Err: fmt.Errorf("%w: the request changes and answers %d bytes, at most %d", multiraft.ErrTooLarge, len(encoded), limits.CommandBytesMax)})
		return
	}
	h.mu.Lock()
	h.lastNumber++
	c.number = h.lastNumber
	h.queues[g] = append(h.queues[g], c)
	isFirst := len(h.queues[g]) == 1
	if isFirst {
		h.busySince[g] = h.now()
	}
	h.mu.Unlock()
	if isFirst {
		h.sendPiece(c)
	}
}

// sendPiece proposes the next piece of a command. The last one is proposed when all others are committed. So only the
// last piece can leave the command's outcome unknown.
func (h *pieceHost) sendPiece(c *largeCommand) {
	start, end := c.offset, min(c.offset+h.pieceBytes, len(c.encoded))
	isLast := end == len(c.encoded)
	piece := machine.EncodeCommand(&machine.Piece{CommandID: c.number, Offset: uint64(start), Last: isLast, AddsData: c.addsData, Data: c.encoded[start:end]})
	propose := h.Host.Propose
	if start > 0 { // The first piece was admitted, and a refusal now would waste it.
		propose = h.Host.ProposeUrgent
	}
	propose(c.group, piece, func(r multiraft.Result) {
		r.Took += c.elapsed
		a, _ := r.Value.(*machine.Answer)
		if isLast || r.Err != nil || a.Refused != machine.CodeOK {
			if !isLast && errors.Is(r.Err, multiraft.ErrUnknown) {
				r.Err = multiraft.ErrBusy // Without the last piece, the command has no effect.
			}
			h.finish(c, r)
			return
		}
		c.offset = end
		c.elapsed = r.Took
		h.sendPiece(c)
	})
}

// finish answers a command, and begins with the next one of its group.
func (h *pieceHost) finish(c *largeCommand, r multiraft.Result) {
	h.mu.Lock()
	queue := h.queues[c.group]
	queue[0] = nil // Release the command's memory.
	queue = queue[1:]
	h.queues[c.group] = queue
	if len(queue) == 0 {
		delete(h.queues, c.group)
		delete(h.busySince, c.group)
	}
	h.mu.Unlock()
	c.done(r)
	if len(queue) > 0 {
		h.sendPiece(queue[0])
	}
}

// handOffDelayMax limits how long a hand-off waits for a group's large commands.
const handOffDelayMax = 10 * time.Second

// delaysHandOff reports whether a hand-off should wait for a large command. If it did not wait, no group would serve
// the shard until everything that the command has written is copied.
func (h *pieceHost) delaysHandOff(g raft.GroupID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	since, isSending := h.busySince[g]
	return isSending && h.now().Sub(since) < handOffDelayMax
}
