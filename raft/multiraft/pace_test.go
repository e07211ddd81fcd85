package multiraft

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/transport"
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

// The learner's copy is no repair, so its witness pauses for clients until the leader lacks room.
func TestWitnessesHurryWithTheirSnapshot(t *testing.T) {
	for _, lacksRoom := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			w := newConfirmWorld(t, func(o *Options) { o.Pacer = pace.New() })
			w.nodes[1].host.SpareRoom(lacksRoom)
			w.beforeRead = func(ctx context.Context, _ raft.NodeID) { _ = w.sleep(ctx, parkedPause) }
			w.addLearner()
			w.wantConfirmed(1)
			w.run(time.Second)
			if isPaced := w.pacedReads >= confirmRecords; isPaced == lacksRoom {
				t.Errorf("%d reads were paced, and the leader lacks room: %t", w.pacedReads, lacksRoom)
			}
		})
	}
}

// A voter is down, so the learner's copy is a repair.
func TestTheWitnessOfAHeldSnapshotPauses(t *testing.T) {
	for _, isHeld := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			w := newConfirmWorld(t, func(o *Options) { o.Pacer = pace.New() })
			w.crash(3)
			w.isHeld = isHeld
			w.beforeRead = func(ctx context.Context, _ raft.NodeID) { _ = w.sleep(ctx, parkedPause) }
			w.addLearner()
			w.idle(10 * time.Second)
			if isPaced := w.pacedReads > 0; isPaced != isHeld {
				t.Errorf("%d reads were paced, and the snapshot is held: %t", w.pacedReads, isHeld)
			}
			w.isHeld = false
			w.wantConfirmed(1)
			w.run(time.Second)
		})
	}
}

func TestAWitnessHurriesIfItsViewIsOldAndItLacksRoom(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */, func(o *Options) { o.Pacer = pace.New() })
	pauses := func(age time.Duration) bool {
		return w.nodes[3].host.newPieceScan(t.Context(), transport.PieceRequest{Paced: true}, w.now.Add(-age)).IsUrgent != nil
	}
	withRoom := pauses(time.Hour)
	w.pinsTooMuch = true
	if !withRoom || !pauses(time.Second) || pauses(time.Hour) {
		t.Errorf("an old view pauses with room: %t, without: %t; a new one without: %t", withRoom, pauses(time.Hour), pauses(time.Second))
	}
}
