package topology

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// applyAt applies a command with a time stamp.
func (r *testCluster) applyAt(stamp time.Duration, c Command) any {
	r.index++
	next, answers, _ := apply(r.state, r.index, stamp.Milliseconds(), []Command{c})
	r.state = next
	return answers[0]
}

// restored returns the state as a node has it after a restart, or after it has received a snapshot.
func (r *testCluster) restored(t testing.TB) *State {
	t.Helper()
	records := newMemoryRecords()
	for _, key := range recordKeysOf(r.state) {
		if value, ok := r.state.record(key); ok {
			records.Set(key.encode(), value)
		}
	}
	s, err := Restore(records)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func recordKeysOf(s *State) []recordKey {
	keys := []recordKey{{kind: recordMeta}, {kind: recordLost}, {kind: recordLevel}, {kind: recordHolds}, {kind: recordEarlierPins}}
	for _, n := range s.Nodes {
		keys = append(keys, recordKey{recordNode, uint64(n.ID)})
	}
	for _, g := range s.Groups {
		keys = append(keys, recordKey{recordGroup, uint64(g.ID)})
	}
	for page := range (len(s.Shards) + shardsPerPage - 1) / shardsPerPage {
		keys = append(keys, recordKey{recordShards, uint64(page)})
	}
	for _, c := range s.Configs {
		keys = append(keys, recordKey{recordConfig, uint64(c.Num)})
	}
	for _, m := range s.Moves {
		keys = append(keys, recordKey{recordMove, uint64(m.ID)})
	}
	for _, doubt := range s.Doubts {
		keys = append(keys, recordKey{recordDoubt, uint64(doubt.Group)})
	}
	return keys
}

func TestRaiseLevel(t *testing.T) {
	r := afterBringUp(t)
	revision, nodes := r.state.Revision, []raft.NodeID{1, 2, 3, 4}
	if m := r.state.Map(); r.state.FeatureLevel() != 1 || m.Level > 1 {
		t.Fatalf("a cluster of the first release has level %d, in the map %d", r.state.FeatureLevel(), m.Level)
	}
	if _, stored := r.state.record(recordKey{kind: recordLevel}); stored {
		t.Error("level 1 has a record: nodes of the first release cannot read it")
	}
	r.wantRefusal(t, RaiseLevel{Level: 2, Nodes: nodes[:3]}, "node 4 (d)")
	r.wantRefusal(t, RaiseLevel{Level: 1, Nodes: nodes}, "already")
	if r.state.Has(protocol.Level2) || r.state.Revision != revision {
		t.Fatal("a refused command had an effect")
	}
	r.mustApply(t, RaiseLevel{Level: 2, Nodes: nodes, By: "the operator"})
	r.wantRefusal(t, RaiseLevel{Level: 2, Nodes: nodes}, "already")
	if m := r.state.Map(); m.Level != 2 || m.Revision <= uint64(revision) {
		t.Errorf("the map has level %d in revision %d, before it was %d", m.Level, m.Revision, revision)
	}
	if e := r.state.Events[len(r.state.Events)-1]; e.Kind != "raise-level" || !strings.Contains(e.Reason, "from feature level 1 to 2, by the operator") {
		t.Errorf("the last event is %+v, want a raise-level event that names the levels and the operator", e)
	}
	if got := r.restored(t); got.Level != 2 {
		t.Errorf("after a restart the level is %d", got.Level)
	}
	if _, err := CheckExplained(r.state, allUp(r.state), 0); err != nil {
		t.Error(err)
	}
}

// A removed node does not block an upgrade, because it can no longer be asked.
func TestARemovedNodeDoesNotCount(t *testing.T) {
	r := afterBringUp(t)
	r.mustApply(t, Register{Registration: registrationOf("e")})
	r.wantRefusal(t, RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}}, "node 5 (e)")
	r.mustApply(t, RemoveNode{Node: 5})
	r.mustApply(t, RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
}

