package topology_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestBringUpCommandsProduceTheRequestedCluster(t *testing.T) {
	r := topologytest.NewCluster()
	for _, c := range topologytest.BringUpCommands(t, planner.Plan) {
		r.Apply(c)
	}
	s := r.State
	if got := s.Config(); got.Num != 1 || len(got.Groups) != 4 || len(got.Owners) != 512 || got.Reason == "" {
		t.Errorf("got config %d with %d groups and the reason %q, want config 1 with 4 groups, 512 shards and a reason", got.Num, len(got.Groups), got.Reason)
	}
	for _, g := range s.DataGroups() {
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
	r := topologytest.NewCluster()
	if got := r.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")}); got != topology.ErrNotInitialised {
		t.Errorf("Register before Init returned %v, want ErrNotInitialised", got)
	}
	if got := r.Apply(topologytest.InitCommand(16, 3, 2)); got != (topology.Registered{ClusterID: "cluster", Node: 1}) {
		t.Fatalf("Init returned %v, want node 1 of the cluster", got)
	}
	before := r.State
	if got := r.Apply(topologytest.InitCommand(32, 1, 1)); got != topology.ErrInitialised {
		t.Errorf("a second Init returned %v, want ErrInitialised", got)
	}
	if r.State.Policy != before.Policy || len(r.State.Shards) != 16 || r.State.Revision != before.Revision {
		t.Error("a refused init changed the state")
	}
}

func TestRegister(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(16, 3, 2))
	first := r.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")})
	if first != (topology.Registered{ClusterID: "cluster", Node: 2}) {
		t.Fatalf("the first Register returned %v, want node 2", first)
	}
	revision := r.State.Revision
	if again := r.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")}); again != first || r.State.Revision != revision {
		t.Errorf("a repeated Register returned %v at revision %d, want the same node and still revision %d", again, r.State.Revision, revision)
	}
	newAddress := topologytest.RegistrationOf("b")
	newAddress.Addr = "elsewhere:7000"
	if again := r.Apply(topology.Register{Node: 2, ClusterID: "cluster", Registration: newAddress}); again != first {
		t.Errorf("Register with a new address returned %v, want the same node as before", again)
	}
	if n, _ := r.State.Map().Node(2); n.Addr != "elsewhere:7000" || r.State.Revision == revision {
		t.Errorf("the map has the address %q at revision %d, want the new address and a new revision", n.Addr, r.State.Revision)
	}
	var taken *topology.NameTakenError
	sameName := topology.Registration{RandomID: "thief", Name: "b", Addr: "x:1"}
	if err, _ := r.Apply(topology.Register{Registration: sameName}).(error); !errors.As(err, &taken) || !strings.Contains(err.Error(), "flotilla node remove b") {
		t.Errorf("another node with the same name: %v", err)
	}
	for name, invalid := range map[string]topology.Register{
		"no random id":    {Registration: topology.Registration{Name: "n", Addr: "x"}},
		"no name":         {Registration: topology.Registration{RandomID: "r", Addr: "x"}},
		"no address":      {Registration: topology.Registration{RandomID: "r", Name: "n"}},
		"long":            {Registration: topology.Registration{RandomID: "r", Name: strings.Repeat("n", 300), Addr: "x"}},
		"other cluster":   {ClusterID: "other", Registration: topologytest.RegistrationOf("e")},
		"unknown node":    {Node: 7, Registration: topologytest.RegistrationOf("e")},
		"not this node":   {Node: 1, Registration: topologytest.RegistrationOf("b")},
		"rename to taken": {Registration: topology.Registration{RandomID: "random-b", Name: "a", Addr: "b:7000"}},
	} {
		if err, refused := r.Apply(invalid).(error); !refused {
			t.Errorf("the invalid registration %s was accepted", name)
		} else if err.Error() == "" {
			t.Errorf("the invalid registration %s was refused with an empty error text", name)
		}
	}
	if len(r.State.Nodes) != 2 || r.State.LastNode != 2 {
		t.Errorf("after the refused registrations, the nodes are %v, want only nodes 1 and 2", r.State.Nodes)
	}
}

