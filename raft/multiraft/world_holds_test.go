package multiraft

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// heldWorld has the groups 2 and 3. Node 1 leads them, and sends one snapshot at a time. Their learners are on node 2.
type heldWorld struct {
	*world
	// heldAt maps each held group to the number of bytes that its learner may receive before the hold begins.
	heldAt map[raft.GroupID]int64
	// catchUpBytes counts the bytes of the entries with which learners have caught up.
	catchUpBytes int
	// sendTime is how long the last snapshot of group 2 has taken, according to its sender.
	sendTime time.Duration
	// sendsLogs and pinsTooMuch control the options SnapshotLearners and PinsTooMuch.
	sendsLogs, pinsTooMuch bool
}

// heldCommands is the number of commands in each group of a heldWorld. They fill three chunks of a snapshot.
const heldCommands = 12

func newHeldWorld(t *testing.T, logKeepBytes int64, changes ...func(*Options)) *heldWorld {
	w := &heldWorld{heldAt: make(map[raft.GroupID]int64)}
	w.world = newWorld(t, 3, func(o *Options) {
		inner := o.Transport.(*worldNode).w
		o.Go, o.Sleep = inner.tasks.start, inner.sleep
		o.Limits.SnapshotSendsMax, o.Limits.LogKeepBytes = 1, logKeepBytes
		o.SnapshotLearners = func() bool { return !w.sendsLogs }
		o.PinsTooMuch = func() bool { return w.pinsTooMuch }
		o.OnCatchUp = func(bytes int) {
			w.catchUpBytes += bytes
			if r, _ := w.nodes[1].host.find(2); len(r.catchUps) > 0 {
				w.sendTime = r.catchUps[0].sendTime
			}
		}
		o.IsHeld = func(key raft.ReplicaKey) bool {
			bytes, isHeld := w.heldAt[key.Group]
			return isHeld && w.received(key.Group) >= bytes
		}
		for _, change := range changes {
			change(o)
		}
	})
	w.haltOnDamage = true
	for _, g := range []raft.GroupID{2, 3} {
		w.group(g, 1 /* preferred */, 1, 3)
		w.write(g, heldCommands)
	}
	return w
}

func (w *heldWorld) write(g raft.GroupID, commands int) {
	for i := range commands {
		w.mustPropose(g, fmt.Sprint(i, "=", strings.Repeat("x", statestore.ChunkBytes/5)))
	}
}

func (w *heldWorld) setLearners(g raft.GroupID, learners ...raft.Member) {
	leader := w.nodes[1].host
	s, _ := leader.Status(g)
	leader = w.nodes[s.Leader.Node].host
	leader.ChangeMembership(g, s.Membership.Epoch, s.Membership.Voters, learners, func(err error) {
		if err != nil {
			w.t.Error(err)
		}
	})
	w.idle(2 * time.Second)
}

func (w *heldWorld) addLearner(g raft.GroupID) {
	w.startOn(2, ReplicaSpec{Group: g, Replica: 2})
	w.setLearners(g, raft.Member{Replica: 2, Node: 2})
}

// damageVoters damages both voters of group 2. They lose the same key, so that neither can repair the other.
func (w *heldWorld) damageVoters() {
	w.damage("unused", 1, 3)
	w.idle(5 * time.Second)
}

// received returns the bytes of the snapshot that the learner of a group is receiving.
func (w *heldWorld) received(g raft.GroupID) int64 {
	arriving := w.nodes[2].host.arrivals.list()
	if i := slices.IndexFunc(arriving, func(p SnapshotProgress) bool { return p.For.Group == g }); i >= 0 {
		return arriving[i].Received
	}
	return 0
}

func (w *heldWorld) wantLearner(g raft.GroupID, received int64, commands uint64) {
	w.t.Helper()
	if got, applied := w.received(g), w.nodes[2].machines[g].count; got != received || applied != commands {
		w.t.Fatalf("the learner of group %d is at byte %d of a snapshot and has %d commands, want %d and %d", g, got, applied, received, commands)
	}
}

// The leader has its whole log, from which the learner must not get the data either.
func TestAHeldLearnerGetsNothing(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 0
	w.addLearner(2)
	w.wantLearner(2, 0, 0)
	delete(w.heldAt, 2)
	w.waitForAgreement(2, heldCommands)
}

func TestAHeldSnapshotMakesWayAndContinues(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 1
	w.addLearner(2)
	w.addLearner(3)
	w.wantLearner(3, 0, heldCommands)
	w.write(2, 2)
	w.idle(15 * time.Second)
	w.wantLearner(2, statestore.ChunkBytes, 0)

	w.catchUpBytes = 0
	delete(w.heldAt, 2)
	w.idle(time.Second)
	w.wantLearner(2, 0, heldCommands+2)
	if w.catchUpBytes < 2*statestore.ChunkBytes/5 {
		t.Errorf("%d bytes have followed the snapshot, want the two commands that were written during the hold", w.catchUpBytes)
	}
	if w.sendTime < 0 || w.sendTime > time.Second {
		t.Errorf("the snapshot has taken %v, want the time without the hold", w.sendTime)
	}
}

