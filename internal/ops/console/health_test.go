package console

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func TestHealth(t *testing.T) {
	now := time.UnixMilli(1_000_000_000)
	cluster := func(change func(*flotillav1.ClusterStatus)) *flotillav1.ClusterStatus {
		s := new(flotillav1.ClusterStatus)
		for id := uint64(1); id <= 4; id++ {
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id, Name: "n" + string(rune('0'+id)), State: "up"}})
		}
		for id := uint64(1); id <= 5; id++ {
			s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: id, LeaderNode: 1, Born: true, Shards: 64,
				Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1, Role: "leader"}, {NodeId: 2, Role: "follower"}, {NodeId: 3, Role: "follower"}}})
		}
		change(s)
		return s
	}
	// down marks the node at index i, whose ID is i+1, as down since some time ago. replaced is the time until its
	// replicas are rebuilt elsewhere, or 0 if that is not planned.
	down := func(s *flotillav1.ClusterStatus, i int, since, replaced time.Duration) {
		s.Nodes[i].Node.State = "down"
		s.Nodes[i].DownSinceMs = now.Add(-since).UnixMilli()
		if replaced != 0 {
			s.Nodes[i].ReplacedAtMs = now.Add(replaced).UnixMilli()
		}
	}
	for name, test := range map[string]struct {
		status  *flotillav1.ClusterStatus
		level   string
		summary string
		// first is a prefix of "TEXT: COMMAND" for the first problem.
		first string
	}{
		"healthy": {cluster(func(*flotillav1.ClusterStatus) {}), "ok", "All 4 groups serve, and all 4 nodes are up. The data survives 1 more node failure.", ""},
		"a standby lags": {cluster(func(s *flotillav1.ClusterStatus) {
			s.Groups[1].Closure = &flotillav1.Closure{Reason: flotillav1.Closure_FOLLOW, Name: "standby-of-a",
				Reached: now.Add(-2 * time.Minute).UnixMilli(), Reported: now.UnixMilli()}
		}), "warning", "The cluster is a standby (standby-of-a), 2m0s behind its primary, and all 4 nodes are up. " +
			"The data survives 1 more node failure.", ""},
		"a node is down": {cluster(func(s *flotillav1.ClusterStatus) { down(s, 2, 125*time.Second, 3*time.Minute) }), "problem",
			"All 4 groups serve. n3 has been down for 2 min, its replicas move in 3 min. The data survives no further node failure.", "Node 3 (n3, ) is down: flotilla explain node n3"},
		"no node can take its replicas": {cluster(func(s *flotillav1.ClusterStatus) { down(s, 2, 3*time.Hour, 0) }), "problem",
			"All 4 groups serve. n3 has been down for 3 h. The data survives no further node failure.", ""},
		"its replicas move": {cluster(func(s *flotillav1.ClusterStatus) { down(s, 2, 6*time.Minute, -time.Minute) }), "problem",
			"All 4 groups serve. n3 has been down for 6 min, its replicas are moving. The data survives no further node failure.", ""},
		"one copy left": {cluster(func(s *flotillav1.ClusterStatus) {
			s.Replicas = 3
			s.Nodes = s.Nodes[:1]
			for _, g := range s.Groups {
				g.Replicas = g.Replicas[:1]
			}
		}), "problem", "All 4 groups serve, and the node is up. The data survives no further node failure.",
			"Groups 1-5 have 1 of 3 copies, and another node failure may lose data: start 2 new nodes"},
		"no quorum": {cluster(func(s *flotillav1.ClusterStatus) {
			down(s, 1, 20*time.Second, 0)
			down(s, 2, 20*time.Second, 0)
			s.Groups[2].LeaderNode = 0
		}), "problem", "Group 3 does not serve, the other 3 do. n2 has been down for 20 s. n3 has been down for 20 s.",
			"Group 3 has no leader and no quorum, so its 64 shards cannot be used: start node 2 (n2) and node 3 (n3) again, " +
				"or recover the group if they are lost for good: flotilla group recover 3"},
		"an election": {cluster(func(s *flotillav1.ClusterStatus) { s.Groups[2].LeaderNode = 0 }), "problem",
			"Group 3 does not serve, the other 3 do, and all 4 nodes are up. The data survives 1 more node failure.", "Group 3 has no leader: flotilla explain group 3"},
		"no config group": {cluster(func(s *flotillav1.ClusterStatus) {
			down(s, 1, 0, 0)
			down(s, 2, 0, 0)
			s.Groups[0].LeaderNode = 0
		}), "problem", "All 4 groups serve. n2 has been down for a few seconds. n3 has been down for a few seconds.", "The config group has no quorum"},
		"a stuck move": {cluster(func(s *flotillav1.ClusterStatus) {
			s.Health = &flotillav1.HealthFacts{Concerns: []*flotillav1.Concern{{Move: 5, Text: "move 5 makes no progress"}}}
		}), "warning", "All 4 groups serve, and all 4 nodes are up. The data survives 1 more node failure.", "Move 5 makes no progress: flotilla move list"},
		"a strange name": {cluster(func(s *flotillav1.ClusterStatus) {
			s.Nodes[3].Node.Name = "$(reboot)"
			down(s, 3, time.Minute, 0)
		}), "problem", "All 4 groups serve. $(reboot) has been down for 1 min. The data survives 1 more node failure.", "Node 4 ($(reboot), ) is down: flotilla explain node 4"},
		"a warning": {cluster(func(s *flotillav1.ClusterStatus) {
			s.Health = &flotillav1.HealthFacts{Concerns: []*flotillav1.Concern{{Text: "node 2: a clock is off"}}}
		}), "warning", "All 4 groups serve, and all 4 nodes are up. The data survives 1 more node failure.", "Node 2: a clock is off"},
		"new": {new(flotillav1.ClusterStatus), "ok", "There are no groups yet.", ""},
	} {
		h := healthOf(test.status, report.Judge(test.status, now), now)
		first := ""
		if len(h.Problems) > 0 {
			first = h.Problems[0].Text + ": " + h.Problems[0].Command
		}
		if h.Level != test.level || h.Summary != test.summary || !strings.HasPrefix(first, test.first) {
			t.Errorf("%s: got %s, %q and %q, want %s, %q and %q", name, h.Level, h.Summary, first, test.level, test.summary, test.first)
		}
	}
}

