package topology_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// applyAt applies a command with a time stamp.
func applyAt(r *topologytest.Cluster, stamp time.Duration, c topology.Command) any {
	r.Index++
	next, answers := topology.Apply(r.State, r.Index, stamp.Milliseconds(), []topology.Command{c})
	r.State = next
	return answers[0]
}

// restoredState returns the state as a node has it after a restart, or after it has received a snapshot.
func restoredState(r *topologytest.Cluster, t testing.TB) *topology.State {
	t.Helper()
	records := newMemoryRecords()
	for _, key := range topology.RecordKeysOf(r.State) {
		if value, ok := r.State.Record(key); ok {
			records.Set(key.Encode(), value)
		}
	}
	s, err := topology.Restore(records)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRaiseLevel(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	revision, nodes := r.State.Revision, []raft.NodeID{1, 2, 3, 4}
	if m := r.State.Map(); r.State.FeatureLevel() != 1 || m.Level > 1 {
		t.Fatalf("a cluster of the first release has level %d, in the map %d", r.State.FeatureLevel(), m.Level)
	}
	if _, stored := r.State.Record(topology.KeyOfKind(topology.RecordLevel)); stored {
		t.Error("level 1 has a record: nodes of the first release cannot read it")
	}
	r.WantRefusal(t, topology.RaiseLevel{Level: 2, Nodes: nodes[:3]}, "node 4 (d)")
	r.WantRefusal(t, topology.RaiseLevel{Level: 1, Nodes: nodes}, "already")
	if r.State.Has(protocol.Level2) || r.State.Revision != revision {
		t.Fatal("a refused command had an effect")
	}
	r.MustApply(t, topology.RaiseLevel{Level: 2, Nodes: nodes, By: "the operator"})
	r.WantRefusal(t, topology.RaiseLevel{Level: 2, Nodes: nodes}, "already")
	if m := r.State.Map(); m.Level != 2 || m.Revision <= uint64(revision) {
		t.Errorf("the map has level %d in revision %d, before it was %d", m.Level, m.Revision, revision)
	}
	if e := r.State.Events[len(r.State.Events)-1]; e.Kind != "raise-level" || !strings.Contains(e.Reason, "from feature level 1 to 2, by the operator") {
		t.Errorf("the last event is %+v, want a raise-level event that names the levels and the operator", e)
	}
	if got := restoredState(r, t); got.Level != 2 {
		t.Errorf("after a restart the level is %d", got.Level)
	}
	if _, err := planner.CheckExplained(r.State, topologytest.AllUp(r.State), 0); err != nil {
		t.Error(err)
	}
}

// A removed node does not block an upgrade, because it can no longer be asked.
func TestARemovedNodeDoesNotCount(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.MustApply(t, topology.Register{Registration: topologytest.RegistrationOf("e")})
	r.WantRefusal(t, topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}}, "node 5 (e)")
	r.MustApply(t, topology.RemoveNode{Node: 5})
	r.MustApply(t, topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
}

func TestAClusterCanBeginAtALevel(t *testing.T) {
	r := topologytest.NewCluster()
	c := topologytest.InitCommand(16 /* shards */, 3 /* replicas */, 2 /* groups */)
	c.Level = 2
	r.MustApply(t, c)
	if r.State.FeatureLevel() != 2 || restoredState(r, t).Level != 2 {
		t.Errorf("it begins at %d, after a restart at %d", r.State.FeatureLevel(), restoredState(r, t).Level)
	}
}