func TestRemovedNodeDoesNotReturn(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(16, 3, 2))
	r.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")})
	d := topology.NewDraft(r.State, r.Index+1, 0)
	n, _ := d.Node(2)
	n.State = shardmap.NodeRemoved
	d.PutNode(n)
	r.State, _ = d.Finish()
	if got, _ := r.Apply(topology.Register{Node: 2, Registration: topologytest.RegistrationOf("b")}).(error); !errors.Is(got, topology.ErrNodeRemoved) {
		t.Errorf("registering a removed node returned %v, want ErrNodeRemoved", got)
	}
	fresh := topologytest.RegistrationOf("b")
	fresh.RandomID = "fresh"
	if got := r.Apply(topology.Register{Registration: fresh}); got != (topology.Registered{ClusterID: "cluster", Node: 3}) {
		t.Errorf("registering the removed node's name with a new data directory returned %v, want node 3", got)
	}
	if _, ok := r.State.Map().Node(2); ok {
		t.Error("the map shows a removed node")
	}
}

// Committing the same plan again, as a second leader might, has no effect.
func TestPlanCommittedTwice(t *testing.T) {
	r := topologytest.NewCluster()
	commands := topologytest.BringUpCommands(t, planner.Plan)
	for i, c := range commands {
		commit, isCommit := c.(topology.Commit)
		r.Apply(c)
		if !isCommit {
			continue
		}
		before := r.State
		answer := r.Apply(commit).(topology.Committed)
		for j, err := range answer.Refused {
			if err == nil {
				t.Errorf("command %d: operation %d was accepted twice: %+v", i, j, commit.Operations[j])
			}
		}
		if len(before.Operations) != len(r.State.Operations) || before.Revision != r.State.Revision || before.LastOperation != r.State.LastOperation {
			t.Errorf("command %d: a repeated commit changed the state", i)
		}
	}
}

func TestChangeMembershipIsChecked(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(16, 1, 1))
	for _, name := range []string{"b", "c"} {
		r.Apply(topology.Register{Registration: topologytest.RegistrationOf(name)})
	}
	voter := shardmap.Member{Replica: 1, Node: 1}
	for name, c := range map[string]topology.ChangeMembership{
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
		if got := r.Apply(topology.Commit{Operations: []topology.Operation{{Body: c}}}).(topology.Committed); got.Refused[0] == nil {
			t.Errorf("the invalid membership change %s was accepted", name)
		}
	}
	valid := topology.ChangeMembership{Group: 1, Epoch: 1, Members: []shardmap.Member{voter, {Node: 2, Learner: true}, {Node: 3, Learner: true}}}
	if got := r.Apply(topology.Commit{Operations: []topology.Operation{{Body: valid}}}).(topology.Committed); got.Refused[0] != nil {
		t.Fatalf("a valid membership change was refused: %v", got.Refused[0])
	}
	g, _ := r.State.Group(1)
	want := []shardmap.Member{{Replica: 1, Node: 1, First: true}, {Replica: 2, Node: 2, Learner: true}, {Replica: 3, Node: 3, Learner: true}}
	if !slices.Equal(g.Members, want) {
		t.Errorf("assigned %v, want %v", g.Members, want)
	}
	// A different observed membership ends the operation as refused.
	r.Apply(topology.Observe{Group: 1, Epoch: 4, Members: []shardmap.Member{voter, {Replica: 3, Node: 3}}})
	g, _ = r.State.Group(1)
	last := r.State.Events[len(r.State.Events)-1]
	if len(r.State.Operations) != 0 || g.Epoch != 4 || len(g.Members) != 2 || g.LastReplica != 3 || last.Kind != "change-membership-refused" {
		t.Errorf("the group is %+v, and the last event is %+v; want the observed membership and a refused change", g, last)
	}
	if removed, known := r.State.Removed(raft.ReplicaKey{Group: 1, Replica: 2}); !removed || !known {
		t.Error("replica 2 does not count as removed")
	}
	// An epoch that is not newer changes nothing.
	revision := r.State.Revision
	for _, epoch := range []uint64{3, 4} {
		r.Apply(topology.Observe{Group: 1, Epoch: epoch, Members: []shardmap.Member{voter}})
	}
	if r.State.Revision != revision {
		t.Error("a known epoch changed the state")
	}
	// After a change, no replica starts with the first membership any more.
	first := voter
	first.First = true
	r.Apply(topology.Observe{Group: 1, Epoch: 5, Members: []shardmap.Member{first}})
	if g, ok := r.State.Map().Group(1); !ok || len(g.Members) != 1 || g.First(g.Members[0].Replica).Epoch != 0 {
		t.Errorf("after a membership change, the group is %+v, want one member that is not marked as First", g)
	}
}

