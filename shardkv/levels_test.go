package shardkv

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// raisePositions returns the positions among all proposals of the commands that raise the group to the highest level.
func (h *fakeHost) raisePositions() (positions []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, c := range h.commands {
		if raise, ok := c.(*machine.RaiseLevel); ok && raise.Level == protocol.Highest {
			positions = append(positions, i)
		}
	}
	return positions
}

// TestAGroupFollowsTheClusterLevel checks that the leader raises its group's feature level once, retries if
// that fails, and otherwise writes nothing.
func TestAGroupFollowsTheClusterLevel(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		entriesBefore := b.host.committedEntries()
		time.Sleep(time.Minute)
		if got := b.server.GroupLevel(b.id); got != protocol.Serving || b.host.committedEntries() != entriesBefore {
			t.Fatalf("the group has level %d after %d entries, want its first level and no entry", got, b.host.committedEntries()-entriesBefore)
		}
		b.host.withLock(func() { b.host.leader = 0 })
		b.level.Store(protocol.Highest)
		time.Sleep(10 * time.Second)
		if n := len(b.host.raisePositions()); n != 0 {
			t.Fatalf("a follower proposed the level %d times, want 0", n)
		}
		b.host.withLock(func() { b.host.leader, b.host.err = selfNode, errors.New("lost") })
		time.Sleep(10 * time.Second)
		if n := len(b.host.raisePositions()); n < 2 || n > 200 {
			t.Fatalf("the level was proposed %d times while all proposals failed, want 2 to 200", n)
		}
		b.host.withLock(func() { b.host.err = nil })
		time.Sleep(5 * time.Second)
		if got := b.server.GroupLevel(b.id); got != protocol.Highest || b.host.committedEntries() != entriesBefore+1 {
			t.Fatalf("the group has level %d after %d entries, want the highest after 1 entry", got, b.host.committedEntries()-entriesBefore)
		}
		time.Sleep(time.Minute)
		if b.host.committedEntries() != entriesBefore+1 {
			t.Fatalf("the group committed %d entries in total, want only the one that raised its level", b.host.committedEntries()-entriesBefore)
		}
		if b.server.GroupLevel(99) != 0 {
			t.Error("a group that is not here has a level")
		}
	})
}

// TestAReplicaThatArrivesLateIsRaised adds a replica of a group at level 1 after all groups of the
// node have the highest level. This node becomes the group's leader only later.
func TestAReplicaThatArrivesLateIsRaised(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.level.Store(protocol.Highest)
		time.Sleep(10 * time.Second)
		if got := b.server.GroupLevel(b.id); got != protocol.Highest {
			t.Fatalf("the group has level %d, want the highest", got)
		}
		b.host.withLock(func() { b.host.leader = 0 })
		lateReplica := newTestReplica(t, statestore.OpenModel(statestore.NewModel(), nil), testGroup, b.server.NewStateMachine(b.id))
		b.host.withLock(func() { b.host.replica = lateReplica })
		time.Sleep(5 * time.Second)
		if got := b.server.GroupLevel(b.id); got != protocol.Lowest {
			t.Fatalf("the replica that arrived has level %d, want 1", got)
		}
		b.host.withLock(func() { b.host.leader = selfNode })
		time.Sleep(5 * time.Second)
		if got := b.server.GroupLevel(b.id); got != protocol.Highest {
			t.Errorf("the group has level %d although this node leads it, want the highest", got)
		}
	})
}

// TestANewGroupBeginsAtTheClusterLevel checks that the first command of a new group raises its level.
func TestANewGroupBeginsAtTheClusterLevel(t *testing.T) {
	serveTwo(t, func(_ *twoGroups, _, _ *testServer) {
		b := newTestServer(t, testGroup, nil)
		defer b.server.Close()
		b.level.Store(protocol.Highest)
		b.assignShards(0)
		if got := b.host.raisePositions(); !slices.Equal(got, []int{0}) || b.server.GroupLevel(b.id) != protocol.Highest {
			t.Errorf("the level was proposed at the positions %v and is %d, want position 0 and the highest", got, b.server.GroupLevel(b.id))
		}
	})
}

// TestATargetFirstGetsTheLevelOfItsSource moves a shard between groups of different feature levels. The source's level
// is raised at various steps of the move. The target must reach that level before it activates the shard.
func TestATargetFirstGetsTheLevelOfItsSource(t *testing.T) {
	raise := func(b *testServer) {
		b.host.commit(machine.EncodeCommand(&machine.RaiseLevel{Level: protocol.Highest}))
	}
	for _, test := range []struct {
		name string
		// raiseAt is the kind of pull request at which the source's level is raised.
		raiseAt flotillav1.PullRequest_Want
		// targetHigher is true if the target has the higher level.
		targetHigher bool
	}{
		{name: "before the scan", raiseAt: flotillav1.PullRequest_WANT_SCAN},
		{name: "after the scan", raiseAt: flotillav1.PullRequest_WANT_TOUCHED},
		{name: "before the hand-off", raiseAt: flotillav1.PullRequest_WANT_HAND_OFF},
		{name: "from a lower level", targetHigher: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *testServer) {
				a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
				a.fillTwoPages()
				var isRaised atomic.Bool // Requests that measure the round trip run beside the others.
				isRaised.Store(test.targetHigher)
				if test.targetHigher {
					raise(b)
				}
				w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
					if q.GetWant() != test.raiseAt || isRaised.Swap(true) {
						return false
					}
					raise(a)
					return true // Drop the response, so that the target asks again.
				})
				w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
				w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned && !b.isImporting(0) })
				if got := b.server.GroupLevel(b.id); got != protocol.Highest {
					t.Fatalf("the target has level %d, want the highest", got)
				}
				raises := b.host.raisePositions()
				if len(raises) != 1 {
					t.Fatalf("the level was proposed at the positions %v, want once", raises)
				}
				if activateAt := slices.IndexFunc(b.host.commands, func(c machine.Command) bool {
					m, ok := c.(*machine.MoveEntry)
					return ok && m.Kind == machine.MoveActivate
				}); activateAt < raises[0] {
					t.Errorf("the shard was activated by command %d, before the level was raised by command %d", activateAt, raises[0])
				}
				q := newRequest(wireGet(keyIn(0)))
				q.Group = uint64(otherGroup)
				if r := b.wantCode(b.do(q), flotillav1.Code_OK); string(r.Results[0].Value) != "v" {
					t.Errorf("the target returned %q, want v", r.Results[0].Value)
				}
			})
		})
	}
}
