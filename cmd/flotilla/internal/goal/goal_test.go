package goal

import (
	"errors"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// someFacts describes a cluster with the groups 2 and 3 on the nodes 1 and 2. Node 1 is being drained, and shard 0 is
// moving from group 2 to group 3.
func someFacts() Facts {
	group := func(id, node uint64) *flotillav1.Group {
		return &flotillav1.Group{Id: id, PreferredNode: node, Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: node}}}
	}
	return Facts{
		Config: &flotillav1.Config{Shards: []uint64{3, 3}},
		Map: &flotillav1.ShardMap{
			Shards: []*flotillav1.Assignment{{Group: 2}, {Group: 3}},
			Groups: []*flotillav1.Group{group(2, 1), group(3, 2)},
			Nodes:  []*flotillav1.Node{{Id: 1, State: "draining"}, {Id: 2, State: "up"}},
		},
		Moves: []*flotillav1.Move{{Id: 9, Shard: 0, From: 2, To: 3}},
		Status: &flotillav1.ClusterStatus{
			Groups: []*flotillav1.GroupStatus{{Id: 2, LeaderNode: 1}, {Id: 3, LeaderNode: 2}},
			Health: &flotillav1.HealthFacts{NowMs: 1000},
		},
	}
}

func TestAShardCountsUntilItIsVerified(t *testing.T) {
	f, g := someFacts(), Shards(map[uint64]uint64{0: 3, 1: 3})
	f.Map.Shards[0].Group = 3
	if p := g.check(f); p.Left != 1 {
		t.Errorf("got %+v after the hand-off, want one shard left", p)
	}
	f.Moves = nil
	if p := g.check(f); p.Left != 0 || p.Undone != "" {
		t.Errorf("got %+v after the move, want the goal reached", p)
	}
}

func TestAReachedGoalSaysWhereTheShardsAre(t *testing.T) {
	f := someFacts()
	f.Map.Shards[0].Group, f.Moves = 3, nil
	for want, g := range map[string]Goal{
		"shard 0 is now served by group 3":     Shards(map[uint64]uint64{0: 3}),
		"shards 0 1 are now served by group 3": Shards(map[uint64]uint64{0: 3, 1: 3}),
		"2 shards have moved to group 3":       GroupsFilled([]uint64{3}),
	} {
		if p := g.check(f); p.Left != 0 || p.Text != want {
			t.Errorf("got %+v, want %q", p, want)
		}
	}
}

func TestAShardIsServedOnceALeaderReportsIt(t *testing.T) {
	f := someFacts()
	f.Status.Shards = []*flotillav1.ShardStatus{{Shard: 0, State: "owned", Keys: -1}, {Shard: 1, State: "owned"}}
	if p := Served([]uint64{0, 1}).check(f); p.Left != 1 {
		t.Errorf("got %+v, want one shard left", p)
	}
}

func TestUndoneGoals(t *testing.T) {
	cancelled := someFacts()
	cancelled.IsCancelled = true
	off := someFacts()
	off.Queue = &flotillav1.ListCopiesResponse{Balanced: true}
	off.Settings = &flotillav1.ClusterSettings{Settings: []*flotillav1.Setting{{Name: "balancing", Value: "off"}, {Name: "leader-zone", Value: "b"}}}
	for name, p := range map[string]Progress{
		"another target":     Shards(map[uint64]uint64{0: 2}).check(someFacts()),
		"the node is back":   Drained(1, 2).check(someFacts()),
		"a cancelled drain":  Drained(1).check(cancelled),
		"the group stays":    GroupRemoved(3).check(someFacts()),
		"the group is gone":  GroupsFilled([]uint64{4}).check(someFacts()),
		"the group is empty": GroupsFilled([]uint64{2}).check(someFacts()),
		"balancing is off":   Balanced("balancing", "on").check(off),
		"another zone":       LeaderZone("").check(off),
		"no pin":             Replica(2, 1, 2).check(someFacts()),
		"another preference": Leader(2, 2).check(someFacts()),
		"another setting":    Replicas(5).check(someFacts()),
	} {
		if p.Undone == "" {
			t.Errorf("%s: got %+v, want the goal undone", name, p)
		}
	}
	if p := Replaced(1).check(cancelled); p.Undone != "" || p.Left != 1 {
		t.Errorf("got %+v, want a repair to outlast a cancellation", p)
	}
}