func TestAClusterCanBeginAtALevel(t *testing.T) {
	r := newTestCluster()
	c := initCommand(16 /* shards */, 3 /* replicas */, 2 /* groups */)
	c.Level = 2
	r.mustApply(t, c)
	if r.state.FeatureLevel() != 2 || r.restored(t).Level != 2 {
		t.Errorf("it begins at %d, after a restart at %d", r.state.FeatureLevel(), r.restored(t).Level)
	}
}

// A node that a dry run adds supports the level of the cluster.
func TestForeseeANodeAtEachLevel(t *testing.T) {
	r := afterBringUp(t)
	for _, raise := range []Command{nil, RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}}} {
		if raise != nil {
			r.mustApply(t, raise)
		}
		if _, err := Foresee(t.Context().Err, r.state, allUp(r.state), WhatIf{Add: []string{"z"}}); err != nil {
			t.Errorf("at level %d, a dry run that adds a node failed: %v", r.state.FeatureLevel(), err)
		}
	}
}

// A cluster at level 2 never has a member that supports only level 1. The test interleaves registrations of old and new
// nodes with attempts to raise the level. The leader's survey of the members and its proposal are separate steps.
func TestNoOldNodeAtALevel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newTestCluster()
		r.apply(initCommand(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		// isOldRelease records whether each node, by random ID, currently runs an old release.
		isOldRelease := make(map[string]bool)
		// surveyed holds the members at the leader's last survey. It is nil if one of them was old.
		var surveyed []raft.NodeID
		// unproposed holds the registrations that have been checked but not yet proposed.
		var unproposed []Register
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				// A node starts with any release, and the leader checks it.
				c := Register{Registration: registrationOf(rapid.SampledFrom([]string{"b", "c", "d", "e"}).Draw(t, "name"))}
				isOld := rapid.Bool().Draw(t, "old")
				if r.state.Has(protocol.Level2) {
					c.Highest = map[bool]uint32{true: 1, false: 2}[isOld]
				}
				if _, _, err := r.state.CheckRegister(c); err == nil {
					if _, known := r.state.byRandomID(c.RandomID); known && isOld && surveyed != nil {
						// The survey has marked the node's files with the new level, so an old build cannot open them.
						continue
					}
					isOldRelease[c.RandomID] = isOld
					unproposed = append(unproposed, c)
				}
			case 1, 2:
				if len(unproposed) > 0 {
					r.apply(unproposed[0])
					unproposed = unproposed[1:]
				}
			case 3:
				// The leader asks all members for their levels, and has them mark their files with the new one.
				surveyed = nil
				for _, n := range r.state.Nodes {
					if isOldRelease[n.RandomID] {
						surveyed = nil
						break
					}
					surveyed = append(surveyed, n.ID)
				}
			case 4:
				if surveyed != nil {
					r.apply(RaiseLevel{Level: 2, Nodes: surveyed})
				}
			}
			for _, n := range r.state.Nodes {
				if r.state.Has(protocol.Level2) && isOldRelease[n.RandomID] {
					t.Fatalf("node %s is a member at level 2, and does not support it", n.Name)
				}
			}
		}
	})
}

