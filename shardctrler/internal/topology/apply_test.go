package topology

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// testCluster applies commands to a state, one per log entry.
type testCluster struct {
	state *State
	index raft.Index
}

func newTestCluster() *testCluster { return &testCluster{state: new(State)} }

func (r *testCluster) apply(c Command) any {
	r.index++
	next, answers, _ := apply(r.state, r.index, int64(r.index)*1000, []Command{c})
	r.state = next
	return answers[0]
}

func registrationOf(name string) Registration {
	return Registration{RandomID: "random-" + name, Name: name, Zone: "z", Addr: name + ":7000", RespAddr: name + ":7002"}
}

func initCommand(shards, replicas, groups uint64) Init {
	return Init{ClusterID: "cluster", Shards: shards, Replicas: replicas, Groups: groups, First: registrationOf("a")}
}

// allUp returns an observation in which all nodes are up and every group matches the state.
func allUp(s *State) Observed {
	var o Observed
	for _, n := range s.Nodes {
		o.Nodes = append(o.Nodes, ObservedNode{ID: n.ID, Alive: true, Ready: true})
	}
	for _, g := range s.Groups {
		observed := ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: g.Preferred}
		if g.ID == raft.ConfigGroup {
			observed.Leader = 1
		}
		for _, m := range g.Members {
			observed.Members = append(observed.Members, ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// bringUpCommands returns the commands of a complete bring-up of a cluster.
func bringUpCommands(t testing.TB) []Command {
	t.Helper()
	r := newTestCluster()
	var commands []Command
	mustApply := func(c Command) {
		commands = append(commands, c)
		if err, refused := r.apply(c).(error); refused {
			t.Fatalf("%T was refused: %v", c, err)
		}
	}
	mustApply(initCommand(512, 3, 4))
	for _, name := range []string{"b", "c", "d"} {
		mustApply(Register{Registration: registrationOf(name)})
	}
	for range 10 {
		planned := Plan(r.state, allUp(r.state))
		if len(planned) == 0 {
			return commands
		}
		mustApply(Commit{Operations: planned})
		for _, o := range r.state.Operations {
			switch b := o.Body.(type) {
			case Birth:
				mustApply(Finish{Operation: o.ID, Done: true, Detail: "born"})
			case ChangeMembership:
				mustApply(Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			}
		}
	}
	t.Fatal("the plan does not come to an end")
	return nil
}

func TestBringUpCommandsProduceTheRequestedCluster(t *testing.T) {
	r := newTestCluster()
	for _, c := range bringUpCommands(t) {
		r.apply(c)
	}
	s := r.state
	if got := s.Config(); got.Num != 1 || len(got.Groups) != 4 || len(got.Owners) != 512 || got.Reason == "" {
		t.Errorf("got config %d with %d groups and the reason %q, want config 1 with 4 groups, 512 shards and a reason", got.Num, len(got.Groups), got.Reason)
	}
	for _, g := range s.dataGroups() {
		if n := len(s.ShardsOf(g.ID)); !g.Born || len(g.Members) != 3 || n != 128 {
			t.Errorf("got the group %+v with %d shards, want it born, with 3 members and 128 shards", g, n)
		}
	}
	config, _ := s.Group(raft.ConfigGroup)
	if len(config.Members) != 3 || config.Members[0].First {
		t.Errorf("the config group is %+v, want 3 members, none of them marked as First", config)
	}
	if len(s.Operations) != 0 || s.LastOperation == 0 {
		t.Errorf("%d operations are pending, and the last ID is %d; want none pending and a last ID above 0", len(s.Operations), s.LastOperation)
	}
	kinds := make(map[string]int)
	for i, e := range s.Events {
		kinds[e.Kind]++
		if e.Reason == "" || (i > 0 && e.ID != s.Events[i-1].ID+1) {
			t.Errorf("the event %+v has no reason, or its ID does not follow the previous one", e)
		}
	}
	for _, kind := range []string{"init", "register", "create-groups", "birth", "birth-done", "change-membership", "change-membership-done"} {
		if kinds[kind] == 0 {
			t.Errorf("no %s event in %v", kind, kinds)
		}
	}
}

func TestInitOnlyOnce(t *testing.T) {
	r := newTestCluster()
	if got := r.apply(Register{Registration: registrationOf("b")}); got != ErrNotInitialised {
		t.Errorf("Register before Init returned %v, want ErrNotInitialised", got)
	}
	if got := r.apply(initCommand(16, 3, 2)); got != (Registered{ClusterID: "cluster", Node: 1}) {
		t.Fatalf("Init returned %v, want node 1 of the cluster", got)
	}
	before := r.state
	if got := r.apply(initCommand(32, 1, 1)); got != ErrInitialised {
		t.Errorf("a second Init returned %v, want ErrInitialised", got)
	}
	if r.state.Policy != before.Policy || len(r.state.Shards) != 16 || r.state.Revision != before.Revision {
		t.Error("a refused init changed the state")
	}
}

func TestRegister(t *testing.T) {
	r := newTestCluster()
	r.apply(initCommand(16, 3, 2))
	first := r.apply(Register{Registration: registrationOf("b")})
	if first != (Registered{ClusterID: "cluster", Node: 2}) {
		t.Fatalf("the first Register returned %v, want node 2", first)
	}
	revision := r.state.Revision
	if again := r.apply(Register{Registration: registrationOf("b")}); again != first || r.state.Revision != revision {
		t.Errorf("a repeated Register returned %v at revision %d, want the same node and still revision %d", again, r.state.Revision, revision)
	}
	newAddress := registrationOf("b")
	newAddress.Addr = "elsewhere:7000"
	if again := r.apply(Register{Node: 2, ClusterID: "cluster", Registration: newAddress}); again != first {
		t.Errorf("Register with a new address returned %v, want the same node as before", again)
	}
	if n, _ := r.state.Map().Node(2); n.Addr != "elsewhere:7000" || r.state.Revision == revision {
		t.Errorf("the map has the address %q at revision %d, want the new address and a new revision", n.Addr, r.state.Revision)
	}
	var taken *NameTakenError
	sameName := Registration{RandomID: "thief", Name: "b", Addr: "x:1"}
	if err, _ := r.apply(Register{Registration: sameName}).(error); !errors.As(err, &taken) || !strings.Contains(err.Error(), "flotilla node remove b") {
		t.Errorf("another node with the same name: %v", err)
	}
	for name, invalid := range map[string]Register{
		"no random id":    {Registration: Registration{Name: "n", Addr: "x"}},
		"no name":         {Registration: Registration{RandomID: "r", Addr: "x"}},
		"no address":      {Registration: Registration{RandomID: "r", Name: "n"}},
		"long":            {Registration: Registration{RandomID: "r", Name: strings.Repeat("n", 300), Addr: "x"}},
		"other cluster":   {ClusterID: "other", Registration: registrationOf("e")},
		"unknown node":    {Node: 7, Registration: registrationOf("e")},
		"not this node":   {Node: 1, Registration: registrationOf("b")},
		"rename to taken": {Registration: Registration{RandomID: "random-b", Name: "a", Addr: "b:7000"}},
	} {
		if err, refused := r.apply(invalid).(error); !refused {
			t.Errorf("the invalid registration %s was accepted", name)
		} else if err.Error() == "" {
			t.Errorf("the invalid registration %s was refused with an empty error text", name)
		}
	}
	if len(r.state.Nodes) != 2 || r.state.LastNode != 2 {
		t.Errorf("after the refused registrations, the nodes are %v, want only nodes 1 and 2", r.state.Nodes)
	}
}

func TestRemovedNodeDoesNotReturn(t *testing.T) {
	r := newTestCluster()
	r.apply(initCommand(16, 3, 2))
	r.apply(Register{Registration: registrationOf("b")})
	d := newDraft(r.state, r.index+1, 0)
	n, _ := d.node(2)
	n.State = shardmap.NodeRemoved
	d.putNode(n)
	r.state, _ = d.finish()
	if got, _ := r.apply(Register{Node: 2, Registration: registrationOf("b")}).(error); !errors.Is(got, ErrNodeRemoved) {
		t.Errorf("registering a removed node returned %v, want ErrNodeRemoved", got)
	}
	fresh := registrationOf("b")
	fresh.RandomID = "fresh"
	if got := r.apply(Register{Registration: fresh}); got != (Registered{ClusterID: "cluster", Node: 3}) {
		t.Errorf("registering the removed node's name with a new data directory returned %v, want node 3", got)
	}
	if _, ok := r.state.Map().Node(2); ok {
		t.Error("the map shows a removed node")
	}
}

// Committing the same plan again, as a second leader might, has no effect.
func TestPlanCommittedTwice(t *testing.T) {
	r := newTestCluster()
	commands := bringUpCommands(t)
	for i, c := range commands {
		commit, isCommit := c.(Commit)
		r.apply(c)
		if !isCommit {
			continue
		}
		before := r.state
		answer := r.apply(commit).(Committed)
		for j, err := range answer.Refused {
			if err == nil {
				t.Errorf("command %d: operation %d was accepted twice: %+v", i, j, commit.Operations[j])
			}
		}
		if len(before.Operations) != len(r.state.Operations) || before.Revision != r.state.Revision || before.LastOperation != r.state.LastOperation {
			t.Errorf("command %d: a repeated commit changed the state", i)
		}
	}
}

func TestChangeMembershipIsChecked(t *testing.T) {
	r := newTestCluster()
	r.apply(initCommand(16, 1, 1))
	for _, name := range []string{"b", "c"} {
		r.apply(Register{Registration: registrationOf(name)})
	}
	voter := shardmap.Member{Replica: 1, Node: 1}
	for name, c := range map[string]ChangeMembership{
		"another epoch":             {Group: 1, Epoch: 2, Members: []shardmap.Member{voter}},
		"no such group":             {Group: 9, Epoch: 1, Members: []shardmap.Member{voter}},
		"no voters":                 {Group: 1, Epoch: 1, Members: []shardmap.Member{{Replica: 1, Node: 1, Learner: true}}},
		"new voter":                 {Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Node: 2}}},
		"node twice":                {Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Node: 2, Learner: true}, {Node: 2, Learner: true}}},
		"node that has one":         {Group: 1, Epoch: 1, Members: []shardmap.Member{{Node: 1, Learner: true}, {Replica: 1, Node: 2}}},
		"unknown node":              {Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Node: 9, Learner: true}}},
		"unknown replica":           {Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Replica: 5, Node: 2, Learner: true}}},
		"replica on the wrong node": {Group: 1, Epoch: 1, Members: []shardmap.Member{{Replica: 1, Node: 2}}},
		"nobody":                    {Group: 1, Epoch: 1},
	} {
		if got := r.apply(Commit{Operations: []Operation{{Body: c}}}).(Committed); got.Refused[0] == nil {
			t.Errorf("the invalid membership change %s was accepted", name)
		}
	}
	valid := ChangeMembership{Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Node: 2, Learner: true}, {Node: 3, Learner: true}}}
	if got := r.apply(Commit{Operations: []Operation{{Body: valid}}}).(Committed); got.Refused[0] != nil {
		t.Fatalf("a valid membership change was refused: %v", got.Refused[0])
	}
	g, _ := r.state.Group(1)
	want := []shardmap.Member{{Replica: 1, Node: 1, First: true}, {Replica: 2, Node: 2, Learner: true}, {Replica: 3, Node: 3, Learner: true}}
	if !slices.Equal(g.Members, want) {
		t.Errorf("assigned %v, want %v", g.Members, want)
	}
	// A different observed membership ends the operation as refused.
	r.apply(Observe{Group: 1, Epoch: 4, Members: []shardmap.Member{voter, {Replica: 3, Node: 3}}})
	g, _ = r.state.Group(1)
	last := r.state.Events[len(r.state.Events)-1]
	if len(r.state.Operations) != 0 || g.Epoch != 4 || len(g.Members) != 2 || g.LastReplica != 3 || last.Kind != "change-membership-refused" {
		t.Errorf("the group is %+v, and the last event is %+v; want the observed membership and a refused change", g, last)
	}
	if removed, known := r.state.Removed(raft.ReplicaKey{Group: 1, Replica: 2}); !removed || !known {
		t.Error("replica 2 does not count as removed")
	}
	// An epoch that is not newer changes nothing.
	revision := r.state.Revision
	for _, epoch := range []uint64{3, 4} {
		r.apply(Observe{Group: 1, Epoch: epoch, Members: []shardmap.Member{voter}})
	}
	if r.state.Revision != revision {
		t.Error("a known epoch changed the state")
	}
	// After a change, no replica starts with the first membership any more.
	first := voter
	first.First = true
	r.apply(Observe{Group: 1, Epoch: 5, Members: []shardmap.Member{first}})
	if g, ok := r.state.Map().Group(1); !ok || len(g.Members) != 1 || g.First(g.Members[0].Replica).Epoch != 0 {
		t.Errorf("after a membership change, the group is %+v, want one member that is not marked as First", g)
	}
}

