package topology

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pinStory gives orders for shard 0, which begins in the group "a".
type pinStory struct {
	*testCluster
	t      *testing.T
	groups map[string]raft.GroupID
	// move is the latest move of the shard.
	move OperationID
}

func newPinStory(t *testing.T) *pinStory {
	r := afterBringUp(t)
	r.state.Level = protocol.Level7
	home := r.state.Shards[0].Group
	others := without(r.state.servingGroups(), func(id raft.GroupID) bool { return id == home })
	return &pinStory{testCluster: r, t: t, groups: map[string]raft.GroupID{"a": home, "b": others[0], "c": others[1]}}
}

// play runs steps that are separated by commas. After each it replays the order, and restores the state from its records.
func (s *pinStory) play(steps string) {
	for step := range strings.SplitSeq(steps, ", ") {
		verb, group, _ := strings.Cut(step, " ")
		before := s.state.LastDecision
		s.step(verb, s.groups[group])
		if s.state.LastDecision != before && verb != "begin" && verb != "upgrade" {
			if difference, err := s.state.Decisions[len(s.state.Decisions)-1].Replay(); difference != "" || err != nil {
				s.t.Errorf("the replay of %q: %s (error %v)", step, difference, err)
			}
		}
		if m, isMoving := s.state.moveOf(0); isMoving {
			s.move = m.ID
		}
		s.state = s.restored(s.t)
	}
}

func (s *pinStory) step(verb string, group raft.GroupID) {
	switch verb {
	case "level6":
		s.state.Level = protocol.Level6
	case "upgrade":
		raise := RaiseLevel{Level: protocol.Level7}
		for _, n := range s.state.Nodes {
			raise.Nodes = append(raise.Nodes, n.ID)
		}
		s.mustApply(s.t, raise)
	case "begin":
		now := s.state.Shards[0]
		s.apply(Commit{Operations: []Operation{{Body: StartMove{From: now.Group, To: s.state.owners()[0], Generation: now.Generation}}}})
		s.state.Moves[len(s.state.Moves)-1].Begun = true
	default:
		s.mustApply(s.t, map[string]Command{
			"many":       MoveShards{Shards: []Reassigned{{0, group}, {1, group}}},
			"one":        MoveShards{Shards: []Reassigned{{0, group}}},
			"old":        OrderMove{To: group},
			"unpin":      MoveShards{Shards: []Reassigned{{}}},
			"old-unpin":  OrderMove{},
			"remove":     RemoveGroup{Group: group},
			"cancel":     CancelMove{Move: s.move},
			"cancel-all": CancelAllMoves{},
			"ends":       ReportMove{Move: s.move, State: MoveCancelled},
			"fails":      ReportMove{Move: s.move, State: MoveFailed},
			"done":       ReportMove{Move: s.move, State: MoveDone},
		}[verb])
	}
}

func (s *pinStory) want(outcome string) {
	s.t.Helper()
	group, wantPinned := strings.CutPrefix(outcome, "pinned ")
	owner, isPinned := s.state.owners()[0], slices.Contains(s.state.Config().Pinned, shardmap.ShardID(0))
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
			s.wantRefusal(t, CancelMove{Move: s.move}, "a newer order")
			s.want("pinned b")
		})
	}
}

func TestAnUndoneReplicaOrderLeavesTheEarlierPin(t *testing.T) {
	for name, undo := range map[string]func(MoveReplica) Command{
		"cancel all":       func(MoveReplica) Command { return CancelAllMoves{} },
		"drain the target": func(c MoveReplica) Command { return DrainNode{Node: c.To} },
		"swap":             func(c MoveReplica) Command { return MoveReplica{Group: c.Group, From: c.To, To: c.From} },
		"not undone":       nil,
	} {
		f := newOrdersFleet(t, 6, "a")
		f.state.Level = protocol.Level7
		first := f.replicaOrder(2, true)
		f.mustOrder(first)
		f.settle()
		back := MoveReplica{Group: 2, From: first.To, To: first.From}
		f.mustOrderTwice(back)
		want := []ReplicaPin{{Node: back.To, From: back.From}}
		if undo != nil {
			f.mustOrder(undo(back))
			want = []ReplicaPin{{Node: first.To, From: first.From}}
		}
		f.settle()
		if got := f.state.placement(2).Pins; !slices.Equal(got, want) {
			t.Errorf("%s: the pins are %+v, want %+v", name, got, want)
		}
	}
}