// A cluster at level 2 never has a member that supports only level 1. The test interleaves registrations of old and new
// nodes with attempts to raise the level. The leader's survey of the members and its proposal are separate steps.
func TestNoOldNodeAtALevel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := topologytest.NewCluster()
		r.Apply(topologytest.InitCommand(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		// isOldRelease records whether each node, by random ID, currently runs an old release.
		isOldRelease := make(map[string]bool)
		// asked holds the members at the leader's last survey. It is nil if one of them was old.
		var asked []raft.NodeID
		// unproposed holds the registrations that have been checked but not yet proposed.
		var unproposed []topology.Register
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				// A node starts with any release, and the leader checks it.
				c := topology.Register{Registration: topologytest.RegistrationOf(rapid.SampledFrom([]string{"b", "c", "d", "e"}).Draw(t, "name"))}
				isOld := rapid.Bool().Draw(t, "old")
				if r.State.Has(protocol.Level2) {
					c.Highest = map[bool]uint32{true: 1, false: 2}[isOld]
				}
				if _, _, err := r.State.CheckRegister(c); err == nil {
					if _, known := r.State.ByRandomID(c.RandomID); known && isOld && asked != nil {
						// The survey has marked the node's files with the new level, so an old build cannot open them.
						continue
					}
					isOldRelease[c.RandomID] = isOld
					unproposed = append(unproposed, c)
				}
			case 1, 2:
				if len(unproposed) > 0 {
					r.Apply(unproposed[0])
					unproposed = unproposed[1:]
				}
			case 3:
				// The leader asks all members for their levels, and has them mark their files with the new one.
				asked = nil
				for _, n := range r.State.Nodes {
					if isOldRelease[n.RandomID] {
						asked = nil
						break
					}
					asked = append(asked, n.ID)
				}
			case 4:
				if asked != nil {
					r.Apply(topology.RaiseLevel{Level: 2, Nodes: asked})
				}
			}
			for _, n := range r.State.Nodes {
				if r.State.Has(protocol.Level2) && isOldRelease[n.RandomID] {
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
		r := topologytest.AfterBringUp(t, planner.Plan)
		if level == 2 {
			r.MustApply(t, topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
		}
		now := time.Duration(r.State.Time) * time.Millisecond
		applyAt(r, now+ahead, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 3, State: shardmap.NodeDown}}}})
		if n, _ := r.State.Node(3); n.State != shardmap.NodeDown {
			t.Fatalf("node 3 is %+v, want it down", n)
		}
		applyAt(r, now+ahead-500*time.Millisecond, topology.Prefer{Group: 2, Node: 2})
		if r.State.Time != (now + ahead).Milliseconds() {
			t.Errorf("level %d: the clock of another leader set the time back", level)
		}
		events := len(r.State.Events)
		applyAt(r, now+time.Second, topology.Finish{})
		n, _ := r.State.Node(3)
		if level == 1 {
			if r.State.Time != (now+ahead).Milliseconds() || len(r.State.Events) != events {
				t.Error("at level 1 the time ran backwards")
			}
			continue
		}
		want := (now + time.Second).Milliseconds()
		if r.State.Time != want || n.Since != want {
			t.Errorf("the time is %d and node 3 is down since %d, want %d", r.State.Time, n.Since, want)
		}
		if e := r.State.Events[len(r.State.Events)-1]; e.Kind != "clocks-set-back" || !strings.Contains(e.Reason, "1h59m59s") {
			t.Errorf("the last event is %+v, want a clocks-set-back event with the difference", e)
		}
	}
}

// After the clocks are set back, no time lies in the future, and no move has a negative duration.
func TestMovesWhenClocksAreSetBack(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.MustApply(t, topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}})
	now := time.Duration(r.State.Time) * time.Millisecond
	assignment := r.State.Shards[0]
	to := raft.GroupID(2 + 3 - assignment.Group)
	ordered, ok := applyAt(r, now+time.Hour, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered)
	if !ok || ordered.Move == 0 {
		t.Fatalf("the move was not ordered: %+v", ordered)
	}
	applyAt(r, now+time.Minute, topology.ReportMove{Move: ordered.Move, State: topology.MoveDone, Bytes: 1})
	m, _ := r.State.Move(ordered.Move)
	if m.State != topology.MoveDone || m.Started > m.Ended || m.Turn > m.Ended || m.Ended > r.State.Time {
		t.Errorf("at the time %d the move is %+v, want it done, with its times in order and none in the future", r.State.Time, m)
	}
	if _, err := planner.CheckExplained(r.State, topologytest.AllUp(r.State), 0); err != nil {
		t.Error(err)
	}
}