func TestBirthOnlyOnce(t *testing.T) {
	r := newTestCluster()
	for _, c := range bringUpCommands(t) {
		r.apply(c)
	}
	for _, id := range []raft.GroupID{1, 2, 77} {
		got := r.apply(Commit{Operations: []Operation{{Body: Birth{Group: id, Generation: 1}}}}).(Committed)
		if got.Refused[0] == nil {
			t.Errorf("a Birth of group %d was accepted", id)
		}
	}
}

func TestBoundsOfTheState(t *testing.T) {
	d := newDraft(new(State), 1, 1)
	for range eventsMax + 10 {
		d.addEvent("kind", "subject", strings.Repeat("x", reasonMax+1))
	}
	for range configsMax + 10 {
		d.addConfig("reason", nil, nil)
	}
	s, _ := d.finish()
	if len(s.Events) != eventsMax || s.Events[0].ID != 11 || len(s.Events[0].Reason) != reasonMax {
		t.Errorf("%d events are stored from ID %d on, want eventsMax from ID 11 on, with truncated reasons", len(s.Events), s.Events[0].ID)
	}
	if len(s.Configs) != configsMax || s.Configs[0].Num != 11 {
		t.Errorf("%d configs are stored from number %d on, want configsMax from number 11 on", len(s.Configs), s.Configs[0].Num)
	}
	var forgotten *ForgottenConfigError
	if _, err := s.Query(10); !errors.As(err, &forgotten) || forgotten.Oldest != 11 {
		t.Errorf("the query for the deleted config 10 returned %v, want a ForgottenConfigError", err)
	}
	if c, err := s.Query(11); err != nil || c.Num != 11 {
		t.Errorf("the query for config 11 returned %v, %v; want that config", c, err)
	}
	if c, err := s.Query(0); err != nil || c.Num != configsMax+10 {
		t.Errorf("the query for the latest config returned %v, %v; want the one that was added last", c, err)
	}
	if _, err := s.Query(configsMax + 11); !errors.Is(err, ErrNoConfig) {
		t.Errorf("the query for a future config returned %v, want ErrNoConfig", err)
	}
}

