package report

import (
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// clusterOf returns the status of a cluster that wants the given number of replicas, and has one node for each state.
// The nodes have the IDs 1, 2, ... and the names a, b, ... Every node has a replica of groups 1 to 3, and the first node
// leads them all. The state "up" may be followed by a zone, as in "up a".
func clusterOf(replicas uint32, states ...string) *flotillav1.ClusterStatus {
	s := &flotillav1.ClusterStatus{Replicas: replicas}
	for id := uint64(1); id <= 3; id++ {
		s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: id, LeaderNode: 1, Born: true})
	}
	for i, state := range states {
		id := uint64(i + 1)
		node := &flotillav1.Node{Id: id, Name: string(rune('a' + i)), State: state}
		if len(state) > 3 && state[2] == ' ' {
			node.State = state[:2]
			node.Zone = state[3:]
		}
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: node})
		for _, g := range s.Groups {
			role := "follower"
			if i == 0 {
				role = "leader"
			}
			g.Replicas = append(g.Replicas, &flotillav1.ReplicaStatus{ReplicaId: id, NodeId: id, Role: role})
		}
	}
	return s
}

func TestSurvival(t *testing.T) {
	changed := func(s *flotillav1.ClusterStatus, change func(*flotillav1.ClusterStatus)) *flotillav1.ClusterStatus {
		change(s)
		return s
	}
	addNode := func(state string) func(*flotillav1.ClusterStatus) {
		return func(s *flotillav1.ClusterStatus) {
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 9, Name: "spare", State: state}})
		}
	}
	changeReplica := func(change func(*flotillav1.ReplicaStatus)) func(*flotillav1.ClusterStatus) {
		return func(s *flotillav1.ClusterStatus) { change(s.Groups[1].Replicas[2]) }
	}
	for name, test := range map[string]struct {
		status   *flotillav1.ClusterStatus
		text     string
		problems []string
	}{
		"three":        {clusterOf(3, "up", "up", "up"), "survives 1 more node failure", nil},
		"five":         {clusterOf(5, "up", "up", "up", "up", "up"), "survives 2 more node failures", nil},
		"one of one":   {clusterOf(1, "up"), "survives no node failure, because each group has 1 replica", nil},
		"two of two":   {clusterOf(2, "up", "up"), "survives no node failure, because each group has 2 replicas", nil},
		"unknown size": {clusterOf(0, "up", "up", "up"), "survives 1 more node failure", nil},
		"no groups":    {&flotillav1.ClusterStatus{Groups: clusterOf(3, "up").Groups[:1]}, "", nil},
		"one copy left": {clusterOf(3, "up"), "survives no further node failure: groups 1-3 have 1 of 3 copies",
			[]string{"groups 1-3 have 1 of 3 copies, and another node failure may lose data: start 2 new nodes"}},
		"one copy left, and a node that can take another": {changed(clusterOf(3, "up"), addNode("up")), "survives no further node failure: groups 1-3 have 1 of 3 copies",
			[]string{"groups 1-3 have 1 of 3 copies, and another node failure may lose data: start 1 new node"}},
		"one copy of two left": {clusterOf(2, "up"), "survives no node failure: groups 2, 3 have 1 of 2 copies",
			[]string{"groups 2, 3 have 1 of 2 copies, and another node failure may lose data: start 1 new node"}},
		"one is down": {clusterOf(3, "up", "up", "down"), "survives no further node failure: groups 1-3 have 2 of 3 copies",
			[]string{"groups 1-3 have 2 of 3 copies, and another node failure may stop requests: start node 3 (c) again, or 1 new node"}},
		"one is down and can be replaced": {changed(clusterOf(3, "up", "up", "down"), addNode("up")), "survives no further node failure: groups 1-3 have 2 of 3 copies",
			[]string{"groups 1-3 have 2 of 3 copies, and another node failure may stop requests: start node 3 (c) again, or wait until other nodes have the copies"}},
		"one of five is down": {clusterOf(5, "up", "up", "up", "up", "down"), "survives 1 more node failure: groups 1-3 have 4 of 5 copies",
			[]string{"groups 1-3 have 4 of 5 copies: start node 5 (e) again, or 1 new node"}},
		"only the config group lacks nodes": {changed(clusterOf(3, "up", "up", "up", "down", "down"), func(s *flotillav1.ClusterStatus) {
			s.Groups = s.Groups[:2]
			s.Groups[1].Replicas = s.Groups[1].Replicas[:3]
		}), "survives no further node failure: group 1 has 3 of 5 copies",
			[]string{"group 1 has 3 of 5 copies, and another node failure may stop requests: start node 4 (d) and node 5 (e) again, or 2 new nodes; " +
				"`flotilla node remove` takes a node that is lost for good out of the group"}},
		"a majority is down":          {clusterOf(3, "up", "down", "down"), "at least one group has lost its majority: groups 1-3 have 1 of 3 copies", nil},
		"drained, with a place to go": {changed(clusterOf(3, "up", "up", "draining"), addNode("up")), "survives 1 more node failure", nil},
		"drained, without one": {clusterOf(3, "up", "up", "draining"), "survives no further node failure: groups 1-3 have 2 of 3 copies",
			[]string{"groups 1-3 have 2 of 3 copies: start 1 new node, or undrain node 3 (c); a replica that has to move still serves, but is not counted"}},
		"a replica with a cut log": {changed(clusterOf(3, "up", "up", "up"), changeReplica(func(r *flotillav1.ReplicaStatus) { r.Suspect = true })),
			"survives no further node failure: group 2 has 2 of 3 copies",
			[]string{"group 2 has 2 of 3 copies, and another node failure may stop requests: wait until the replica on node 3 (c) has caught up"}},
		"a replica that catches up": {changed(clusterOf(3, "up", "up", "up"), changeReplica(func(r *flotillav1.ReplicaStatus) { r.MatchLag = 50_000 })),
			"survives no further node failure: group 2 has 2 of 3 copies",
			[]string{"group 2 has 2 of 3 copies, and another node failure may stop requests: wait until the replica on node 3 (c) has caught up"}},
		"a busy replica": {changed(clusterOf(3, "up", "up", "up"), changeReplica(func(r *flotillav1.ReplicaStatus) { r.MatchLag = 500 })), "survives 1 more node failure", nil},
		"a learner": {changed(clusterOf(3, "up", "up", "up"), changeReplica(func(r *flotillav1.ReplicaStatus) { r.Role = "learner" })),
			"survives no further node failure: group 2 has 2 of 3 copies",
			[]string{"group 2 has 2 of 3 copies, and another node failure may stop requests: wait until other nodes have the copies"}},
		"three zones": {clusterOf(3, "up x", "up y", "up z"), "survives 1 more node failure, or the failure of a whole zone", nil},
		"a forgotten zone": {clusterOf(3, "up x", "up y", "up"),
			"survives 1 more node failure, but perhaps not the loss of a zone, because node 3 (c) has no zone", nil},
		"a forgotten zone and a weak one": {changed(clusterOf(3, "up x", "up x", "up"), func(s *flotillav1.ClusterStatus) {
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 9, State: "up", Zone: "y"}})
		}), "survives 1 more node failure, but not the loss of zone x", nil},
		"a forgotten zone that cannot matter": {clusterOf(5, "up w", "up x", "up y", "up z", "up"),
			"survives 2 more node failures, or the failure of a whole zone", nil},
		"a node is stopping": {changed(clusterOf(3, "up", "up", "up"), func(s *flotillav1.ClusterStatus) { s.Nodes[2].NotReady = []string{"the node is stopping"} }),
			"survives no further node failure", nil},
		"a joint membership with a removed node": {changed(clusterOf(3, "up", "up", "up"), func(s *flotillav1.ClusterStatus) {
			s.Groups[1].Outgoing = []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}, {NodeId: 9}}
		}), "survives no further node failure", nil},
		"uneven zones":    {clusterOf(3, "up x", "up x", "up z"), "survives 1 more node failure, but not the loss of zone x", nil},
		"five in 2 zones": {clusterOf(5, "up x", "up x", "up z", "up z", "up z"), "survives 2 more node failures, but not the loss of zone z", nil},
	} {
		v := SurvivalOf(test.status)
		if got := v.Text(test.status); got != test.text {
			t.Errorf("%s: got %q, want %q", name, got, test.text)
		}
		if got := ConvertAll(v.Problems(), func(s Shortage) string { return s.Text }); !slices.Equal(got, test.problems) {
			t.Errorf("%s: got the problems %q, want %q", name, got, test.problems)
		}
	}
}

