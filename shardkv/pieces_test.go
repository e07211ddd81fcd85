package shardkv

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// logHost holds proposals until the test completes them.
type logHost struct {
	Host
	proposals []proposal
}

type proposal struct {
	group   raft.GroupID
	command []byte
	done    func(multiraft.Result)
}

func (h *logHost) Propose(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.proposals = append(h.proposals, proposal{g, command, done})
}

func (h *logHost) ProposeUrgent(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.Propose(g, command, done)
}

// completeNext completes the oldest proposal with r, and returns the proposal if it is a piece.
func (h *logHost) completeNext(t *testing.T, r multiraft.Result) *machine.Piece {
	t.Helper()
	if len(h.proposals) == 0 {
		t.Fatal("nothing was proposed")
	}
	p := h.proposals[0]
	h.proposals = h.proposals[1:]
	c, err := machine.DecodeCommand(p.command, nil)
	if err != nil {
		t.Fatal(err)
	}
	if r.Err == nil && r.Value == nil {
		r.Value = new(machine.Answer)
	}
	p.done(r)
	piece, _ := c.(*machine.Piece)
	return piece
}

const testPieceBytes = 100

func newTestPieceHost() (*logHost, *pieceHost) {
	host := new(logHost)
	return host, newPieceHost(host, testPieceBytes, time.Now)
}

// TestLargeCommandsEnterTheLogInPieces checks that the pieces of a command are proposed one at a time, and the last one
// only after all others are committed. The large commands of a group take turns, and small commands do not wait for
// them.
func TestLargeCommandsEnterTheLogInPieces(t *testing.T) {
	host, pieces := newTestPieceHost()
	answers := make(map[string]multiraft.Result)
	propose := func(name string, group raft.GroupID, size int) {
		pieces.Propose(group, make([]byte, size), func(r multiraft.Result) { answers[name] = r })
	}
	propose("first", 1, 2*testPieceBytes+1)
	propose("second", 1, testPieceBytes+1)
	if len(host.proposals) != 1 {
		t.Fatalf("%d pieces were proposed at once, want 1", len(host.proposals))
	}
	propose("other group", 2, testPieceBytes+1)
	if len(host.proposals) != 2 || host.proposals[1].group != 2 {
		t.Fatal("a group waits for another one")
	}
	host.proposals = host.proposals[:1]
	for i, want := range []struct {
		offset  uint64
		last    bool
		command uint64
	}{
		{command: 1, offset: 0},
		{command: 1, offset: testPieceBytes},
		{command: 1, offset: 2 * testPieceBytes, last: true},
		{command: 2, offset: 0},
		{command: 2, offset: testPieceBytes, last: true},
	} {
		if len(answers) != i/3 {
			t.Fatalf("before piece %d there are %d answers, want %d", i, len(answers), i/3)
		}
		p := host.completeNext(t, multiraft.Result{})
		if p.Offset != want.offset || p.Last != want.last || p.CommandID != want.command {
			t.Fatalf("piece %d is at %d, last %t, of command %d; want %+v", i, p.Offset, p.Last, p.CommandID, want)
		}
	}
	// The other group's queue remains.
	if len(answers) != 2 || len(host.proposals) != 0 || len(pieces.queues) != 1 {
		t.Errorf("in the end there are %d answers, %d proposals and %d queues, want 2, 0 and 1", len(answers), len(host.proposals), len(pieces.queues))
	}
	pieces.Propose(1, make([]byte, testPieceBytes), func(multiraft.Result) {})
	if len(host.proposals[0].command) != testPieceBytes {
		t.Error("a small command was split into pieces")
	}
}

// TestALargeCommandFails checks that a command that fails before its last piece is proposed has no effect, and that its
// error says so.
func TestALargeCommandFails(t *testing.T) {
	refusal := &machine.Answer{Refused: machine.CodeInvalid, NoSpace: true}
	for name, c := range map[string]struct {
		// failingPiece is the index of the piece that fails, from 0 to 2. result is the result of that piece.
		failingPiece int
		result       multiraft.Result
		// err is the error that the whole command must get.
		err error
	}{
		"no answer to the first piece": {0, multiraft.Result{Err: multiraft.ErrUnknown}, multiraft.ErrBusy},
		"no answer to the last piece":  {2, multiraft.Result{Err: multiraft.ErrUnknown}, multiraft.ErrUnknown},
		"another leader":               {1, multiraft.Result{Err: multiraft.ErrNotLeader}, multiraft.ErrNotLeader},
		"a full disk":                  {0, multiraft.Result{Value: refusal}, nil},
	} {
		host, pieces := newTestPieceHost()
		var got multiraft.Result
		pieces.Propose(1, make([]byte, 3*testPieceBytes), func(r multiraft.Result) { got = r })
		for range c.failingPiece {
			host.completeNext(t, multiraft.Result{})
		}
		host.completeNext(t, c.result)
		hasWrongValue := c.err == nil && got.Value != refusal
		if !errors.Is(got.Err, c.err) || hasWrongValue {
			t.Errorf("%s: got %v %v, want %v", name, got.Value, got.Err, c.err)
		}
		if len(host.proposals) != 0 || len(pieces.queues) != 0 {
			t.Errorf("%s: a proposal or a queue is left", name)
		}
	}
}

func TestLargeCommandsAreBounded(t *testing.T) {
	_, pieces := newTestPieceHost()
	propose := func(size int) (err error) {
		pieces.Propose(1, make([]byte, size), func(r multiraft.Result) { err = r.Err })
		return err
	}
	if err := propose(limits.CommandBytesMax + 1); !errors.Is(err, multiraft.ErrTooLarge) {
		t.Errorf("a command that is too large got %v, want ErrTooLarge", err)
	}
}

// TestOnlyHugePagesOfMovesGoInPieces checks that an urgent command is split only if it does not fit into one entry. All
// others must keep their order with the entries that follow them.
func TestOnlyHugePagesOfMovesGoInPieces(t *testing.T) {
	host, pieces := newTestPieceHost()
	pieces.ProposeUrgent(1, make([]byte, limits.EntryBytesMax), func(multiraft.Result) {})
	pieces.ProposeUrgent(1, make([]byte, limits.EntryBytesMax+1), func(multiraft.Result) {})
	if firstBytes, secondBytes := len(host.proposals[0].command), len(host.proposals[1].command); firstBytes != limits.EntryBytesMax || secondBytes > 2*testPieceBytes {
		t.Errorf("the first entries have %d and %d bytes, want the whole first command and one piece of the second", firstBytes, secondBytes)
	}
}
