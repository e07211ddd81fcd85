package topology_test

import (
	"encoding/binary"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// everyCommand returns an example of each command and each operation, with all fields set.
func everyCommand() []topology.Command {
	r := topology.Registration{RandomID: "r", Name: "n", Zone: "z", Addr: "a:1", GossipAddr: "g:2", RespAddr: "s:3", HTTPAddr: "h:4", Version: "v5"}
	members := []shardmap.Member{{Replica: 1, Node: 2, First: true}, {Replica: 3, Node: 4, Learner: true, Gone: true}}
	return []topology.Command{
		topology.Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, ReplaceAfter: 70_000, First: r},
		topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 300}, Preferred: 2}, {Nodes: []raft.NodeID{4}}}, Config: 300},
		topology.RemoveGroup{Group: 1 << 40},
		topology.DrainNode{Node: 7, Back: true},
		topology.RemoveNode{Node: 300},
		topology.RecoverGroup{Group: 300, Node: 1 << 40, Replica: 7},
		topology.Register{ClusterID: "c", Node: 7, Registration: r},
		topology.Commit{},
		topology.Commit{Applied: 1 << 40, Inputs: []byte("scene")},
		topology.Commit{Operations: []topology.Operation{
			{ID: 1, At: -5, Reason: "why", Body: topology.CreateGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2}, Preferred: 2}}, Owners: []uint64{0, 1, 300}}},
			{ID: 2, Reason: "", Body: topology.SetNodeState{Node: 3, State: shardmap.NodeDown}},
			{ID: 3, Body: topology.Birth{Group: 4, Generation: 5}},
			{ID: 4, Body: topology.TransferLeader{Group: 5, Epoch: 6, To: 7}},
			{ID: 5, Body: topology.StartMove{Shard: 300, From: 2, To: 3, Generation: 9}},
			{ID: 6, Body: topology.DestroyGroup{Group: 9}},
			{ID: 7, Body: topology.SetPreferred{Group: 9, Node: 300}},
			{ID: 8, Body: topology.Reassign{Config: 4, Shards: []topology.Reassigned{{Shard: 3, To: 2}, {Shard: 700, To: 5}}, Expected: topology.Expectation{Group: 2, Weight: 1 << 40}}},
			{ID: 12, Body: topology.Rebalance{Config: 4, Add: []topology.NewGroup{{Nodes: []raft.NodeID{1}, Preferred: 1}},
				Remove: []raft.GroupID{300}, Shards: []topology.Reassigned{{Shard: 3, To: 2}}}},
			{ID: 10, Body: topology.Recover{Group: 3, Node: 300, Replica: 4, Epoch: 1 << 40, Floor: 9}},
			{ID: 11, Body: topology.Settle{Group: 300}},
			{ID: 9, Decision: 77, Body: topology.NoteEffect{Config: 4, Has: 1 << 33, Others: 5}},
			{ID: 1 << 60, At: 1 << 40, Body: topology.ChangeMembership{Group: 1 << 50, Epoch: 9, Members: members, Added: 1}},
		}},
		topology.Finish{Operation: 9, Done: true, Detail: "d"},
		topology.TakeOver{ClusterID: "new", From: "old", Floor: 1 << 40},
		topology.ReportShards{Operation: 9, Epoch: 300, Shards: []topology.Claim{{Shard: 300, Generation: 4, Serves: true}, {Shard: 2}}},
		topology.AdoptGroup{Group: 300, Epoch: 5, Members: members},
		topology.ReportPasses{Passes: []topology.Pass{{Group: 300, Began: 1 << 40, Next: "key", Bytes: 1 << 33}}, Verified: 1 << 39},
		topology.ReportDispute{Group: 300, Shards: []uint64{1, 300}},
		topology.ReportFindings{Node: 300, Findings: []topology.Finding{{Number: 1 << 40, Time: 5, Kind: "damage-found", Node: 2, Group: 3, Text: "text"}}},
		topology.RemakeShard{Shard: 300},
		topology.MoveShards{Shards: []topology.Reassigned{{Shard: 3, To: 2}, {Shard: 700}}},
		topology.DrainNodes{Nodes: []raft.NodeID{2, 300}, Back: true},
		topology.MoveReplica{Group: 300, From: 2, To: 1 << 40},
		topology.UnpinReplicas{Group: 300},
		topology.MaintainNode{Node: 300, For: time.Hour, End: true},
		topology.RemakeShards{Shards: []shardmap.ShardID{0, 300}},
		topology.PauseMoves{For: time.Hour},
		topology.ResumeMoves{},
		topology.CancelAllMoves{For: time.Minute},
		topology.ExpireHolds{Now: 1 << 40},
		topology.Commit{Operations: []topology.Operation{{Body: topology.BeginMoves{Moves: []topology.OperationID{7}}},
			{Body: topology.YieldMoves{Moves: []topology.OperationID{8, 9}}}}},
		topology.Commit{Operations: []topology.Operation{{Body: topology.HoldCopies{Held: true, Moves: []topology.OperationID{7}, Replicas: []raft.ReplicaKey{{Group: 2, Replica: 4}}}}}},
		topology.SetSpeed{Node: 300, Speed: topology.Slow, Own: 3e8, Best: 2e6},
		topology.ReportAbsence{Node: 300},
		topology.ReportFailures{Node: 300, Failures: []topology.Failure{{Number: 1 << 40, Age: 1 << 35, Cause: "a crash"}, {Number: 2, Severe: true}}},
		topology.EndProbation{Node: 300, Number: 1 << 40},
		topology.StallMove{Move: 300, Stalled: true},
		topology.Observe{Group: 1, Epoch: 2, Members: members},
		topology.Prefer{Group: 3, Node: 4},
		topology.OrderMove{Shard: 70_000, To: 3},
		topology.FinishMove{Move: 1 << 40},
		topology.CancelMove{Move: 1 << 40},
		topology.ReportMove{Move: 7, State: topology.MoveFailed, Pause: 1500, Bytes: -1},
		topology.AddFormerUsers{Digests: []uint64{1, 1 << 63}},
		topology.RememberLocation{Digest: 1 << 63},
		topology.RecoverUsers{Node: 4, Revision: 300, Enforced: true, Users: []shardmap.User{{Name: "ops", Rules: "on", Revision: 7}}, FormerUsers: []uint64{1 << 63}},
		topology.NameCertificates{Node: 300, Names: []string{"n1", ""}},
		topology.RaiseLevel{Level: 9, Protection: topology.Protection{Nodes: []shardmap.NodeCertificate{{Node: 1, Name: "n1"}},
			Users: []topology.PutUser{{Name: "ops", Rules: "on", RedactedRules: "on"}}}},
		topology.RaiseLevel{Level: 300, Nodes: []raft.NodeID{1, 300}, By: "who"},
		topology.Register{ClusterID: "c", Node: 7, Registration: r, Highest: 2},
		topology.Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, ReplaceAfter: 70_000, First: r, Level: 2},
		topology.PutUser{Name: "app", Rules: "on\n~*", BaseRevision: 300, RedactedRules: "on ~*"},
		topology.DeleteUsers{Names: []string{"a", "b"}},
		topology.SetEnforced{On: true},
		topology.Set{Name: topology.SettingLeaderZone, Number: 300, Text: "b"},
		topology.Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, First: r, Level: 4, AutoGroups: true},
		topology.NoteRestore{Description: "backup b"},
		topology.NoteServed{Shard: 7, Move: 1 << 40},
		topology.MissingRights{Enforcement: true},
		topology.UserOrder{User: "ops", Order: topology.OrderMove{Shard: 7, To: 3}},
		topology.UserOrder{User: "ops", Host: "10.0.0.1", Order: topology.OrderMove{Shard: 7, To: 3}},
		clearOf("ops", "user:", 7, 300),
		topology.Once{ID: 1 << 63, After: 300, Subject: "s", Note: []byte{1}, Order: topology.UserOrder{User: "ops", Order: topology.SetEnforced{}}},
		topology.Once{ID: 5, After: 300, Note: []byte{1}, Refused: true},
	}
}

