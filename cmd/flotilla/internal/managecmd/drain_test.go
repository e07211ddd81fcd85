package managecmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Nodes of earlier releases would take the dry run of such an order for an empty one.
func TestSeveralNodesNeedLevel6(t *testing.T) {
	m := &flotillav1.ShardMap{Level: 5}
	if _, err := drainRequest(m, []uint64{1, 2}, false); err == nil || !strings.Contains(err.Error(), "upgrade finish") {
		t.Errorf("got %v, want a refusal for the level", err)
	}
	if r, err := drainRequest(m, []uint64{2}, false); err != nil || r.GetDrainNode() != 2 {
		t.Errorf("got %v, %v; want the released form of the request", r, err)
	}
}
