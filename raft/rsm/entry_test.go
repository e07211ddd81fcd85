package rsm

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestAnEntryTakesOnlyWhatFits checks the limit on the changes and results of one log entry, entryBytesMax. The commands
// beyond it must have no effect, and must succeed in a later entry.
func TestAnEntryTakesOnlyWhatFits(t *testing.T) {
	const fittingCount = entryBytesMax / resultBytesMax
	callCount, result := 0, make([]byte, resultBytesMax)
	m := &machine{apply: func(*State, []byte) ([]byte, error) { callCount++; return result, nil }}
	b := statestore.OpenModel(statestore.NewModel(), nil).Replica(raft.ReplicaKey{Group: 2, Replica: 1}).NewBatch()
	defer b.Close()
	e, results := multiraft.Applied{Waited: true}, make([]any, fittingCount+1)
	for slot := range uint16(fittingCount + 1) {
		e.Commands = append(e.Commands, encodeCommand(ticket{node: 1, slot: slot, number: 1}, nil))
	}
	if err := m.Apply(b, e, results); err != nil || callCount != fittingCount || results[fittingCount].([]byte)[0] != outcomeRetry {
		t.Fatalf("the first entry applied %d commands (error: %v), want all but the last, which must be proposed again", callCount, err)
	}
	e.Commands = e.Commands[fittingCount:]
	if err := m.Apply(b, e, results); err != nil || callCount != fittingCount+1 {
		t.Errorf("after the next entry %d commands were applied (error: %v), want all", callCount, err)
	}
}