// The config group is recovered from a state without data groups. It adopts two groups, and one of them is removed.
func TestRecoveredFromBeforeTheFirstConfig(t *testing.T) {
	for _, raiseWhen := range []string{"never", "at first", "at last"} {
		t.Run("level 2 "+raiseWhen, func(t *testing.T) {
			r := topologytest.NewCluster()
			r.MustApply(t, topologytest.InitCommand(16 /* shards */, 1 /* replicas */, 2 /* groups */))
			raiseCmd := topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1}}
			if raiseWhen == "at first" {
				r.MustApply(t, raiseCmd)
			}
			r.MustApply(t, topology.TakeOver{ClusterID: "new", From: "cluster"})
			firstGroup := raft.GroupID(r.State.Lost.Groups.After + 1)
			for i := range raft.GroupID(2) {
				r.MustApply(t, topology.AdoptGroup{Group: firstGroup + i, Epoch: 1, Members: []shardmap.Member{{Replica: 1, Node: 1}}})
			}
			r.MustApply(t, topology.RemoveGroup{Group: firstGroup})
			planner.Plan(r.State, topologytest.AllUp(r.State))
			r.State = restoredState(r, t)
			for _, shard := range []shardmap.ShardID{0, 15} {
				if _, err := planner.ExplainShard(r.State, topologytest.AllUp(r.State), shard); err != nil {
					t.Error(err)
				}
				r.Apply(topology.OrderMove{Shard: shard, To: firstGroup + 1})
			}
			r.Apply(topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1}}}})
			if raiseWhen == "never" {
				return
			}
			if raiseWhen == "at last" {
				r.MustApply(t, raiseCmd)
			}
			settleCluster(r, t, firstGroup)
			for i, assignment := range r.State.Shards {
				if owner := r.State.Config().Owners[i]; assignment.Group != owner || assignment.Group == firstGroup {
					t.Errorf("shard %d is at group %d and assigned to %d", i, assignment.Group, owner)
				}
			}
			if _, exists := r.State.Group(firstGroup); exists {
				t.Error("the group was never removed")
			}
		})
	}
}

// settleCluster carries out plans until nothing is left to plan. The two adopted groups hold alternate shards.
func settleCluster(r *topologytest.Cluster, t *testing.T, firstGroup raft.GroupID) {
	t.Helper()
	for range 200 {
		for _, o := range slices.Clone(r.State.Operations) {
			switch b := o.Body.(type) {
			case topology.Settle:
				report := topology.ReportShards{Operation: o.ID, Epoch: 1}
				for i, assignment := range r.State.Shards {
					isFirstOwner := assignment.Group == 0 && firstGroup+raft.GroupID(i%2) == b.Group
					if assignment.Group == b.Group || isFirstOwner {
						report.Shards = append(report.Shards, topology.Claim{Shard: shardmap.ShardID(i), Generation: max(1, assignment.Generation), Serves: true})
					}
				}
				r.MustApply(t, report)
			case topology.ChangeMembership:
				r.MustApply(t, topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			default:
				r.MustApply(t, topology.Finish{Operation: o.ID, Done: true})
			}
		}
		for _, m := range r.State.MovesUnderWay() {
			r.MustApply(t, topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1})
		}
		observed := topologytest.AllUp(r.State)
		for i := range observed.Groups {
			observed.Groups[i].Leader = 1
		}
		planned := planner.Plan(r.State, observed)
		if len(planned) == 0 && len(r.State.Operations) == 0 && len(r.State.MovingShards()) == 0 {
			return
		}
		r.MustApply(t, topology.Commit{Operations: planned})
	}
	t.Fatal("planning does not converge")
}