func TestALearnerMayWeakenItsZone(t *testing.T) {
	for _, test := range []struct {
		replicas uint32
		learners []string
		want     []string
	}{
		{5, []string{"up a"}, []string{"a"}},
		{5, []string{"up d"}, nil},
		{5, []string{"up a", "up b"}, nil},
		// This learner replaces a voter.
		{3, []string{"up a"}, nil},
	} {
		s := clusterOf(test.replicas, append([]string{"up a", "up b", "up c"}, test.learners...)...)
		for _, g := range s.Groups {
			for _, r := range g.Replicas[3:] {
				r.Role = "learner"
			}
		}
		if v := SurvivalOf(s); !slices.Equal(v.WeakZones, test.want) || v.Failures != 1 {
			t.Errorf("%+v: the weak zones are %q, and %d failures are survived", test, v.WeakZones, v.Failures)
		}
	}
}

// TestALearnerMayReplaceAVoterOfAnotherZone has voters in the zones a, b and c, and one learner.
func TestALearnerMayReplaceAVoterOfAnotherZone(t *testing.T) {
	for _, test := range []struct {
		// stateInB is the state of the voter's node in zone b.
		stateInB, learner string
		want              []string
	}{
		{"draining", "up c", []string{"c"}},
		{"draining", "up b", nil},
		{"draining", "up d", nil},
		{"on probation", "up c", []string{"c"}},
		{"up", "up c", nil},
		{"up", "up", []string{"a", "b", "c"}},
	} {
		s := clusterOf(3, "up a", "up b", "up c", test.learner)
		if test.stateInB == "on probation" {
			s.Nodes[1].Node.OnProbation = true
		} else {
			s.Nodes[1].Node.State = test.stateInB
		}
		for _, g := range s.Groups {
			g.Replicas[3].Role = "learner"
		}
		v := SurvivalOf(s)
		if !slices.Equal(v.WeakZones, test.want) || v.Failures != 1 || v.ZoneWarning(s) != "" {
			t.Errorf("%+v: the weak zones are %q, %d failures are survived, and the warning is %q", test, v.WeakZones, v.Failures, v.ZoneWarning(s))
		}
		for _, zone := range test.want {
			if CanStop(s, slices.Concat(NodesIn(s, zone), NodesIn(s, "")), time.Now()).OK {
				t.Errorf("%+v: can-stop allows zone %s to stop", test, zone)
			}
		}
	}
}