func TestAHeldSnapshotIsGivenUp(t *testing.T) {
	const logKeepBytes = 8 << 20
	for name, cause := range map[string]func(*heldWorld){
		"long log":     func(w *heldWorld) { w.write(2, 5*logKeepBytes/statestore.ChunkBytes/2) },
		"full disk":    func(w *heldWorld) { w.nodes[1].host.SpareRoom(true) },
		"pinned files": func(w *heldWorld) { w.pinsTooMuch = true },
		"long time":    func(w *heldWorld) { w.now = w.now.Add(parkedTimeMax) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newHeldWorld(t, logKeepBytes)
			w.heldAt[2] = 1
			w.addLearner(2)
			w.wantLearner(2, statestore.ChunkBytes, 0)
			w.heldAt[2] = 0
			cause(w)
			w.idle(3 * time.Second)
			w.wantLearner(2, 0, 0)
			if mark := w.nodes[1].host.snapshotSender.lowestMark(raft.ReplicaKey{Group: 2, Replica: 1}); mark != 0 {
				t.Errorf("the log after entry %d is still kept", mark)
			}
			delete(w.heldAt, 2)
			w.waitForAgreement(2, w.nodes[1].machines[2].count)
		})
	}
}

func TestASnapshotEndsWhenItsLearnerLeaves(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 1
	w.addLearner(2)
	w.setLearners(2)
	delete(w.heldAt, 2)
	w.idle(3 * time.Second)
	w.wantLearner(2, 0, 0)
}

func TestAHeldSnapshotIsGivenUpForItsBacklog(t *testing.T) {
	const commandsPerHold = backlogBytesFree / (statestore.ChunkBytes / 5) * 6 / 10
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 1
	w.addLearner(2)
	w.write(2, commandsPerHold)
	w.idle(3 * time.Second)
	w.wantLearner(2, statestore.ChunkBytes, 0)

	w.heldAt[2] = statestore.ChunkBytes + 1
	w.idle(time.Second)
	w.wantLearner(2, 2*statestore.ChunkBytes, 0)
	w.heldAt[2] = 0
	w.write(2, commandsPerHold)
	w.idle(3 * time.Second)
	w.wantLearner(2, 0, 0)
}

func TestAHeldSnapshotEndsWithItsSender(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 1
	w.addLearner(2)
	w.heldAt[2] = 0
	host := w.nodes[1].host
	if err := host.Remove(raft.ReplicaKey{Group: 2, Replica: 1}); err != nil {
		t.Fatal(err)
	}
	w.idle(3 * time.Second)
	w.wantLearner(2, 0, 0)
	if s := host.snapshotSender; len(s.parked)+len(s.waiting)+len(s.marks) > 0 {
		t.Errorf("%d snapshots are parked, %d wait, and %d replicas keep their logs", len(s.parked), len(s.waiting), len(s.marks))
	}
}

func TestALearnerGetsTheLogInsteadOfASnapshot(t *testing.T) {
	for name, cause := range map[string]func(*heldWorld){
		"option is off":      func(w *heldWorld) { w.sendsLogs = true },
		"voters are damaged": (*heldWorld).damageVoters,
	} {
		t.Run(name, func(t *testing.T) {
			w := newHeldWorld(t, 0 /* logKeepBytes */)
			// No snapshot can begin, so only the log can bring the commands.
			w.heldAt[2] = 0
			cause(w)
			w.addLearner(2)
			w.wantLearner(2, 0, heldCommands)
			if want := heldCommands * (statestore.ChunkBytes / 5); w.catchUpBytes < want {
				t.Errorf("%d bytes of the log were counted, want at least %d", w.catchUpBytes, want)
			}
			w.catchUpBytes = 0
			w.write(2, 1)
			if w.catchUpBytes > 0 {
				t.Errorf("%d bytes were counted after the learner had caught up", w.catchUpBytes)
			}

			w.sendsLogs, w.heldAt[3] = false, 0
			w.addLearner(3)
			w.wantLearner(3, 0, 0)
		})
	}
}

func TestALearnerGetsTheLogIfItsLeaderIsDamagedLater(t *testing.T) {
	w := newHeldWorld(t, 0 /* logKeepBytes */)
	w.heldAt[2] = 0
	w.addLearner(2)
	w.damageVoters()
	w.wantLearner(2, 0, heldCommands)
}
