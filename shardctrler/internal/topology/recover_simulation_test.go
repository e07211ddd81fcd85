package topology_test

import (
	"fmt"
	"maps"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestUsersAndLocationsInAnyHistory simulates a config group that restarts, and loses the end of its log in recoveries.
// After each step it checks these rules:
//   - The users are the latest that the recovered replica or a returned node has seen, until an operator changes users.
//   - A backup location is remembered exactly if the surviving log has its entry.
func TestUsersAndLocationsInAnyHistory(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := &recoverySimulation{state: new(topology.State), records: newMemoryRecords()}
		s.expected = expectation{users: map[string]string{}, locations: map[string]bool{}}
		init := topologytest.InitCommand(4, 1, 1)
		init.Level = protocol.Level9
		s.apply(t, init)
		t.Repeat(map[string]func(*rapid.T){
			"set user": s.setUser, "delete user": s.deleteUser, "enforce": s.enforce, "back up": s.backUp,
			"learn map": s.learnMap, "recover": s.recover, "register": s.register, "restart": s.restart, "": s.check,
		})
	})
}

var (
	simulatedUsers     = []string{"a", "b", "c"}
	simulatedLocations = []string{"/nightly", "/weekly", "s3://bucket"}
)

// expectation is the model of the state. It orders users by the steps of the simulation, and not by revisions.
type expectation struct {
	users     map[string]string
	enforced  bool
	locations map[string]bool
	// isOpen is true from a recovery until the next order on users.
	isOpen bool
	// latestSeen is the latest step before the recovery whose users the cluster has got.
	latestSeen int
}

// moment is the config group after an entry.
type moment struct {
	step     int
	state    *topology.State
	records  map[string][]byte
	expected expectation
}

// survivor is a node with its copy of the users.
type survivor struct {
	// seen is nil if the node has no map from the log that the latest recovery has cut, or from the present one.
	seen *moment
	// isReturning is true from a recovery until the node has registered.
	isReturning bool
}

type recoverySimulation struct {
	state    *topology.State
	records  *memoryRecords
	expected expectation
	steps    int
	// log has the moments since the latest recovery.
	log   []*moment
	nodes [3]survivor
}

func (s *recoverySimulation) apply(t *rapid.T, c topology.Command) {
	s.steps++
	answers := make([]any, 1)
	s.state = applyStored(t, s.state, s.records, s.state.Applied+1, int64(s.steps), [][]byte{topology.EncodeCommand(c)}, answers)
	if err, isRefused := answers[0].(error); isRefused {
		t.Fatalf("%+v was refused: %v", c, err)
	}
	s.log = append(s.log, &moment{s.steps, s.state, maps.Clone(s.records.values), s.expected.clone()})
}

func (e expectation) clone() expectation {
	e.users, e.locations = maps.Clone(e.users), maps.Clone(e.locations)
	return e
}

func (s *recoverySimulation) setUser(t *rapid.T) {
	name, rules := rapid.SampledFrom(simulatedUsers).Draw(t, "user"), fmt.Sprint("on ~", s.steps)
	old, _ := s.state.User(name)
	s.expected.users[name], s.expected.isOpen = rules, false
	s.apply(t, topology.PutUser{Name: name, Rules: rules, BaseRevision: old.Revision})
}

func (s *recoverySimulation) deleteUser(t *rapid.T) {
	name := rapid.SampledFrom(simulatedUsers).Draw(t, "user")
	delete(s.expected.users, name)
	s.expected.isOpen = false
	s.apply(t, topology.DeleteUsers{Names: []string{name}})
}

func (s *recoverySimulation) enforce(t *rapid.T) {
	s.expected.enforced, s.expected.isOpen = rapid.Bool().Draw(t, "on"), false
	s.apply(t, topology.SetEnforced{On: s.expected.enforced})
}

func (s *recoverySimulation) backUp(t *rapid.T) {
	location := rapid.SampledFrom(simulatedLocations).Draw(t, "location")
	s.expected.locations[location] = true
	s.apply(t, topology.RememberLocation{Digest: shardmap.NameDigest(location)})
}

func (s *recoverySimulation) learnMap(t *rapid.T) {
	for i := range s.nodes {
		if n := &s.nodes[i]; !n.isReturning && rapid.Bool().Draw(t, "learns") {
			n.seen = s.log[len(s.log)-1]
		}
	}
}

// recover continues from any earlier entry. Some nodes return at once, because most orders would end the time for that.
func (s *recoverySimulation) recover(t *rapid.T) {
	s.learnMap(t)
	from := s.log[rapid.IntRange(0, len(s.log)-1).Draw(t, "entry")]
	s.state, s.records.values, s.expected, s.log = from.state, maps.Clone(from.records), from.expected.clone(), nil
	s.expected.isOpen, s.expected.latestSeen = true, from.step
	for i := range s.nodes {
		n := &s.nodes[i]
		if n.isReturning {
			n.seen = nil // The recovery of a node discards the revision of users that are from an even earlier log.
		}
		n.isReturning = true
	}
	s.apply(t, topology.TakeOver{ClusterID: fmt.Sprint("cluster", s.steps), From: s.state.ClusterID})
	for range rapid.IntRange(0, 3).Draw(t, "registrations") {
		s.register(t)
		s.check(t)
	}
}

// register hands in the users of a node. If the response is lost, the node will do that again.
func (s *recoverySimulation) register(t *rapid.T) {
	i := rapid.IntRange(0, len(s.nodes)-1).Draw(t, "node")
	n := &s.nodes[i]
	if n.isReturning && n.seen != nil {
		if e := &s.expected; e.isOpen && n.seen.step > e.latestSeen {
			e.users, e.enforced, e.latestSeen = maps.Clone(n.seen.expected.users), n.seen.expected.enforced, n.seen.step
		}
		a := n.seen.state.AccessInMap()
		s.apply(t, topology.RecoverUsers{Node: raft.NodeID(i + 1), Revision: a.Revision, Enforced: a.Enforced, Users: a.Users, FormerUsers: a.FormerUsers})
	}
	if rapid.Bool().Draw(t, "gets the response") {
		*n = survivor{seen: s.log[len(s.log)-1]}
	}
}

func (s *recoverySimulation) restart(t *rapid.T) {
	restored, err := topology.Restore(s.records)
	if err != nil {
		t.Fatal(err)
	}
	s.state = restored
}

func (s *recoverySimulation) check(t *rapid.T) {
	a, users := s.state.AccessInMap(), make(map[string]string)
	for _, u := range a.Users {
		users[u.Name] = u.Rules
	}
	if e := s.expected; !maps.Equal(users, e.users) || a.Enforced != e.enforced {
		t.Fatalf("the users are %v (enforced: %t), want %v (%t)", users, a.Enforced, e.users, e.enforced)
	}
	for _, location := range simulatedLocations {
		if got, want := topology.RemembersLocation(s.state, location), s.expected.locations[location]; got != want {
			t.Fatalf("%s is remembered: %t, want %t", location, got, want)
		}
	}
}
