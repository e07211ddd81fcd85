package topology

import (
	"encoding/binary"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// everyCommand returns an example of each command and each operation, with all fields set.
func everyCommand() []Command {
	r := Registration{"r", "n", "z", "a:1", "g:2", "s:3", "h:4", "v5"}
	members := []shardmap.Member{{Replica: 1, Node: 2, First: true}, {Replica: 3, Node: 4, Learner: true, Gone: true}}
	return []Command{
		Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, ReplaceAfter: 70_000, First: r},
		AddGroups{Groups: []NewGroup{{Nodes: []raft.NodeID{1, 2, 300}, Preferred: 2}, {Nodes: []raft.NodeID{4}}}, Config: 300},
		RemoveGroup{Group: 1 << 40},
		DrainNode{Node: 7, Back: true},
		RemoveNode{Node: 300},
		RecoverGroup{Group: 300, Node: 1 << 40, Replica: 7},
		Register{ClusterID: "c", Node: 7, Registration: r},
		Commit{},
		Commit{Applied: 1 << 40, Scene: []byte("scene")},
		Commit{Operations: []Operation{
			{ID: 1, At: -5, Reason: "why", Body: CreateGroups{Groups: []NewGroup{{Nodes: []raft.NodeID{1, 2}, Preferred: 2}}, Owners: []uint64{0, 1, 300}}},
			{ID: 2, Reason: "", Body: SetNodeState{Node: 3, State: shardmap.NodeDown}},
			{ID: 3, Body: Birth{Group: 4, Generation: 5}},
			{ID: 4, Body: TransferLeader{Group: 5, Epoch: 6, To: 7}},
			{ID: 5, Body: StartMove{Shard: 300, From: 2, To: 3, Generation: 9}},
			{ID: 6, Body: DestroyGroup{Group: 9}},
			{ID: 7, Body: SetPreferred{Group: 9, Node: 300}},
			{ID: 8, Body: Reassign{Config: 4, Shards: []Reassigned{{Shard: 3, To: 2}, {Shard: 700, To: 5}}, Expected: Expectation{Group: 2, Weight: 1 << 40}}},
			{ID: 12, Body: Rebalance{Config: 4, Add: []NewGroup{{Nodes: []raft.NodeID{1}, Preferred: 1}}, Remove: []raft.GroupID{300}, Shards: []Reassigned{{Shard: 3, To: 2}}}},
			{ID: 10, Body: Recover{Group: 3, Node: 300, Replica: 4, Epoch: 1 << 40, Floor: 9}},
			{ID: 11, Body: Settle{Group: 300}},
			{ID: 9, Decision: 77, Body: NoteEffect{Config: 4, Has: 1 << 33, Others: 5}},
			{ID: 1 << 60, At: 1 << 40, Body: ChangeMembership{Group: 1 << 50, Epoch: 9, Members: members, Added: 1}},
		}},
		Finish{Operation: 9, Done: true, Detail: "d"},
		TakeOver{ClusterID: "new", From: "old", Floor: 1 << 40},
		ReportShards{Operation: 9, Epoch: 300, Shards: []Claim{{Shard: 300, Generation: 4, Serves: true}, {Shard: 2}}},
		AdoptGroup{Group: 300, Epoch: 5, Members: members},
		ReportPasses{Passes: []Pass{{Group: 300, Began: 1 << 40, Next: "key", Bytes: 1 << 33}}, Verified: 1 << 39},
		ReportDispute{Group: 300, Shards: []uint64{1, 300}},
		ReportFindings{Node: 300, Findings: []Finding{{Number: 1 << 40, Time: 5, Kind: "damage-found", Node: 2, Group: 3, Text: "text"}}},
		RemakeShard{Shard: 300},
		MoveShards{Shards: []Reassigned{{Shard: 3, To: 2}, {Shard: 700}}},
		DrainNodes{Nodes: []raft.NodeID{2, 300}, Back: true},
		MoveReplica{Group: 300, From: 2, To: 1 << 40},
		UnpinReplicas{Group: 300},
		MaintainNode{Node: 300, For: time.Hour, End: true},
		RemakeShards{Shards: []shardmap.ShardID{0, 300}},
		PauseMoves{For: time.Hour},
		ResumeMoves{},
		CancelAllMoves{For: time.Minute},
		ExpireHolds{Now: 1 << 40},
		Commit{Operations: []Operation{{Body: BeginMoves{Moves: []OperationID{7}}}, {Body: YieldMoves{Moves: []OperationID{8, 9}}}}},
		Commit{Operations: []Operation{{Body: HoldCopies{Held: true, Moves: []OperationID{7}, Replicas: []raft.ReplicaKey{{Group: 2, Replica: 4}}}}}},
		SetSpeed{Node: 300, Speed: Slow, Own: 3e8, Best: 2e6},
		ReportAbsence{Node: 300},
		ReportFailures{Node: 300, Failures: []Failure{{Number: 1 << 40, Age: 1 << 35, Cause: "a crash"}, {Number: 2, Severe: true}}},
		EndProbation{Node: 300, Number: 1 << 40},
		StallMove{Move: 300, Stalled: true},
		Observe{Group: 1, Epoch: 2, Members: members},
		Prefer{Group: 3, Node: 4},
		OrderMove{Shard: 70_000, To: 3},
		FinishMove{Move: 1 << 40},
		CancelMove{Move: 1 << 40},
		ReportMove{Move: 7, State: MoveFailed, Pause: 1500, Bytes: -1},
		RaiseLevel{Level: 300, Nodes: []raft.NodeID{1, 300}, By: "who"},
		Register{ClusterID: "c", Node: 7, Registration: r, Highest: 2},
		Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, ReplaceAfter: 70_000, First: r, Level: 2},
		PutUser{Name: "app", Rules: "on\n~*", BaseRevision: 300, RedactedRules: "on ~*"},
		DeleteUsers{Names: []string{"a", "b"}},
		SetEnforced{On: true},
		Set{Name: SettingLeaderZone, Number: 300, Text: "b"},
		Init{ClusterID: "c", Shards: 1024, Replicas: 3, Groups: 4, First: r, Level: 4, AutoGroups: true},
		NoteRestore{Description: "backup b"},
		MissingRights{Enforcement: true},
		UserOrder{User: "ops", Order: OrderMove{Shard: 7, To: 3}},
		UserOrder{User: "ops", Host: "10.0.0.1", Order: OrderMove{Shard: 7, To: 3}},
		clearOf("ops", "user:", 7, 300),
		Once{ID: 1 << 63, After: 300, Subject: "s", Note: []byte{1}, Order: UserOrder{User: "ops", Order: SetEnforced{}}},
		Once{ID: 5, After: 300, Note: []byte{1}, Refused: true},
	}
}

