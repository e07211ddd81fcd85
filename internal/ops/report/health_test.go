package report

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestStatusProblems(t *testing.T) {
	node := func(id uint64, state string) *flotillav1.NodeStatus {
		return &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id, Name: "n", Addr: "a", State: state}}
	}
	group := func(id, leader uint64) *flotillav1.GroupStatus {
		return &flotillav1.GroupStatus{Id: id, LeaderNode: leader, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}}}
	}
	for name, test := range map[string]struct {
		status *flotillav1.ClusterStatus
		want   []string
	}{
		"healthy": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up"), node(2, "draining")},
			Groups: []*flotillav1.GroupStatus{group(1, 1)}, Warnings: []string{"a clock is off"}}, nil},
		"one node": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up")}, Groups: []*flotillav1.GroupStatus{{Id: 1, LeaderNode: 1}},
			WaitingFor: []string{"the config group to have 3 replicas; it has 1, for some reason"}}, nil},
		"a node is down": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up"), node(2, "down")}, Groups: []*flotillav1.GroupStatus{group(1, 1)}},
			[]string{"node 2 (n, a) is down", "group 1 has 1 of 2 replicas down, on node 2 (n)"}},
		"a node was removed and its replica not replaced": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up")}, Groups: []*flotillav1.GroupStatus{group(2, 1)}},
			[]string{"group 2 has 1 of 2 replicas down, on node 2 (removed)"}},
		"no leader": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up"), node(2, "up")}, Groups: []*flotillav1.GroupStatus{group(1, 1), group(2, 0)},
			WaitingFor: []string{"a leader of group 2"}}, []string{"group 2 has no leader"}},
		"transactions": {&flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{node(1, "up"), node(2, "up")}, Groups: []*flotillav1.GroupStatus{group(2, 1), group(3, 2)},
			TxnWaits: []*flotillav1.TxnWait{
				{Group: 2, ForGroup: 3, Count: 1, Keys: 2, LongestMs: 4_900},
				{Group: 2, ForGroup: 9, Count: 3, Keys: 7, LongestMs: 12_345},
				{Group: 3, ForGroup: 2, Count: 1, Decided: true, LongestMs: 5_000},
			}}, []string{
			"transactions waiting in group 2 for group 9 to decide: 3 (longest 12s, 7 keys locked)",
			"transactions waiting in group 3 for group 2 to apply them: 1 (longest 5s); see the log of node 1 (n), which leads group 2",
		}},
	} {
		if got := Judge(test.status, time.Now()).Texts(Problem); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestANodeMayWaitForAReplicaThatHasMoved(t *testing.T) {
	s := clusterOf(3, "up", "up", "up", "up")
	s.Groups[1].Replicas = s.Groups[1].Replicas[:3]
	for reason, want := range map[string]Level{"a leader of group 2": OK, "the replica of group 2 to start": OK, "a leader of group 3": Problem} {
		s.Nodes[3].NotReady = []string{reason}
		if h := Judge(s, time.Now()); h.Level != want {
			t.Errorf("%s: got %v, want %s", reason, h.Concerns, want)
		}
	}
}

func TestWaitsAreJudgedByTheirKinds(t *testing.T) {
	s := clusterOf(3, "up", "up", "up", "up")
	s.Groups[1].Replicas = s.Groups[1].Replicas[:3]
	for w, want := range map[*flotillav1.Wait]Level{
		{Text: "other words", Group: 2}:                      OK,
		{Text: "other words", Kind: flotillav1.Wait_OMITTED}: OK,
		{Text: "the disk /backup of group 2"}:                Problem,
	} {
		s.Nodes[3].Waits, s.Nodes[3].NotReady = []*flotillav1.Wait{w}, []string{w.Text}
		if h := Judge(s, time.Now()); h.Level != want {
			t.Errorf("%v: got %v, want %s", w, h.Concerns, want)
		}
	}
	s = clusterOf(3, "up", "up", "up")
	s.Waits = []*flotillav1.Wait{{Text: "other words", Kind: flotillav1.Wait_MORE_NODES}}
	if h := Judge(s, time.Now()); h.Level != Problem {
		t.Errorf("a cluster that waits for more nodes has the level %s", h.Level)
	}
}