// drawCommand draws a valid or invalid command for a state.
func drawCommand(t *rapid.T, s *State) Command {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f"})
	node := rapid.Custom(func(t *rapid.T) raft.NodeID { return raft.NodeID(rapid.Uint64Range(0, 7).Draw(t, "node")) })
	group := rapid.Custom(func(t *rapid.T) raft.GroupID { return raft.GroupID(rapid.Uint64Range(0, 6).Draw(t, "group")) })
	members := func() []shardmap.Member {
		return rapid.SliceOfN(rapid.Custom(func(t *rapid.T) shardmap.Member {
			return shardmap.Member{Replica: raft.ReplicaID(rapid.Uint64Range(0, 5).Draw(t, "replica")), Node: node.Draw(t, "at"), Learner: rapid.Bool().Draw(t, "learner")}
		}), 0, 4).Draw(t, "members")
	}
	shard := rapid.Custom(func(t *rapid.T) shardmap.ShardID { return shardmap.ShardID(rapid.Uint64Range(0, 20).Draw(t, "shard")) })
	move := rapid.Custom(func(t *rapid.T) OperationID {
		return OperationID(rapid.Uint64Range(0, uint64(s.LastOperation)+1).Draw(t, "move"))
	})
	switch rapid.IntRange(0, 15).Draw(t, "command") {
	case 0:
		return initCommand(rapid.SampledFrom([]uint64{1, 16, 300, 1024}).Draw(t, "shards"), rapid.Uint64Range(0, 4).Draw(t, "replicas"), rapid.Uint64Range(1, 5).Draw(t, "groups"))
	case 1, 2:
		r := registrationOf(name.Draw(t, "name"))
		r.Addr = fmt.Sprint(r.Addr, rapid.IntRange(0, 2).Draw(t, "port"))
		r.Zone = rapid.SampledFrom([]string{"", "z1", "z2"}).Draw(t, "zone")
		if s.Has(protocol.Level2) {
			return Register{Registration: r, Highest: rapid.Uint32Range(1, 3).Draw(t, "highest")}
		}
		return Register{Registration: r}
	case 3:
		return Finish{Operation: OperationID(rapid.Uint64Range(0, uint64(s.LastOperation)+1).Draw(t, "op")), Done: rapid.Bool().Draw(t, "done"), Detail: "detail"}
	case 4:
		return Observe{Group: group.Draw(t, "group"), Epoch: rapid.Uint64Range(0, 6).Draw(t, "epoch"), Members: members()}
	case 5:
		return Prefer{Group: group.Draw(t, "group"), Node: node.Draw(t, "node")}
	case 6:
		body := rapid.SampledFrom([]Body{
			SetNodeState{node.Draw(t, "node"), shardmap.NodeState(rapid.IntRange(0, 3).Draw(t, "state"))},
			Birth{group.Draw(t, "group"), 1},
			TransferLeader{group.Draw(t, "group"), rapid.Uint64Range(0, 3).Draw(t, "epoch"), node.Draw(t, "node")},
			ChangeMembership{Group: group.Draw(t, "group"), Epoch: rapid.Uint64Range(0, 3).Draw(t, "epoch"), Members: members()},
			StartMove{shard.Draw(t, "shard"), group.Draw(t, "from"), group.Draw(t, "to"), shardmap.Generation(rapid.Uint64Range(0, 3).Draw(t, "generation"))},
		}).Draw(t, "body")
		return Commit{Operations: []Operation{{Body: body, Reason: "drawn"}}}
	case 7:
		return OrderMove{Shard: shard.Draw(t, "shard"), To: group.Draw(t, "to")}
	case 8:
		return CancelMove{Move: move.Draw(t, "move")}
	case 9:
		return ReportMove{Move: move.Draw(t, "move"), State: MoveState(rapid.IntRange(0, 4).Draw(t, "state")), Pause: 5, Bytes: 7}
	case 11:
		return RaiseLevel{Level: rapid.Uint32Range(2, 3).Draw(t, "level"), Nodes: rapid.SliceOfDistinct(node, rapid.ID).Draw(t, "prepared")}
	case 12:
		return RemoveNode{Node: node.Draw(t, "node")}
	case 10:
		return StallMove{Move: move.Draw(t, "move"), Stalled: rapid.Bool().Draw(t, "stalled")}
	}
	return Commit{Operations: Plan(s, allUp(s))}
}

