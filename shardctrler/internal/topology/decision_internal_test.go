package topology

import "testing"

// The stored decisions are limited in number and in bytes.
func TestDecisionsAreBounded(t *testing.T) {
	d := newDraft(new(State), 1, 1)
	for i := range decisionsMax + 10 {
		d.addDecision(Decision{ID: DecisionID(i + 1)})
	}
	if n := len(d.Decisions); n != decisionsMax || d.Decisions[0].ID != 11 {
		t.Errorf("%d decisions are stored from ID %d on, want decisionsMax from ID 11 on", n, d.Decisions[0].ID)
	}
	for i := range 20 {
		d.addDecision(Decision{ID: DecisionID(decisionsMax + 11 + i), Inputs: make([]byte, inputsBytesMax)})
	}
	if n := len(d.Decisions); n > decisionBytesMax/inputsBytesMax {
		t.Errorf("%d decisions of %d bytes each are stored, which exceeds decisionBytesMax", n, inputsBytesMax)
	}
	if !d.touched[recordKey{recordDecision, 11}] {
		t.Error("the record of a dropped decision is not deleted")
	}
}
