package machine

import (
	"bytes"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// piecesOf cuts a command into n pieces.
func piecesOf(commandID uint64, c Command, n int) (pieces []Command) {
	encoded := EncodeCommand(c)
	for i := range n {
		start, end := len(encoded)*i/n, len(encoded)*(i+1)/n
		pieces = append(pieces, &Piece{CommandID: commandID, Offset: uint64(start), Last: i == n-1, AddsData: true, Data: encoded[start:end]})
	}
	return pieces
}

// TestACommandInPieces checks that a command in pieces has the same effect and answer as the whole command would have
// at the position of its last piece. This must hold with other writes in between, with any batching, and across
// restarts and snapshots.
func TestACommandInPieces(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 1))
		unsplitRig, splitRig := newRigAtHighestLevel(t, 2), newRigAtHighestLevel(t, 2)
		batch := &ProgramBatch{Programs: []ProgramAnswer{programAnswer(0, 1, "done")}, Parts: []TxnPart{part(0, put("a", "1"), incr("n", 1)), part(1, put("b", "2"))}}
		pieces := piecesOf(seed, batch, 2+random.IntN(4))
		var entries []entry
		for i, p := range pieces {
			// Other clients write the same keys between the pieces.
			for range random.IntN(3) {
				otherWrite := newEntry(epoch, plain(0, incr("n", 1)))
				unsplitRig.apply(t, otherWrite)
				entries = append(entries, otherWrite)
			}
			if i < len(pieces)-1 {
				unsplitRig.applyOne(t, epoch, TimeOnly{})
				entries = append(entries, newEntry(epoch, p))
			}
		}
		want := unsplitRig.applyOne(t, epoch, batch)
		for len(entries) > 0 {
			n := 1 + random.IntN(len(entries))
			splitRig.apply(t, entries[:n]...)
			entries = entries[n:]
			switch random.IntN(4) {
			case 0:
				splitRig.restart(t)
			case 1:
				snapshotRig := newRig(t)
				splitRig.copyTo(t, snapshotRig)
				splitRig = snapshotRig
			}
		}
		got := splitRig.applyOne(t, epoch, pieces[len(pieces)-1])
		if show(got) != show(want) {
			t.Fatalf("seed %d: the answer is %s, want %s", seed, show(got), show(want))
		}
		wantSum, wantKeys := unsplitRig.contents(t)
		if sum, keys := splitRig.contents(t); sum != wantSum {
			t.Fatalf("seed %d: the state is\n%v, want\n%v", seed, keys, wantKeys)
		}
		if a := splitRig.applyOne(t, epoch, batch); !a.Replayed {
			t.Fatalf("seed %d: a retry got %s, want the recorded answer", seed, show(a))
		}
	}
}

// TestPiecesOfACommandThatNeverComes checks that the pieces of an incomplete command have no effect, and are eventually
// deleted. Each case interrupts the command after its first piece, and returns the answer to a later piece.
func TestPiecesOfACommandThatNeverComes(t *testing.T) {
	batch := &ProgramBatch{Parts: []TxnPart{part(0, put("a", "1"))}}
	for name, interrupt := range map[string]func(r *rig, pieces []Command) *Answer{
		"one is missing": func(r *rig, pieces []Command) *Answer { return r.applyOne(t, epoch, pieces[2]) },
		"another command": func(r *rig, pieces []Command) *Answer {
			r.applyOne(t, epoch, piecesOf(2, batch, 3)[0])
			return r.applyOne(t, epoch, pieces[1])
		},
		"another leader": func(r *rig, pieces []Command) *Answer { r.termChanges++; return r.applyOne(t, epoch, pieces[1]) },
		"too late": func(r *rig, pieces []Command) *Answer {
			if due := r.machine.NextDue(); due != epoch+piecesTimeout.Milliseconds() {
				t.Errorf("an entry is due after %d ms, want the timeout of pieces", due-epoch)
			}
			return r.applyOne(t, epoch+piecesTimeout.Milliseconds(), pieces[1])
		},
	} {
		r := newRigAtHighestLevel(t, 1)
		r.applyOne(t, epoch, TimeOnly{})
		sumBefore, _ := r.contents(t)
		pieces := piecesOf(1, batch, 3)
		r.applyOne(t, epoch, pieces[0])
		if a := interrupt(r, pieces); a.Refused != CodeBusy {
			t.Errorf("%s: the next piece got %s, want BUSY", name, show(a))
		}
		r.termChanges++
		r.applyOne(t, epoch, TimeOnly{})
		// "too late" has advanced the group's time, which is stored, so its contents cannot be equal.
		if sumAfter, keys := r.contents(t); name != "too late" && sumAfter != sumBefore {
			t.Errorf("%s: the replica stores %v, want the state from before the first piece", name, keys)
		}
		if r.machine.NextDue() != math.MaxInt64 || len(r.machine.pieces.offsets) != 0 {
			t.Errorf("%s: pieces are left", name)
		}
	}
}

// TestPiecesAreRefused checks that pieces are refused below level 3, beyond the size limit, and inside another piece.
func TestPiecesAreRefused(t *testing.T) {
	level2Rig := newRig(t)
	level2Rig.assignShards(t, epoch, 1)
	level2Rig.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level2})
	if a := level2Rig.applyOne(t, epoch, piecesOf(1, plain(0, put("a", "1")), 2)[0]); a.Refused != CodeUnavailable {
		t.Errorf("at level 2 a piece got %s, want UNAVAILABLE", show(a))
	}
	r := newRigAtHighestLevel(t, 1)
	for offset := 0; offset <= limits.CommandBytesMax; offset += 8 << 20 {
		a := r.applyOne(t, epoch, &Piece{CommandID: 1, Offset: uint64(offset), Data: make([]byte, 8<<20)})
		if wantRefusal := offset == limits.CommandBytesMax; wantRefusal != (a.Refused == CodeInvalid) {
			t.Fatalf("the piece at offset %d got %s, want a refusal only beyond the size limit", offset, show(a))
		}
	}
	innerPiece := EncodeCommand(&Piece{Data: bytes.Repeat([]byte("x"), 10)})
	if _, err := r.machine.applyPiece(r.replica.NewBatch(), &Piece{Last: true, Data: innerPiece}); err == nil {
		t.Error("a piece within a piece was taken")
	}
}

func TestAMissingPieceIsReported(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, piecesOf(1, plain(0, put("a", "1")), 2)[0])
	b := r.replica.NewBatch()
	defer b.Close()
	b.Delete(pieceKey(0))
	const want = "the piece at offset 0 of a command is missing"
	if _, err := r.machine.joinPieces(b, nil); err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

// recordPieces is a section of TestReleasedBytes. It records commands in pieces, some of which have a piece missing.
func recordPieces(t *testing.T, rec *recording) {
	r := newRig(t)
	r.assignShards(t, rec.time, 2)
	rec.raiseLevel(t, r)
	for n := range uint64(40) {
		rec.time += int64(rec.pick(30_000))
		pieces := piecesOf(n, &ProgramBatch{Parts: []TxnPart{part(0, incr("n", 1), put("a", string(rec.value())))}}, 1+rec.pick(4))
		for _, p := range pieces {
			if rec.pick(8) > 0 {
				rec.apply(t, r, p)
			}
		}
		rec.recordStored(t, r)
	}
}