// For any sequence of commands, the stored records restore the same state, a second replica reaches the same state,
// and the invariants hold.
func TestRestoredEqualsApplied(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records := newMemoryRecords()
		s, twin := new(State), new(State)
		for i := range rapid.IntRange(1, 40).Draw(t, "entries") {
			var encoded [][]byte
			for range rapid.IntRange(1, 3).Draw(t, "commands") {
				encoded = append(encoded, EncodeCommand(drawCommand(t, s)))
			}
			before := s
			index, stamp := raft.Index(i+1), int64(rapid.IntRange(0, 5000).Draw(t, "stamp"))
			results, twinResults := make([]any, len(encoded)), make([]any, len(encoded))
			s = applyStored(t, s, records, index, stamp, encoded, results)
			twin = applyStored(t, twin, newMemoryRecords(), index, stamp, encoded, twinResults)
			if !reflect.DeepEqual(results, twinResults) {
				t.Fatalf("two replicas got different results for the same entry: %v and %v", results, twinResults)
			}
			checkState(t, before, s)
		}
		restored, err := Restore(records)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(encodedState(s), encodedState(restored)) {
			t.Fatalf("the restored state\n%+v\ndiffers from the applied state\n%+v", restored, s)
		}
		if !slices.Equal(encodedState(s), encodedState(twin)) {
			t.Fatal("two replicas with the same log differ")
		}
		if !mapsEqual(s.Map(), restored.Map()) {
			t.Fatal("the maps differ")
		}
	})
}