// TestSurvivalForeseesFewerReplicas lowers the number of replicas to three, while all groups still have five voters.
func TestSurvivalForeseesFewerReplicas(t *testing.T) {
	s := clusterOf(3, "up a", "up a", "up b", "up b", "up c")
	if v := SurvivalOf(s); v.Failures != 1 || v.ZoneWarning(s) != "" {
		t.Errorf("got %d failures and the warning %q, want the 1 failure of a group with three voters, and no warning", v.Failures, v.ZoneWarning(s))
	}
}

func TestTheRemedyForAWeakZoneCanHelp(t *testing.T) {
	const furtherZone = "start or add one in another zone"
	for name, test := range map[string]struct {
		status *flotillav1.ClusterStatus
		// spare is a further node without replicas.
		spare *flotillav1.Node
		// want is a part of the warning. It is empty if there must be no warning.
		want string
	}{
		"one zone":            {clusterOf(3, "up a", "up a", "up a"), nil, ""},
		"two zones":           {clusterOf(3, "up a", "up a", "up b"), nil, furtherZone},
		"zones are arriving":  {clusterOf(3, "up a", "up a", "up b"), &flotillav1.Node{Id: 9, State: "up"}, ""},
		"a drained zone":      {clusterOf(3, "up a", "up a", "up b"), &flotillav1.Node{Id: 9, State: "draining", Zone: "c"}, furtherZone},
		"a zone that is down": {clusterOf(3, "up a", "up a", "up b"), &flotillav1.Node{Id: 9, State: "down", Zone: "c"}, furtherZone},
		"a new zone":          {clusterOf(3, "up a", "up a", "up b"), &flotillav1.Node{Id: 9, State: "up", Zone: "c"}, "wait until"},
		"small zones":         {clusterOf(5, "up a", "up a", "up a", "up b", "up c"), nil, "a group: add nodes to the other zones"},
	} {
		s := test.status
		if test.spare != nil {
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: test.spare})
		}
		got := SurvivalOf(s).ZoneWarning(s)
		if !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
		if test.want == furtherZone && !slices.Contains(Judge(s, time.Now()).Texts(Warning), got) {
			t.Errorf("%s: %q must be a warning, because a problem would block restarts", name, got)
		}
	}
}

func TestOnlyARepairableZoneIsCheckedTwice(t *testing.T) {
	for _, isRepairable := range []bool{false, true} {
		h := Health{Survival: Survival{repairable: isRepairable}, Concerns: []Concern{{Kind: concern.WeakZone}}}
		if got := h.MayBeTransient(); got != isRepairable {
			t.Errorf("repairable is %t, but MayBeTransient returns %t", isRepairable, got)
		}
	}
}

func TestAWeakZoneIsAProblemIfThePlannerCanRepairIt(t *testing.T) {
	s := clusterOf(5, "up a", "up a", "up a", "up b", "up c")
	// check checks that there is a weak zone. want is true if that must be a problem, and false if only a warning.
	check := func(when string, want bool) {
		t.Helper()
		warning := SurvivalOf(s).ZoneWarning(s)
		if got := slices.Contains(Judge(s, time.Now()).Texts(Problem), warning); got != want || warning == "" {
			t.Errorf("%s: got problem = %t for %q, want %t", when, got, warning, want)
		}
	}
	check("without a spare node", false)
	s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 6, State: "up", Zone: "b"}})
	check("with a spare node", true)

	s = clusterOf(3, "up a", "up a", "up")
	s.Health = new(flotillav1.HealthFacts)
	add := func(zones ...string) {
		for _, zone := range zones {
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: uint64(len(s.Nodes) + 1), State: "up", Zone: zone}})
		}
	}
	add("b", "c")
	check("with a node without a zone", true)
	s.Health.ZonesArriving = true
	check("while zones arrive by a rolling restart", false)
	s.Health.ZonesArriving = false
	add("", "", "")
	check("if half of the nodes have no zone", false)

	s = clusterOf(3, "up a", "up b", "up c", "up a", "up a")
	for _, g := range s.Groups[1:] {
		g.Replicas = g.Replicas[:3]
	}
	check("if the config group would be safe with three voters", true)
}
