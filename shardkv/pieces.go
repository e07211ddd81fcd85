package shardkv

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// pieceHost sends commands that are too large for one log entry in pieces; see
// machine.Piece. Each group has only one piece in flight at a time, so entries of other
// requests can come between the pieces.
type pieceHost struct {
	Host
	level func(raft.GroupID) uint32
	// pieceBytes is the size of a piece.
	pieceBytes int
	now        func() time.Time

	mu     sync.Mutex // mu guards the fields below.
	queues map[raft.GroupID][]*largeCommand
	// since is when each queue last became non-empty.
	since map[raft.GroupID]time.Time
	// sent counts the large commands.
	sent uint64
}

// largeCommand is a command that enters the log in pieces.
type largeCommand struct {
	group   raft.GroupID
	number  uint64
	encoded []byte
	adds    bool
	// at is the offset of the next piece.
	at int
	// took is the total time of the pieces so far.
	took time.Duration
	done func(multiraft.Result)
}

func newPieceHost(host Host, level func(raft.GroupID) uint32, piece int, now func() time.Time) *pieceHost {
	return &pieceHost{Host: host, level: level, pieceBytes: piece, now: now, queues: make(map[raft.GroupID][]*largeCommand), since: make(map[raft.GroupID]time.Time)}
}

// Propose implements Host.
func (h *pieceHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if len(encoded) <= h.pieceBytes || h.level(g) < protocol.Level3 {
		h.Host.Propose(g, encoded, done)
		return
	}
	h.enqueue(&largeCommand{group: g, encoded: encoded, adds: addsAnyData(encoded), done: done})
}

// ProposeUrgent implements Host. It splits only commands that do not fit into any entry, so
// that the entries of a move stay in order. Such a command is a page with a very large
// recorded response. If Activate overtakes it, the move tries again.
func (h *pieceHost) ProposeUrgent(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	if len(encoded) <= limits.EntryBytesMax || h.level(g) < protocol.Level3 {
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
	h.sent++
	c.number = h.sent
	h.queues[g] = append(h.queues[g], c)
	first := len(h.queues[g]) == 1
	if first {
		h.since[g] = h.now()
	}
	h.mu.Unlock()
	if first {
		h.sendPiece(c)
	}
}

// sendPiece proposes the next piece of a command. The last one is proposed when all others are committed. So only its
// own outcome can be unknown.
func (h *pieceHost) sendPiece(c *largeCommand) {
	from, to := c.at, min(c.at+h.pieceBytes, len(c.encoded))
	last := to == len(c.encoded)
	piece := machine.EncodeCommand(&machine.Piece{Command: c.number, At: uint64(from), Last: last, Adds: c.adds, Data: c.encoded[from:to]})
	propose := h.Host.Propose
	if from > 0 { // The first piece was admitted, and a refusal now would waste it.
		propose = h.Host.ProposeUrgent
	}
	propose(c.group, piece, func(r multiraft.Result) {
		r.Took += c.took
		a, _ := r.Value.(*machine.Answer)
		if last || r.Err != nil || a.Refused != machine.CodeOK {
			if !last && errors.Is(r.Err, multiraft.ErrUnknown) {
				r.Err = multiraft.ErrBusy // Without the last piece, the command has no effect.
			}
			h.finish(c, r)
			return
		}
		c.at = to
		c.took = r.Took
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
		delete(h.since, c.group)
	}
	h.mu.Unlock()
	c.done(r)
	if len(queue) > 0 {
		h.sendPiece(queue[0])
	}
}

// largeWait limits how long a hand-off waits for a group's large commands.
const largeWait = 10 * time.Second

// delaysHandOff reports whether a hand-off should wait for a large command. Otherwise no group would serve the shard until
// everything that the command has written is copied.
func (h *pieceHost) delaysHandOff(g raft.GroupID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	since, sends := h.since[g]
	return sends && h.now().Sub(since) < largeWait
}