func TestCommandsRoundTrip(t *testing.T) {
	for _, c := range everyCommand() {
		encoded := topology.EncodeCommand(c)
		decoded, err := topology.DecodeCommand(encoded)
		if err != nil || !reflect.DeepEqual(c, decoded) {
			t.Errorf("encoding and decoding %+v returned %+v, %v; want the same command", c, decoded, err)
		}
		for cut := range encoded {
			if _, err := topology.DecodeCommand(encoded[:cut]); err == nil {
				t.Errorf("%T cut to %d of %d bytes was read", c, cut, len(encoded))
			}
		}
		if _, err := topology.DecodeCommand(append(encoded, 0)); err == nil {
			t.Errorf("%T with a byte too many was read", c)
		}
	}
}

func TestDrawnCommandsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := new(topology.State)
		s, _ = topology.Apply(s, 1, 1, []topology.Command{topologytest.InitCommand(16, 1, 2), topology.Register{Registration: topologytest.RegistrationOf("b")}})
		c := drawCommand(t, s)
		redecoded, err := topology.DecodeCommand(topology.EncodeCommand(c))
		if err != nil || !reflect.DeepEqual(topology.EncodeCommand(redecoded), topology.EncodeCommand(c)) {
			t.Fatalf("encoding and decoding %+v returned %+v, %v; want the same command", c, redecoded, err)
		}
	})
}