func TestBirthOnlyOnce(t *testing.T) {
	r := topologytest.NewCluster()
	for _, c := range topologytest.BringUpCommands(t, planner.Plan) {
		r.Apply(c)
	}
	for _, id := range []raft.GroupID{1, 2, 77} {
		got := r.Apply(topology.Commit{Operations: []topology.Operation{{Body: topology.Birth{Group: id, Generation: 1}}}}).(topology.Committed)
		if got.Refused[0] == nil {
			t.Errorf("a Birth of group %d was accepted", id)
		}
	}
}

// drawCommand draws a valid or invalid command for a state.
func drawCommand(t *rapid.T, s *topology.State) topology.Command {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f"})
	node := rapid.Custom(func(t *rapid.T) raft.NodeID { return raft.NodeID(rapid.Uint64Range(0, 7).Draw(t, "node")) })
	group := rapid.Custom(func(t *rapid.T) raft.GroupID { return raft.GroupID(rapid.Uint64Range(0, 6).Draw(t, "group")) })
	members := func() []shardmap.Member {
		return rapid.SliceOfN(rapid.Custom(func(t *rapid.T) shardmap.Member {
			return shardmap.Member{Replica: raft.ReplicaID(rapid.Uint64Range(0, 5).Draw(t, "replica")), Node: node.Draw(t, "at"), Learner: rapid.Bool().Draw(t, "learner")}
		}), 0, 4).Draw(t, "members")
	}
	shard := rapid.Custom(func(t *rapid.T) shardmap.ShardID { return shardmap.ShardID(rapid.Uint64Range(0, 20).Draw(t, "shard")) })
	move := rapid.Custom(func(t *rapid.T) topology.OperationID {
		return topology.OperationID(rapid.Uint64Range(0, uint64(s.LastOperation)+1).Draw(t, "move"))
	})
	switch rapid.IntRange(0, 15).Draw(t, "command") {
	case 0:
		return topologytest.InitCommand(rapid.SampledFrom([]uint64{1, 16, 300, 1024}).Draw(t, "shards"),
			rapid.Uint64Range(0, 4).Draw(t, "replicas"), rapid.Uint64Range(1, 5).Draw(t, "groups"))
	case 1, 2:
		r := topologytest.RegistrationOf(name.Draw(t, "name"))
		r.Addr = fmt.Sprint(r.Addr, rapid.IntRange(0, 2).Draw(t, "port"))
		r.Zone = rapid.SampledFrom([]string{"", "z1", "z2"}).Draw(t, "zone")
		if s.Has(protocol.Level2) {
			return topology.Register{Registration: r, Highest: rapid.Uint32Range(1, 3).Draw(t, "highest")}
		}
		return topology.Register{Registration: r}
	case 3:
		return topology.Finish{Operation: topology.OperationID(rapid.Uint64Range(0, uint64(s.LastOperation)+1).Draw(t, "op")), Done: rapid.Bool().Draw(t, "done"), Detail: "detail"}
	case 4:
		return topology.Observe{Group: group.Draw(t, "group"), Epoch: rapid.Uint64Range(0, 6).Draw(t, "epoch"), Members: members()}
	case 5:
		return topology.Prefer{Group: group.Draw(t, "group"), Node: node.Draw(t, "node")}
	case 6:
		body := rapid.SampledFrom([]topology.Body{
			topology.SetNodeState{Node: node.Draw(t, "node"), State: shardmap.NodeState(rapid.IntRange(0, 3).Draw(t, "state"))},
			topology.Birth{Group: group.Draw(t, "group"), Generation: 1},
			topology.TransferLeader{Group: group.Draw(t, "group"), Epoch: rapid.Uint64Range(0, 3).Draw(t, "epoch"), To: node.Draw(t, "node")},
			topology.ChangeMembership{Group: group.Draw(t, "group"), Epoch: rapid.Uint64Range(0, 3).Draw(t, "epoch"), Members: members()},
			topology.StartMove{Shard: shard.Draw(t, "shard"), From: group.Draw(t, "from"),
				To: group.Draw(t, "to"), Generation: shardmap.Generation(rapid.Uint64Range(0, 3).Draw(t, "generation"))},
		}).Draw(t, "body")
		return topology.Commit{Operations: []topology.Operation{{Body: body, Reason: "drawn"}}}
	case 7:
		return topology.OrderMove{Shard: shard.Draw(t, "shard"), To: group.Draw(t, "to")}
	case 8:
		return topology.CancelMove{Move: move.Draw(t, "move")}
	case 9:
		return topology.ReportMove{Move: move.Draw(t, "move"), State: topology.MoveState(rapid.IntRange(0, 4).Draw(t, "state")), Pause: 5, Bytes: 7}
	case 11:
		return topology.RaiseLevel{Level: rapid.Uint32Range(2, 3).Draw(t, "level"), Nodes: rapid.SliceOfDistinct(node, rapid.ID).Draw(t, "prepared")}
	case 12:
		return topology.RemoveNode{Node: node.Draw(t, "node")}
	case 10:
		return topology.StallMove{Move: move.Draw(t, "move"), Stalled: rapid.Bool().Draw(t, "stalled")}
	}
	return topology.Commit{Operations: planner.Plan(s, topologytest.AllUp(s))}
}

