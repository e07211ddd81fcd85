package topology_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pinStory gives orders for shard 0, which begins in the group "a".
type pinStory struct {
	*topologytest.Cluster
	t      *testing.T
	groups map[string]raft.GroupID
	// move is the latest move of the shard.
	move topology.OperationID
}

func newPinStory(t *testing.T) *pinStory {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.State.Level = protocol.Level7
	home := r.State.Shards[0].Group
	others := topology.Without(r.State.ServingGroups(), func(id raft.GroupID) bool { return id == home })
	return &pinStory{Cluster: r, t: t, groups: map[string]raft.GroupID{"a": home, "b": others[0], "c": others[1]}}
}

// play runs steps that are separated by commas. After each it replays the order, and restores the state from its records.
func (s *pinStory) play(steps string) {
	for step := range strings.SplitSeq(steps, ", ") {
		verb, group, _ := strings.Cut(step, " ")
		before := s.State.LastDecision
		s.step(verb, s.groups[group])
		if s.State.LastDecision != before && verb != "begin" && verb != "upgrade" {
			if difference, err := planner.Replay(&s.State.Decisions[len(s.State.Decisions)-1]); difference != "" || err != nil {
				s.t.Errorf("the replay of %q: %s (error %v)", step, difference, err)
			}
		}
		if m, isMoving := s.State.MoveOfShard(0); isMoving {
			s.move = m.ID
		}
		s.State = restoredState(s.Cluster, s.t)
	}
}

func (s *pinStory) step(verb string, group raft.GroupID) {
	switch verb {
	case "level6":
		s.State.Level = protocol.Level6
	case "upgrade":
		raise := topology.RaiseLevel{Level: protocol.Level7}
		for _, n := range s.State.Nodes {
			raise.Nodes = append(raise.Nodes, n.ID)
		}
		s.MustApply(s.t, raise)
	case "begin":
		now := s.State.Shards[0]
		s.Apply(topology.Commit{Operations: []topology.Operation{{Body: topology.StartMove{From: now.Group, To: s.State.Owners()[0], Generation: now.Generation}}}})
		s.State.Moves[len(s.State.Moves)-1].Begun = true
	default:
		s.MustApply(s.t, map[string]topology.Command{
			"many":       topology.MoveShards{Shards: []topology.Reassigned{{Shard: 0, To: group}, {Shard: 1, To: group}}},
			"one":        topology.MoveShards{Shards: []topology.Reassigned{{Shard: 0, To: group}}},
			"old":        topology.OrderMove{To: group},
			"unpin":      topology.MoveShards{Shards: []topology.Reassigned{{}}},
			"old-unpin":  topology.OrderMove{},
			"remove":     topology.RemoveGroup{Group: group},
			"cancel":     topology.CancelMove{Move: s.move},
			"cancel-all": topology.CancelAllMoves{},
			"ends":       topology.ReportMove{Move: s.move, State: topology.MoveCancelled},
			"fails":      topology.ReportMove{Move: s.move, State: topology.MoveFailed},
			"done":       topology.ReportMove{Move: s.move, State: topology.MoveDone},
		}[verb])
	}
}

func (s *pinStory) want(outcome string) {
	s.t.Helper()
	group, wantPinned := strings.CutPrefix(outcome, "pinned ")
	owner, isPinned := s.State.Owners()[0], slices.Contains(s.State.Config().Pinned, shardmap.ShardID(0))
	if owner != s.groups[group] || isPinned != wantPinned {
		s.t.Errorf("the shard belongs to group %d (pinned: %t), want %s of %v", owner, isPinned, outcome, s.groups)
	}
}

func TestAnUndoneOrderLeavesThePinAsItWas(t *testing.T) {
	for steps, outcome := range map[string]string{
		"many b, begin, done, many c, cancel-all":      "pinned b",
		"many a, many b, begin, cancel-all, ends":      "pinned a",
		"many a, many b, begin, cancel, ends":          "pinned a",
		"many a, many b, many c, cancel-all":           "pinned a",
		"many a, many b, begin, fails":                 "pinned a",
		"one a, one b, begin, one c, cancel-all, ends": "pinned a",
		"one a, one b, begin, ends, cancel-all":        "pinned a",
		"old a, old b, begin, ends, begin, cancel":     "pinned a",
		"one a, one b, begin, ends, cancel":            "pinned a",
		"one a, remove a, cancel-all":                  "pinned a",
		"one a, one b, remove b":                       "pinned a",
		"one a, one b, begin, remove b, cancel":        "pinned a",
		"level6, one a, one b, upgrade, cancel":        "pinned a",
		"one a, one b, begin, one c, cancel-all, done": "pinned b",
		"one a, one b, begin, cancel, one a, done":     "pinned a",
		"one a, one b, begin, one c, fails":            "pinned c",
		"one a, one b, begin, one c, done, cancel-all": "b",
		"one b, one c, cancel":                         "a",
		"one b, begin, fails":                          "a",
		"one a, one b, unpin, one c, cancel":           "a",
		"one a, one b, old-unpin, cancel-all":          "a",
		"one a, remove a, unpin, cancel-all":           "a",
		"level6, many a, many b, cancel-all":           "a",
		"level6, one a, one b, unpin, upgrade, cancel": "a",
	} {
		t.Run(steps, func(t *testing.T) {
			s := newPinStory(t)
			s.play(steps)
			s.want(outcome)
		})
	}
}

func TestCancellingAnOldMoveLeavesANewerOrder(t *testing.T) {
	for _, steps := range []string{
		"one b, begin, ends, many b",
		"one b, begin, ends, cancel-all, many b",
		"one b, many c, many b",
	} {
		t.Run(steps, func(t *testing.T) {
			s := newPinStory(t)
			s.play(steps)
			s.WantRefusal(t, topology.CancelMove{Move: s.move}, "a newer order")
			s.want("pinned b")
		})
	}
}