func FuzzDecodeCommand(f *testing.F) {
	for _, c := range everyCommand() {
		f.Add(topology.EncodeCommand(c))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := topology.DecodeCommand(b)
		if err != nil {
			return
		}
		redecoded, err := topology.DecodeCommand(topology.EncodeCommand(c))
		if err != nil && len(b) < topology.ReasonMax {
			t.Fatalf("%+v cannot be read again: %v", c, err)
		}
		if err == nil && len(b) < topology.ReasonMax && !reflect.DeepEqual(c, redecoded) {
			t.Fatalf("encoding and decoding %+v returned %+v, want the same command", c, redecoded)
		}
		// Every command that can be decoded can be applied.
		s, _ := topology.Apply(new(topology.State), 1, 1, []topology.Command{topologytest.InitCommand(16, 1, 2), c, topology.Register{Registration: topologytest.RegistrationOf("b")}, c})
		s.Map()
		planner.Plan(s, topologytest.AllUp(s))
	})
}

// FuzzRestored restores a state from arbitrary records, as a snapshot might deliver them. The records are either
// refused, or yield a state that can be queried, planned for and changed.
func FuzzRestored(f *testing.F) {
	validRecords := newMemoryRecords()
	s := new(topology.State)
	for i, c := range topologytest.BringUpCommands(f, planner.Plan) {
		s = applyStored(f, s, validRecords, raft.Index(i+1), 1, [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
	}
	var allRecords []byte
	for ok := validRecords.First(); ok; ok = validRecords.Next() {
		record := append([]byte(nil), validRecords.Key()...)
		record = binary.BigEndian.AppendUint16(record, uint16(len(validRecords.Value())))
		record = append(record, validRecords.Value()...)
		f.Add(record)
		allRecords = append(allRecords, record...)
	}
	f.Add(allRecords)
	f.Fuzz(func(t *testing.T, b []byte) {
		records := newMemoryRecords()
		for len(b) >= topology.RecordKeySize+2 {
			n := min(int(binary.BigEndian.Uint16(b[topology.RecordKeySize:])), len(b)-topology.RecordKeySize-2)
			records.Set(b[:topology.RecordKeySize], b[topology.RecordKeySize+2:topology.RecordKeySize+2+n])
			b = b[topology.RecordKeySize+2+n:]
		}
		s, err := topology.Restore(records)
		if err != nil {
			return
		}
		s.Map()
		s.Removed(raft.ReplicaKey{Group: 2, Replica: 1})
		planner.Plan(s, topologytest.AllUp(s))
		for _, c := range []topology.Command{topology.Register{Registration: topologytest.RegistrationOf("b")},
			topology.Observe{Group: 2, Epoch: 9, Members: []shardmap.Member{{Replica: 1, Node: 1}}}} {
			s, _ = topology.Apply(s, s.Revision+1, 10, []topology.Command{c})
		}
	})
}