// For any sequence of commands, the stored records restore the same state, a second replica reaches the same state,
// and the invariants hold.
func TestRestoredEqualsApplied(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records := newMemoryRecords()
		s, twin := new(topology.State), new(topology.State)
		for i := range rapid.IntRange(1, 40).Draw(t, "entries") {
			var encoded [][]byte
			for range rapid.IntRange(1, 3).Draw(t, "commands") {
				encoded = append(encoded, topology.EncodeCommand(drawCommand(t, s)))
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
		restored, err := topology.Restore(records)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(topology.EncodedState(s), topology.EncodedState(restored)) {
			t.Fatalf("the restored state\n%+v\ndiffers from the applied state\n%+v", restored, s)
		}
		if !slices.Equal(topology.EncodedState(s), topology.EncodedState(twin)) {
			t.Fatal("two replicas with the same log differ")
		}
		if !mapsEqual(s.Map(), restored.Map()) {
			t.Fatal("the maps differ")
		}
	})
}

// applyStored applies an entry, and fails the test if it cannot be decoded.
func applyStored(t interface{ Fatal(...any) }, s *topology.State, w topology.RecordWriter, index raft.Index, stamp int64, encoded [][]byte, results []any) *topology.State {
	next, err := s.ApplyEntry(w, index, stamp, encoded, results)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

func mapsEqual(a, b *shardmap.Map) bool { return fmt.Sprintf("%+v", a) == fmt.Sprintf("%+v", b) }

// checkState checks the invariants that hold after every entry.
func checkState(t *rapid.T, before, s *topology.State) {
	hasEarlierTime := !s.Has(protocol.Level2) && s.Time < before.Time
	if s.LastNode < before.LastNode || s.LastGroup < before.LastGroup || s.LastOperation < before.LastOperation ||
		s.LastEvent < before.LastEvent || s.Revision < before.Revision || s.Level < before.Level || hasEarlierTime {
		t.Fatal("an id, the level or the time went back")
	}
	if before.Initialised() && before.ClusterID != s.ClusterID {
		t.Fatal("an entry has changed the cluster ID")
	}
	for _, n := range before.Nodes {
		if current, ok := s.Node(n.ID); !ok || current.RandomID != n.RandomID {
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
