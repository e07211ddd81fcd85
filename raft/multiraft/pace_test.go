package multiraft

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
)

func TestWhenALearnerIsARepair(t *testing.T) {
	for name, test := range map[string]struct {
		voters, wanted   int
		down             raft.NodeID
		leader, follower raft.Damage
		isRepair         bool
	}{
		"a replica moves":              {voters: 3, wanted: 3},
		"the only replica moves":       {voters: 1, wanted: 1},
		"an operator wants more":       {voters: 3, wanted: 5},
		"a voter was removed":          {voters: 2, wanted: 3, isRepair: true},
		"a voter is down":              {voters: 5, wanted: 5, down: 2, isRepair: true},
		"the leader is damaged":        {voters: 3, wanted: 3, leader: raft.Unreadable, isRepair: true},
		"one of the others is damaged": {voters: 3, wanted: 3, follower: raft.Halted, isRepair: true},
	} {
		g := repair.Group{Damage: test.leader, Alive: make(map[raft.NodeID]bool)}
		g.Status.Progress = []raft.ProgressStatus{{Damage: test.follower}}
		for i := range raft.NodeID(test.voters) {
			g.Status.Membership.Voters = append(g.Status.Membership.Voters, raft.Member{Node: i + 1})
			g.Alive[i+1] = i+1 != test.down
		}
		if got := needsRepair(g, test.wanted); got != test.isRepair {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

// The group has two voters. So its learner is a repair if it should have three.
func TestASnapshotPausesForItsReceiverUnlessItIsARepair(t *testing.T) {
	for votersWanted, wantPause := range map[int]bool{2: true, 3: false} {
		bubble.Test(t, func(t *testing.T) {
			pacer := pace.New()
			w := newHeldWorld(t, 0 /* logKeepBytes */, func(o *Options) {
				o.Pacer, o.VotersWanted = pacer, func() int { return votersWanted }
			})
			pacer.Hear(2, pace.Signal{Limit: pace.Floor})
			w.addLearner(2)
			w.waitForAgreement(2, heldCommands)
			if waited := pacer.Stats().Waited; (waited > 0) != wantPause {
				t.Errorf("with %d voters wanted, the snapshot has paused for %v", votersWanted, waited)
			}
		})
	}
}

func TestASnapshotDoesNotPauseIfItsSenderLacksRoom(t *testing.T) {
	for name, fill := range map[string]func(*heldWorld){
		"files are pinned": func(w *heldWorld) { w.pinsTooMuch = true },
		"the disk is full": func(w *heldWorld) { w.nodes[1].host.SpareRoom(true) },
	} {
		bubble.Test(t, func(t *testing.T) {
			pacer := pace.New()
			w := newHeldWorld(t, 0 /* logKeepBytes */, func(o *Options) {
				o.Pacer, o.VotersWanted = pacer, func() int { return 2 }
			})
			fill(w)
			pacer.Hear(2, pace.Signal{Limit: pace.Floor})
			w.addLearner(2)
			w.waitForAgreement(2, heldCommands)
			if waited := pacer.Stats().Waited; waited > 0 {
				t.Errorf("%s: the snapshot has paused for %v", name, waited)
			}
		})
	}
}

func TestASnapshotDoesNotPauseWhileOneForAVoterWaits(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */, func(o *Options) {
		o.Pacer, o.VotersWanted = pace.New(), func() int { return 2 }
	})
	host := w.nodes[1].host
	r, _ := host.find(2)
	forLearner := sendRequest{r: r, to: raft.Member{Replica: 2, Node: 2}}
	forVoter := sendRequest{r: r, to: raft.Member{Replica: 3, Node: 3}}
	host.snapshotSender.waiting = []sendRequest{forLearner}
	if !forLearner.isPaced() {
		t.Error("the snapshot does not pause, although only one for a learner waits")
	}
	host.snapshotSender.waiting = []sendRequest{forLearner, forVoter}
	if forLearner.isPaced() {
		t.Error("the snapshot pauses, although one for a voter waits")
	}
}
