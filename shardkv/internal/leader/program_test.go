package leader

import "testing"

// TestAProgramWhoseShardHasLeftKeepsItsNumber matters for a write with the session of a gRPC caller, which cannot get
// another number. A command that writes without reading notices the move only as a key of another group.
func TestAProgramWhoseShardHasLeftKeepsItsNumber(t *testing.T) {
	w := newWorld(t, 1)
	c := w.program(Wait, false /* lengthy */, "a")
	for w.lastBatchByKey["a"] == nil {
		if !w.runOneEvent() {
			t.Fatal("the program has not run")
		}
	}
	w.handedOffTo = ownGroup + 1
	w.step(BatchInterrupted{Batch: w.lastBatchByKey["a"], Programs: []UnfinishedProgram{{Program: c.Program, Reason: UsesOtherGroups}}})
	if c.answer != nil || len(w.log) > 0 {
		t.Errorf("got the answer %+v and %d proposals, want the program to wait until the move is confirmed", c.answer, len(w.log))
	}
}