// All clocks are two hours ahead, and are then corrected. The state's time follows them back only from level 2 on.
func TestTimeFollowsClocksBack(t *testing.T) {
	const ahead = 2 * time.Hour
	for level := uint32(1); level <= 2; level++ {
		r := afterBringUp(t)
		if level == 2 {
			r.mustApply(t, RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
		}
		now := time.Duration(r.state.Time) * time.Millisecond
		r.applyAt(now+ahead, Commit{Operations: []Operation{{Body: SetNodeState{3, shardmap.NodeDown}}}})
		if n, _ := r.state.node(3); n.State != shardmap.NodeDown {
			t.Fatalf("node 3 is %+v, want it down", n)
		}
		r.applyAt(now+ahead-500*time.Millisecond, Prefer{Group: 2, Node: 2})
		if r.state.Time != (now + ahead).Milliseconds() {
			t.Errorf("level %d: the clock of another leader set the time back", level)
		}
		events := len(r.state.Events)
		r.applyAt(now+time.Second, Finish{})
		n, _ := r.state.node(3)
		if level == 1 {
			if r.state.Time != (now+ahead).Milliseconds() || len(r.state.Events) != events {
				t.Error("at level 1 the time ran backwards")
			}
			continue
		}
		want := (now + time.Second).Milliseconds()
		if r.state.Time != want || n.Since != want {
			t.Errorf("the time is %d and node 3 is down since %d, want %d", r.state.Time, n.Since, want)
		}
		if e := r.state.Events[len(r.state.Events)-1]; e.Kind != "clocks-set-back" || !strings.Contains(e.Reason, "1h59m59s") {
			t.Errorf("the last event is %+v, want a clocks-set-back event with the difference", e)
		}
	}
}

// After the clocks are set back, no time lies in the future, and no move has a negative duration.
func TestMovesWhenClocksAreSetBack(t *testing.T) {
	r := afterBringUp(t)
	r.mustApply(t, RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
	now := time.Duration(r.state.Time) * time.Millisecond
	assignment := r.state.Shards[0]
	to := raft.GroupID(2 + 3 - assignment.Group)
	ordered, ok := r.applyAt(now+time.Hour, OrderMove{Shard: 0, To: to}).(Ordered)
	if !ok || ordered.Move == 0 {
		t.Fatalf("the move was not ordered: %+v", ordered)
	}
	r.applyAt(now+time.Minute, ReportMove{Move: ordered.Move, State: MoveDone, Bytes: 1})
	m, _ := r.state.Move(ordered.Move)
	if m.State != MoveDone || m.Started > m.Ended || m.Turn > m.Ended || m.Ended > r.state.Time {
		t.Errorf("at the time %d the move is %+v, want it done, with its times in order and none in the future", r.state.Time, m)
	}
	if _, err := CheckExplained(r.state, allUp(r.state), 0); err != nil {
		t.Error(err)
	}
}

// The config group is recovered from a state without data groups. It adopts two groups, and one of them is removed.
func TestRecoveredFromBeforeTheFirstConfig(t *testing.T) {
	for _, raiseWhen := range []string{"never", "at first", "at last"} {
		t.Run("level 2 "+raiseWhen, func(t *testing.T) {
			r := newTestCluster()
			r.mustApply(t, initCommand(16 /* shards */, 1 /* replicas */, 2 /* groups */))
			raiseCmd := RaiseLevel{Level: 2, Nodes: []raft.NodeID{1}}
			if raiseWhen == "at first" {
				r.mustApply(t, raiseCmd)
			}
			r.mustApply(t, TakeOver{ClusterID: "new", From: "cluster"})
			firstGroup := raft.GroupID(r.state.Lost.Groups.After + 1)
			for i := range raft.GroupID(2) {
				r.mustApply(t, AdoptGroup{Group: firstGroup + i, Epoch: 1, Members: []shardmap.Member{{Replica: 1, Node: 1}}})
			}
			r.mustApply(t, RemoveGroup{Group: firstGroup})
			Plan(r.state, allUp(r.state))
			r.state = r.restored(t)
			for _, shard := range []shardmap.ShardID{0, 15} {
				if _, err := ExplainShard(r.state, allUp(r.state), shard); err != nil {
					t.Error(err)
				}
				r.apply(OrderMove{Shard: shard, To: firstGroup + 1})
			}
			r.apply(AddGroups{Groups: []NewGroup{{Nodes: []raft.NodeID{1}}}})
			if raiseWhen == "never" {
				return
			}
			if raiseWhen == "at last" {
				r.mustApply(t, raiseCmd)
			}
			r.settle(t, firstGroup)
			for i, assignment := range r.state.Shards {
				if owner := r.state.Config().Owners[i]; assignment.Group != owner || assignment.Group == firstGroup {
					t.Errorf("shard %d is at group %d and assigned to %d", i, assignment.Group, owner)
				}
			}
			if _, exists := r.state.Group(firstGroup); exists {
				t.Error("the group was never removed")
			}
		})
	}
}

// settle carries out plans until nothing is left to plan. The two adopted groups hold alternate shards.
func (r *testCluster) settle(t *testing.T, firstGroup raft.GroupID) {
	t.Helper()
	for range 200 {
		for _, o := range slices.Clone(r.state.Operations) {
			switch b := o.Body.(type) {
			case Settle:
				report := ReportShards{Operation: o.ID, Epoch: 1}
				for i, assignment := range r.state.Shards {
					isFirstOwner := assignment.Group == 0 && firstGroup+raft.GroupID(i%2) == b.Group
					if assignment.Group == b.Group || isFirstOwner {
						report.Shards = append(report.Shards, Claim{Shard: shardmap.ShardID(i), Generation: max(1, assignment.Generation), Serves: true})
					}
				}
				r.mustApply(t, report)
			case ChangeMembership:
				r.mustApply(t, Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			default:
				r.mustApply(t, Finish{Operation: o.ID, Done: true})
			}
		}
		for _, m := range r.state.MovesUnderWay() {
			r.mustApply(t, ReportMove{Move: m.ID, State: MoveDone, Bytes: -1})
		}
		observed := allUp(r.state)
		for i := range observed.Groups {
			observed.Groups[i].Leader = 1
		}
		planned := Plan(r.state, observed)
		if len(planned) == 0 && len(r.state.Operations) == 0 && len(r.state.MovingShards()) == 0 {
			return
		}
		r.mustApply(t, Commit{Operations: planned})
	}
	t.Fatal("planning does not converge")
}

// Data of a newer release must not be called "malformed", or an operator would delete good data.
func TestNewerIsNotDamaged(t *testing.T) {
	withTag := func(tag byte) []byte { return []byte{commandVersion, tag, 1, 2, 3} }
	operation := EncodeCommand(Commit{Operations: []Operation{{Body: Settle{Group: 1}}}})
	operation[lastIndexOf(operation, tagSettle)] = 200
	for what, b := range map[string][]byte{"a command": withTag(100), "the last tag": withTag(255), "a version": {commandVersion + 1, 1}, "an operation": operation} {
		_, err := DecodeCommand(b)
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(fmt.Sprint(err), "malformed") {
			t.Errorf("decoding %s of a newer release returned %v, want ErrNewerVersion", what, err)
		}
	}
	s := new(State)
	for what, err := range map[string]error{
		"a record":          s.load(recordKey{kind: 'Z'}.encode(), []byte{recordVersion, 1}),
		"a record's format": s.load(recordKey{kind: recordMeta}.encode(), []byte{recordVersion + 1, 1}),
	} {
		if !errors.Is(err, raft.ErrNewerVersion) || strings.Contains(fmt.Sprint(err), "malformed") {
			t.Errorf("loading %s of a newer release returned %v, want ErrNewerVersion", what, err)
		}
	}
	for what, b := range map[string][]byte{"no tag": withTag(0), "an old version": {commandVersion - 1, 1}, "a cut command": withTag(tagCommit)[:2]} {
		if _, err := DecodeCommand(b); !errors.Is(err, errMalformed) || errors.Is(err, raft.ErrNewerVersion) {
			t.Errorf("decoding a command with %s returned %v, want errMalformed", what, err)
		}
	}
}

// lastIndexOf returns the index of the last occurrence of a byte, or -1.
func lastIndexOf(b []byte, value byte) int {
	for i := len(b) - 1; i >= 0; i-- {
		if b[i] == value {
			return i
		}
	}
	return -1
}