func TestADryRunFindsDeadEnds(t *testing.T) {
	shardMoves := []*flotillav1.ShardChange{{Shard: 0, From: 2, To: 3}}
	for name, c := range map[string]struct {
		goal    Goal
		reaches *flotillav1.Foresight
	}{
		"shards":  {Shards(map[uint64]uint64{0: 3}), &flotillav1.Foresight{Shards: shardMoves}},
		"a drain": {Drained(1), &flotillav1.Foresight{Replicas: []*flotillav1.ReplicaChange{{Group: 2, After: []uint64{2}}}}},
		"a group": {GroupRemoved(2), &flotillav1.Foresight{Shards: shardMoves, Replicas: []*flotillav1.ReplicaChange{{Group: 2}}}},
	} {
		if got := c.goal.deadEnd(someFacts(), c.reaches); got != "" {
			t.Errorf("%s: got %q for a dry run that reaches the goal", name, got)
		}
		if got := c.goal.deadEnd(someFacts(), &flotillav1.Foresight{WaitingFor: []string{"no room"}}); !strings.Contains(got, "no room") {
			t.Errorf("%s: got %q for a dry run that changes nothing", name, got)
		}
		if got := c.goal.deadEnd(someFacts(), &flotillav1.Foresight{CutShort: new(true)}); got != "" {
			t.Errorf("%s: got %q for a dry run that was cut short", name, got)
		}
	}
}

func TestBlockers(t *testing.T) {
	type status = *flotillav1.ClusterStatus
	for _, c := range []struct {
		change       func(status)
		text         string
		endsByItself bool
	}{
		{func(status) {}, "", false},
		{func(s status) { s.Holds = &flotillav1.CopyHolds{Pause: &flotillav1.HoldPeriod{}} }, "paused until somebody", false},
		{func(s status) { s.Holds = &flotillav1.CopyHolds{Pause: &flotillav1.HoldPeriod{UntilMs: 2000}} }, "paused until 1970", true},
		{func(s status) { s.Groups[0].LeaderNode = 0 }, "no leader in group 2", false},
		{func(s status) {
			s.Groups[0].LeaderNode = 0
			s.Nodes = []*flotillav1.NodeStatus{{Node: &flotillav1.Node{Id: 1}, Replicas: -1}}
		}, "is down, and may return", true},
		{func(s status) { s.Progress = &flotillav1.CopyProgress{IdleMs: time.Hour.Milliseconds()} }, "no copy has made progress", false},
		{func(s status) {
			s.Health.Concerns = []*flotillav1.Concern{{Kind: string(concern.MoveHeld), Move: 9, Text: "it keeps the old copies"}}
		}, "it keeps the old copies", false},
	} {
		f, g := someFacts(), Shards(map[uint64]uint64{0: 3})
		c.change(f.Status)
		f.Awaited = new(absences).update(f, time.Now())
		if got := g.blocker(f, g.check(f), ""); !strings.Contains(got.text, c.text) || (got.text == "") != (c.text == "") || got.endsByItself != c.endsByItself {
			t.Errorf("got %+v, want %q and endsByItself = %t", got, c.text, c.endsByItself)
		}
	}
}

func TestWhatAPauseHolds(t *testing.T) {
	// Group 2 has three voters, and a learner that is held.
	f := someFacts()
	f.Map.Nodes[0].State = "up"
	f.Map.Groups = f.Map.Groups[:1]
	g := f.Map.Groups[0]
	g.PreferredNode = 2
	g.Members = append(g.Members, &flotillav1.GroupMember{NodeId: 2}, &flotillav1.GroupMember{NodeId: 2},
		&flotillav1.GroupMember{ReplicaId: 4, NodeId: 9, Learner: true})
	f.Status.Holds = &flotillav1.CopyHolds{Pause: &flotillav1.HoldPeriod{}, Replicas: []*flotillav1.HeldReplica{{Group: 2, ReplicaId: 4}}}
	all := func(*flotillav1.Group, *flotillav1.GroupMember) bool { return true }
	for name, c := range map[string]struct {
		goal     Goal
		replicas uint32
		isHeld   bool
	}{
		"more replicas":  {Replicas(5), 5, true},
		"fewer replicas": {Replicas(1), 1, false},
		"a repair":       {Replaced(9), 3, false},
		"a new leader":   {Leader(2, 2), 3, true},
		"a copy":         {CopiesEnded(f.Map, all), 3, true},
	} {
		f.Map.Replicas = c.replicas
		p := c.goal.check(f)
		if got := c.goal.blocker(f, p, ""); p.Left == 0 || strings.Contains(got.text, "paused") != c.isHeld {
			t.Errorf("%s: got %+v and %+v, want isHeld = %t", name, p, got, c.isHeld)
		}
	}
}

