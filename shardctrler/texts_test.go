package shardctrler

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Each refusal keeps its kind with other words.
func TestKindsOfRefusals(t *testing.T) {
	for err, want := range map[error]refusals.Kind{
		topology.ErrNodeRemoved:         refusals.NodeRemoved,
		topology.ErrNotInitialised:      refusals.NotInitialised,
		&isolatedError{[]string{"a:1"}}: refusals.NotJoined,
		&undecidedError{"two clusters"}: refusals.NotJoined,
		fmt.Errorf("%w: it belongs to %v", topology.ErrOtherCluster, topology.ErrNodeRemoved): refusals.Other,
	} {
		reworded := status.Convert(toStatus(err)).Proto()
		reworded.Message = "other words"
		sent := status.ErrorProto(reworded)
		if got := refusals.Of(sent); got != want || saysRemoved(sent) != (want == refusals.NodeRemoved) {
			t.Errorf("%q, sent as %q, has the kind %v, want %v", err, sent, got, want)
		}
	}
}

func oneNodeMap() *shardmap.Map {
	return &shardmap.Map{Config: 1, Nodes: []shardmap.Node{{ID: 1, Name: "n1"}}, Groups: []shardmap.Group{{ID: 1}}}
}

func leaderReport() *flotillav1.NodeReport {
	return &flotillav1.NodeReport{NodeId: 1, Groups: []*flotillav1.GroupStatus{{Id: 1, LeaderNode: 1, Born: true}}}
}

func TestKindsOfThePlannersWarnings(t *testing.T) {
	kindsIn := func(r *flotillav1.NodeReport) (text string) {
		s := StatusOf(oneNodeMap(), []*flotillav1.NodeReport{r})
		for _, c := range s.Health.Concerns {
			text += fmt.Sprintf("%s %d %d, ", c.Kind, c.NodeId, c.Group)
		}
		return text + s.Waits[0].Kind.String()
	}
	r := leaderReport()
	lost := new(Reconciler).listWaits(&topology.State{Doubts: []topology.Doubt{{Group: 7, Settled: true, Missing: []shardmap.ShardID{3}}}}, time.Time{})
	addPlannerNotes(r, lost, planner.Notes{
		Probations: []planner.NodeWarning{{Node: 1, Text: "node 1 (n1) is on probation until noon"}},
		Warnings:   []string{`groups 2 have no replica in the leader-zone "it is on probation"`},
	})
	old := leaderReport()
	old.PlannerWarnings = r.PlannerWarnings
	if got, want := kindsIn(old), "ShardsLost 0 7, NodeOnProbation 0 0, CannotPlace 0 0, LOST_SHARDS"; got != want {
		t.Errorf("from the lines alone: got %q, want %q", got, want)
	}
	r.LostShards[0].Text, r.PlannerConcerns[0].Text, r.PlannerWarnings = "other words", "other words", nil
	if got, want := kindsIn(r), "ShardsLost 0 7, NodeOnProbation 1 0, CannotPlace 0 0, LOST_SHARDS"; got != want {
		t.Errorf("with other words: got %q, want %q", got, want)
	}
}

func TestTheLinesOfWaitsSayWhatTheirKindsSay(t *testing.T) {
	sent := clusterWaits(new(shardmap.Map), []*flotillav1.GroupStatus{{Id: 1, LeaderNode: 1, Born: true}, {Id: 2}, {Id: 3, LeaderNode: 1}})
	read := waits.Read(nil, waits.Texts(sent))
	if len(sent) != 4 || !slices.EqualFunc(sent, read, func(a, b *flotillav1.Wait) bool { return proto.Equal(a, b) }) {
		t.Errorf("the waits are %v, and their lines are read as %v", sent, read)
	}
}

func TestUsersTextStaysAsTyped(t *testing.T) {
	const typed = "wave 1 shards of node 1 at 4@1"
	names := namesInMap(oneNodeMap())
	r := leaderReport()
	r.Warnings, r.Concerns = []string{typed}, []*flotillav1.Concern{{Text: typed}}
	s := StatusOf(oneNodeMap(), []*flotillav1.NodeReport{r})
	refusal := toStatusWithNames(topology.Invalidf("node %d has %s: %v", phrase.Node(1), phrase.Count(1, "replica"), errors.New(typed)), names)
	event := func(kind, reason string) string {
		return eventToWire(topology.Event{Kind: kind, Reason: reason}, names).Reason
	}
	for _, c := range []struct{ got, want string }{
		{s.Warnings[0], "node 1 (n1): " + typed},
		{s.Health.Concerns[0].Text, "node 1 (n1): " + typed},
		{status.Convert(refusal).Message(), "node 1 (n1) has 1 replica: " + typed},
		{event("set", typed), typed},
		{event(topology.FindingDamaged, typed), typed},
		{event("move", `node 1 has 1 shards in "`+typed+`"`), `node 1 (n1) has 1 shard in "` + typed + `"`},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
}

// Growth queues hundreds of moves with one reason, and programs list them several times a second.
func TestEventsShowNoEmptyZone(t *testing.T) {
	unzoned := topology.Registration{Name: `zone "`, Addr: "a:1"}
	zoned := unzoned
	zoned.Zone = "a"
	for stored, want := range map[string]string{
		`"n2" at a:1 joined, zone ""`:  `"n2" at a:1 joined`,
		`"n2" at a:1 joined, zone "a"`: `"n2" at a:1 joined, zone "a"`,
		unzoned.String():               `name "zone \"" addr a:1 gossip  resp  http  version `,
		zoned.String():                 zoned.String(),
	} {
		if got := eventToWire(topology.Event{Kind: "register", Reason: stored}, namesInMap(oneNodeMap())).Reason; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAListOfMovesConvertsEachReasonOnce(t *testing.T) {
	const moves = 200
	s := new(topology.State)
	for i := range moves {
		s.Moves = append(s.Moves, topology.Move{State: topology.MoveDone, Reason: fmt.Sprintf("config 7: 6 nodes get %d shards", 1+i%2)})
	}
	for i, m := range movesToWire(s, nil, false /* activeOnly */) {
		if want := "config 7: 6 nodes get " + []string{"1 shard", "2 shards"}[i%2]; m.Reason != want {
			t.Fatalf("move %d has the reason %q, want %q", i, m.Reason, want)
		}
	}
	if allocations := testing.AllocsPerRun(5, func() { movesToWire(s, nil, false /* activeOnly */) }) / moves; allocations > 8 {
		t.Errorf("%.0f allocations for each move, want at most 8", allocations)
	}
}