func TestHistory(t *testing.T) {
	now := time.UnixMilli(100 * sampleMs)
	sampleTime := func(n int64) int64 { return n * sampleMs }
	fromTwoNodes := []*flotillav1.Requests{
		{EndMs: sampleTime(98) + 100, Reads: 50, Latencies: []uint64{0, 10}},
		{EndMs: sampleTime(98) - 100, Reads: 30, Writes: 20, Latencies: []uint64{0, 10, 0, 1}},
		{EndMs: sampleTime(99), Writes: 10},
	}
	history := historyOf(fromTwoNodes, nil, now)
	if s := history[sampleTime(98)]; len(history) != 2 || s.Reads != 8 || s.Writes != 2 || s.Median < 50 || s.Median > 100 || s.P99 < 200 || s.P99 > 400 {
		t.Errorf("the history is %v, want two samples, the first with the sum of both nodes", history)
	}
	if from := historyFrom(history); from != sampleTime(96) {
		t.Errorf("got the start %d for the next request, want %d", from, sampleTime(96))
	}
	// The second node has stopped, and no longer reports its sample.
	later := historyOf(fromTwoNodes[:1], history, now)
	if later[sampleTime(98)] != history[sampleTime(98)] {
		t.Errorf("a sample has become smaller: %v", later)
	}
	if left := historyOf(nil, history, now.Add(time.Hour-15*time.Second)); len(left) != 1 {
		t.Errorf("after an hour, got %v, want one sample", left)
	}
}

func TestHealthShowsChecksAndLosses(t *testing.T) {
	now := time.Now()
	s := &flotillav1.ClusterStatus{Verification: &flotillav1.Verification{EveryMs: 1, VerifiedMs: now.Add(-3 * time.Hour).UnixMilli(),
		Found: 2, Repaired: 1, Losses: []*flotillav1.Loss{{Group: 2, Shards: []uint64{4, 9}}}}}
	h := healthOf(s, report.Judge(s, now), now)
	if h.Verified != "Last verified: 3 h ago; so far 2 findings of damage and 1 repair." || h.Level != "problem" ||
		!strings.Contains(h.Problems[0].Text, "Shards 4, 9 are") || !strings.Contains(h.Problems[0].Command, "backup restore") {
		t.Errorf("the health is %+v, want the last check, and the loss as a problem", h)
	}
}