// applyStored applies an entry, and fails the test if it cannot be decoded.
func applyStored(t interface{ Fatal(...any) }, s *State, w RecordWriter, index raft.Index, stamp int64, encoded [][]byte, results []any) *State {
	next, err := s.ApplyEntry(w, index, stamp, encoded, results)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

func mapsEqual(a, b *shardmap.Map) bool { return fmt.Sprintf("%+v", a) == fmt.Sprintf("%+v", b) }

// checkState checks the invariants that hold after every entry.
func checkState(t *rapid.T, before, s *State) {
	hasEarlierTime := !s.Has(protocol.Level2) && s.Time < before.Time
	if s.LastNode < before.LastNode || s.LastGroup < before.LastGroup || s.LastOperation < before.LastOperation ||
		s.LastEvent < before.LastEvent || s.Revision < before.Revision || s.Level < before.Level || hasEarlierTime {
		t.Fatal("an id, the level or the time went back")
	}
	if before.Initialised() && before.ClusterID != s.ClusterID {
		t.Fatal("an entry has changed the cluster ID")
	}
	for _, n := range before.Nodes {
		if current, ok := s.node(n.ID); !ok || current.RandomID != n.RandomID {
			t.Fatalf("node %d has disappeared, or its random ID has changed", n.ID)
		}
	}
	names := make(map[string]bool)
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeRemoved && names[n.Name] {
			t.Fatalf("two nodes have the name %q", n.Name)
		}
		names[n.Name] = true
	}
	hasOperation := make(map[raft.GroupID]bool)
	for _, o := range s.Operations {
		id, _ := o.Group()
		if hasOperation[id] {
			t.Fatalf("two operations are pending on group %d", id)
		}
		hasOperation[id] = true
	}
	for _, g := range s.Groups {
		if old, ok := before.Group(g.ID); ok && (g.Epoch < old.Epoch || g.LastReplica < old.LastReplica || (old.Born && !g.Born)) {
			t.Fatalf("group %d went back from %+v to %+v", g.ID, old, g)
		}
	}
	if s.Revision == before.Revision && s.Initialised() && before.Initialised() && !mapsEqual(before.Map(), s.Map()) {
		t.Fatal("the map changed without its revision")
	}
}