func TestANodeIsAwaitedUntilReplaceAfter(t *testing.T) {
	began := time.Now()
	for name, c := range map[string]struct {
		state           string
		downFor, waited time.Duration
		isAwaited       bool
	}{
		"it has just stopped":      {"up", 0, 0, true},
		"no node could replace it": {"down", 50 * time.Second, 40 * time.Second, true},
		"it was down before":       {"down", 70 * time.Second, 0, false},
		"nobody knows since when":  {"up", 0, 70 * time.Second, false},
		"it is removed":            {"removed", 0, 0, false},
	} {
		f, a := someFacts(), absences{replaceAfter: time.Minute}
		f.Map.Nodes[1].State, f.Status.Health.NowMs = c.state, began.UnixMilli()
		f.Status.Nodes = []*flotillav1.NodeStatus{{Node: f.Map.Nodes[1], Replicas: -1}}
		if c.downFor > 0 {
			f.Status.Nodes[0].DownSinceMs = began.Add(-c.downFor).UnixMilli()
		}
		a.update(f, began)
		if got := a.update(f, began.Add(c.waited)); (got != "") != c.isAwaited {
			t.Errorf("%s: got %q, want isAwaited = %t", name, got, c.isAwaited)
		}
	}
}

func TestAQueueIsADeadEndIfNothingPasses(t *testing.T) {
	type obstacles = []*flotillav1.BalanceObstacle
	noRoom := &flotillav1.BalanceObstacle{Kind: flotillav1.BalanceObstacle_KIND_BLOCKED, Text: "no room"}
	for _, c := range []struct {
		obstacles obstacles
		want      string
	}{
		{nil, ""},
		{obstacles{noRoom}, "no room"},
		{obstacles{noRoom, {Kind: flotillav1.BalanceObstacle_KIND_BUSY}}, ""},
		{obstacles{{Kind: flotillav1.BalanceObstacle_KIND_BLOCKED, Cause: "probation", Text: "a probation"}}, ""},
	} {
		f := someFacts()
		f.Queue = &flotillav1.ListCopiesResponse{Obstacles: c.obstacles}
		w := wait{goal: Balanced("balancing", "on")}
		if got := w.deadEnd(t.Context(), f, time.Now()); got != c.want {
			t.Errorf("%v: got %q, want %q", c.obstacles, got, c.want)
		}
	}
}

func TestFailingDryRunsBecomeRare(t *testing.T) {
	var s deadEndFinder
	began, count := time.Now(), 0
	for now := began; now.Sub(began) < time.Hour; now = now.Add(dryRunIdle) {
		if !now.Before(s.retryAt) {
			s.noteDryRun(now, now, errors.New("timeout"))
			count++
		}
	}
	if count < 3 || count > 10 {
		t.Errorf("got %d dry runs in an hour, want a few", count)
	}
}

func TestAStandstillTakesLongerWithMoreData(t *testing.T) {
	for _, c := range []struct {
		idle      time.Duration
		leftBytes uint64
		want      bool
	}{
		{9 * time.Minute, 1 << 20, false},
		{10 * time.Minute, 1 << 20, true},
		{time.Hour, 100 << 30, false},
		{3 * time.Hour, 100 << 30, true},
	} {
		if got := isStandstill(&flotillav1.CopyProgress{IdleMs: c.idle.Milliseconds(), LeftBytes: c.leftBytes}); got != c.want {
			t.Errorf("after %v with %d bytes left, got %v, want %v", c.idle, c.leftBytes, got, c.want)
		}
	}
}