func TestCommandsRoundTrip(t *testing.T) {
	for _, c := range everyCommand() {
		encoded := EncodeCommand(c)
		decoded, err := DecodeCommand(encoded)
		if err != nil || !reflect.DeepEqual(c, decoded) {
			t.Errorf("encoding and decoding %+v returned %+v, %v; want the same command", c, decoded, err)
		}
		for cut := range encoded {
			if _, err := DecodeCommand(encoded[:cut]); err == nil {
				t.Errorf("%T cut to %d of %d bytes was read", c, cut, len(encoded))
			}
		}
		if _, err := DecodeCommand(append(encoded, 0)); err == nil {
			t.Errorf("%T with a byte too many was read", c)
		}
	}
}

func TestDrawnCommandsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := new(State)
		s, _, _ = apply(s, 1, 1, []Command{initCommand(16, 1, 2), Register{Registration: registrationOf("b")}})
		c := drawCommand(t, s)
		redecoded, err := DecodeCommand(EncodeCommand(c))
		if err != nil || !reflect.DeepEqual(EncodeCommand(redecoded), EncodeCommand(c)) {
			t.Fatalf("encoding and decoding %+v returned %+v, %v; want the same command", c, redecoded, err)
		}
	})
}

func FuzzDecodeCommand(f *testing.F) {
	for _, c := range everyCommand() {
		f.Add(EncodeCommand(c))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := DecodeCommand(b)
		if err != nil {
			return
		}
		redecoded, err := DecodeCommand(EncodeCommand(c))
		if err != nil && len(b) < reasonMax {
			t.Fatalf("%+v cannot be read again: %v", c, err)
		}
		if err == nil && len(b) < reasonMax && !reflect.DeepEqual(c, redecoded) {
			t.Fatalf("encoding and decoding %+v returned %+v, want the same command", c, redecoded)
		}
		// Every command that can be decoded can be applied.
		s, _, _ := apply(new(State), 1, 1, []Command{initCommand(16, 1, 2), c, Register{Registration: registrationOf("b")}, c})
		s.Map()
		Plan(s, allUp(s))
	})
}

// FuzzRestored restores a state from arbitrary records, as a snapshot might deliver them. The records are either
// refused, or yield a state that can be queried, planned for and changed.
func FuzzRestored(f *testing.F) {
	validRecords := newMemoryRecords()
	s := new(State)
	for i, c := range bringUpCommands(f) {
		s = applyStored(f, s, validRecords, raft.Index(i+1), 1, [][]byte{EncodeCommand(c)}, make([]any, 1))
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
		for len(b) >= recordKeySize+2 {
			n := min(int(binary.BigEndian.Uint16(b[recordKeySize:])), len(b)-recordKeySize-2)
			records.Set(b[:recordKeySize], b[recordKeySize+2:recordKeySize+2+n])
			b = b[recordKeySize+2+n:]
		}
		s, err := Restore(records)
		if err != nil {
			return
		}
		s.Map()
		s.Removed(raft.ReplicaKey{Group: 2, Replica: 1})
		Plan(s, allUp(s))
		for _, c := range []Command{Register{Registration: registrationOf("b")}, Observe{Group: 2, Epoch: 9, Members: []shardmap.Member{{Replica: 1, Node: 1}}}} {
			s, _, _ = apply(s, s.Revision+1, 10, []Command{c})
		}
	})
}
