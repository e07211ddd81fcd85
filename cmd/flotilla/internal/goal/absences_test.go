package goal

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestALateRepairIsAwaited(t *testing.T) {
	node := &flotillav1.Node{Id: 3, Name: "n3", State: "down"}
	for now, want := range map[time.Duration]string{
		10 * time.Minute: "node n3 is down, and its repair begins at 1970-01-01T01:00:00Z",
		time.Hour:        "",
	} {
		f := Facts{Map: &flotillav1.ShardMap{Nodes: []*flotillav1.Node{node}}, Status: &flotillav1.ClusterStatus{
			Health: &flotillav1.HealthFacts{NowMs: now.Milliseconds()},
			Nodes:  []*flotillav1.NodeStatus{{Node: node, DownSinceMs: 1, ReplacedAtMs: time.Hour.Milliseconds()}},
		}}
		if got := new(absences).update(f, time.Now()); got != want {
			t.Errorf("after %v: got %q, want %q", now, got, want)
		}
	}
}
