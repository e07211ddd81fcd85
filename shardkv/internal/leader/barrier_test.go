package leader

import (
	"errors"
	"slices"
	"testing"
)

// programBeforeALock returns a world in which a program has waited for a lock, and has proposed its entry again. A later
// Prepare wants the same key.
func programBeforeALock(t *testing.T) (w *world, program, laterPrepare *client) {
	w = newWorld(t, 1 /* seed */)
	holder := w.prepare(Wait, "a")
	w.applyNext()
	program = w.program(Wait, false /* lengthy */, "a")
	for w.runOneEvent() {
	}
	laterPrepare = w.prepare(Wait, "a")
	w.resolve(holder)
	w.applyNext()
	for len(w.log) == 0 && w.runOneEvent() {
	}
	if program.state != proposed || laterPrepare.state != waiting {
		t.Fatalf("the program has state %d and the later Prepare %d, want the program to go first", program.state, laterPrepare.state)
	}
	return w, program, laterPrepare
}

func TestAProgramHoldsBackLocksOnlyBriefly(t *testing.T) {
	w, _, laterPrepare := programBeforeALock(t)
	w.now.Time = w.now.Time.Add(programBarrierMax)
	w.step(Tick{})
	if !slices.ContainsFunc(w.log, func(p Proposal) bool { return p.Subject == &laterPrepare.Request }) {
		t.Error("the Prepare still waits for the program")
	}
}

func TestAProgramThatHoldsBackLocksIsNotRefusedAsAWaiter(t *testing.T) {
	for _, in := range []Input{Tick{}, GroupClosed{Err: errors.New("closed")}} {
		w, program, laterPrepare := programBeforeALock(t)
		w.now.IsLeader = false
		w.step(in)
		if program.answer != nil || laterPrepare.answer == nil {
			t.Errorf("after %T, the proposed program has the answer %+v, and the waiting Prepare %+v", in, program.answer, laterPrepare.answer)
		}
	}
}
