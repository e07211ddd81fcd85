package shardctrler

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// As soon as the status shows a node as down, orders and explanations treat it as down too. Events about the node
// carry its name.
func TestOrdersSeeCrashedNodes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("anna", ""), f.add("bert", ""), f.add("carl", ""), f.add("dora", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 5*time.Second, 4 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		victim := nodes[3]
		id := uint64(victim.controller().self())
		explainVictim := &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Node{Node: id}}
		if x, err := nodes[0].controller().Explain(t.Context(), explainVictim); err != nil || !strings.HasPrefix(x.Facts[1], "its process started at ") {
			t.Errorf("got %v and %v, want the start of the process", x, err)
		}
		victim.crash()
		status, err := nodes[0].controller().GetStatus(t.Context(), new(flotillav1.GetStatusRequest))
		if err != nil {
			t.Fatal(err)
		}
		if state := status.Nodes[id-1].Node.State; state != "down" {
			t.Errorf("the status says that the node is %s", state)
		}
		explanation, err := nodes[0].controller().Explain(t.Context(), explainVictim)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(explanation.Facts[0], "does not respond; it had been up since") {
			t.Errorf("the explanation of the crashed node says %q, want it to say that the node does not respond", explanation.Facts[0])
		}
		if _, err := nodes[0].controller().ChangeCluster(t.Context(), &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: id}}); err != nil {
			t.Errorf("the removal is refused: %v", err)
		}
		events, err := nodes[0].controller().ListEvents(t.Context(), new(flotillav1.ListEventsRequest))
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range events.Events {
			if strings.HasPrefix(e.Subject, "node ") && e.Name == "" {
				t.Errorf("the event %v does not name its node", e)
			}
		}
	})
}
