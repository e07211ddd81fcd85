package shardkv

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// comparedMove is a move of shard 0 in which the test controls the results of replica comparisons.
type comparedMove struct {
	*twoGroups
	source, target *testServer
	// isOld keeps both groups at the lowest feature level until the move begins.
	isOld atomic.Bool
	// isDisputed makes comparisons end without a majority.
	isDisputed atomic.Bool

	// stepsMu guards steps.
	stepsMu sync.Mutex
	// steps has an element "group:source/target" for each step of a comparison. It names the group that compared, and
	// the shard's states at the source and at the target.
	steps []string
}

// serveComparedMove runs a test of a move with the given method. For machine.ByPages, the groups are as in an old data
// directory: they serve only once the move has begun.
func serveComparedMove(t *testing.T, method machine.Verification, test func(m *comparedMove), optionChanges ...func(*Options)) {
	m := new(comparedMove)
	m.isOld.Store(method == machine.ByPages)
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		m.twoGroups = w
		m.source = a
		m.target = b
		m.put(keyIn(0))
		test(m)
	}, append(optionChanges, func(o *Options) {
		o.Compare = m.compare
		clusterLevel := o.Level
		o.Level = func() uint32 {
			if m.isOld.Load() {
				return protocol.Lowest
			}
			return clusterLevel()
		}
	})...)
}

// put writes a key at the source, even if that does not serve yet.
func (m *comparedMove) put(key string) {
	m.source.wantCommit(&machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: []byte(key), Value: []byte("right")}}}, machine.CodeOK)
}

// compare fakes Options.Compare. It takes two steps for the source's keys, and one step for any other range.
func (m *comparedMove) compare(_ context.Context, id raft.GroupID, keys statestore.KeyRange) (multiraft.Comparison, error) {
	time.Sleep(time.Millisecond)
	if machine.CoversKeysOf(1, keys.Lo, keys.Hi) {
		m.Errorf("the range %q has keys of a shard that does not move", keys)
	}
	m.stepsMu.Lock()
	defer m.stepsMu.Unlock()
	m.steps = append(m.steps, fmt.Sprintf("%d:%v/%v", id, m.source.shard(0).State, m.target.shard(0).State))
	c := multiraft.Comparison{Replicas: []multiraft.Verdict{{Member: raft.Member{Replica: 1}, Finding: multiraft.Equal}}}
	if m.isDisputed.Load() {
		c.Replicas[0].Finding = multiraft.Disputed
	}
	if id == m.source.id && machine.CoversKeysOf(0, keys.Lo, keys.Hi) && !bytes.HasSuffix(keys.Lo, []byte("half")) {
		c.Next = append(slices.Clone(keys.Lo), "half"...)
	}
	return c, nil
}

// wantSteps checks how many comparison steps a group ran while the shard was in the given states.
func (m *comparedMove) wantSteps(want int, group *testServer, states string) {
	m.Helper()
	m.stepsMu.Lock()
	defer m.stepsMu.Unlock()
	if got := strings.Count(fmt.Sprint(m.steps), fmt.Sprintf("%d:%s", group.id, states)); got != want {
		m.Errorf("group %d ran %d comparison steps in the states %q, want %d: %v", group.id, got, states, want, m.steps)
	}
}

// start begins the move, and passes each of the source's responses to the function tamper.
func (m *comparedMove) start(tamper func(*flotillav1.PullRequest, *flotillav1.PullResponse)) {
	m.intercept(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) bool {
		tamper(q, r)
		return false
	})
	if m.isOld.Load() {
		m.source.wantCommit(&machine.MoveEntry{Kind: machine.MoveBeginExport, ID: 1, Generation: 1, Peer: m.target.id}, machine.CodeOK)
		m.isOld.Store(false)
		m.waitUntil("both groups are raised", func() bool {
			return min(m.source.server.GroupLevel(m.source.id), m.target.server.GroupLevel(m.target.id)) == protocol.Serving
		})
	}
	m.beginMove(m.target, m.source.id, 0 /* shard */, 1 /* id */, 1 /* generation */)
}

// runUntilServed begins the move, and drops the source's responses once the target serves the shard.
func (m *comparedMove) runUntilServed() {
	isServed := func() bool { return m.target.shard(0).State == machine.ShardOwned }
	m.start(func(*flotillav1.PullRequest, *flotillav1.PullResponse) {})
	m.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return isServed() })
	m.waitUntil("the target serves the shard", isServed)
}

func (m *comparedMove) waitDone() {
	m.Helper()
	m.waitUntil("the move is done", func() bool { return !m.target.isImporting(0) && m.source.shard(0).State == machine.ShardAbsent })
}

// waitHeld waits until the move is reported as stuck with the given advice, and checks the shard's state at
// the source.
func (m *comparedMove) waitHeld(wantState machine.ShardState, advice string) {
	m.Helper()
	m.waitUntil("the move is held", func() bool { return strings.Contains(fmt.Sprint(m.target.server.HeldMoves()), advice) })
	time.Sleep(10 * time.Second)
	if got := m.source.shard(0).State; got != wantState {
		m.Fatalf("the shard is %v at the source, want %v", got, wantState)
	}
}

func (m *comparedMove) force() {
	order := &flotillav1.ImportShard{Generation: 1, FromGroup: uint64(m.source.id), Forced: true}
	m.target.server.Import(m.target.id, 1, order, func(*flotillav1.MoveReport, error) {})
}

// corruptPage changes a value in a page, and updates the checksum to match.
func corruptPage(r *flotillav1.PullResponse) {
	if len(r.Items) > 0 {
		r.Items[0].Stored = bytes.Replace(r.Items[0].Stored, []byte("right"), []byte("wrong"), 1)
		r.Checksum = wireform.ItemsChecksum(r.Items)
	}
}

func TestAMoveComparesBeforeAndAfterItsPause(t *testing.T) {
	const steps = 3
	for _, method := range []machine.Verification{machine.ByPages, machine.ByDigests} {
		serveComparedMove(t, method, func(m *comparedMove) {
			var hasCorrupted atomic.Bool
			m.start(func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) {
				if r.Handed != nil && !hasCorrupted.Swap(true) {
					r.Checksum++ // The target has to ask again while no group serves the shard.
				}
			})
			m.waitDone()
			m.wantSteps(steps, m.source, "exporting/importing")
			m.wantSteps(0, m.source, "handed-off/importing")
			m.wantSteps(steps, m.source, "handed-off/owned")
			m.wantSteps(0, m.target, "")
		})
	}
}

func TestNothingIsCopiedFromAnUnconfirmedLeader(t *testing.T) {
	serveComparedMove(t, machine.ByPages, func(m *comparedMove) {
		m.isDisputed.Store(true)
		m.start(func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) {
			if len(r.Items) > 0 && m.isDisputed.Load() {
				m.Error("the source sent a page although no majority had confirmed its copy")
			}
		})
		m.waitHeld(machine.ShardExporting, "move cancel 1")
		m.isDisputed.Store(false)
		m.waitDone()
	})
}

// TestOldCopiesStayWithoutAMajority replaces the source's state after the target has verified its stored copy, as if
// another replica had become the leader. The source must keep its copies until a majority agrees, or the move is
// forced.
func TestOldCopiesStayWithoutAMajority(t *testing.T) {
	for _, unblock := range []func(*comparedMove){(*comparedMove).force, func(m *comparedMove) { m.isDisputed.Store(false) }} {
		serveComparedMove(t, machine.ByPages, func(m *comparedMove) {
			m.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
				if q.Want == flotillav1.PullRequest_WANT_SCAN && r.Frozen && r.Done {
					m.isDisputed.Store(true)
					m.source.host.withLock(func() { m.source.host.replica.restart(m) })
				}
			})
			m.waitHeld(machine.ShardHandedOff, "move finish")
			unblock(m)
			m.waitDone()
		})
	}
}

// TestOldCopiesStayIfTheMajorityHasOtherData has a leader hand off a shard with a key that the majority lacks. Only the
// digests show the difference.
func TestOldCopiesStayIfTheMajorityHasOtherData(t *testing.T) {
	serveComparedMove(t, machine.ByPages, func(m *comparedMove) {
		repair := sync.OnceFunc(func() {
			sourceReplica := m.source.host.replica
			b := sourceReplica.replica.NewBatch()
			b.Delete(machine.AppendValueKey(nil, 0, sourceReplica.shard(0).Incarnation, []byte(keyIn(0))))
			sourceReplica.index++
			b.SetApplied(sourceReplica.index, 1, raft.Membership{})
			if err := b.Commit(); err != nil {
				m.Error(err)
			}
			sourceReplica.restart(m)
		})
		m.start(func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) {
			if r.Handed != nil {
				m.source.host.withLock(repair)
			}
		})
		m.waitHeld(machine.ShardHandedOff, "has received other data")
		m.target.host.withLock(func() { m.target.host.replica.restart(m) })
		if x, _ := m.target.host.replica.machine.currentMoves().FindImport(0); x.Import.HandOffDigest == nil {
			m.Error("a restart has lost the digest of the hand-off")
		}
		m.force()
		m.waitDone()
	})
}

// TestASecondCopyNeedsASecondComparison corrupts the first copy, so that the target has to copy the shard again after
// the hand-off. The source must first compare its replicas again. Without a majority, it takes the shard back.
func TestASecondCopyNeedsASecondComparison(t *testing.T) {
	for _, disputed := range []bool{false, true} {
		serveComparedMove(t, machine.ByPages, func(m *comparedMove) {
			m.start(func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) {
				if r.Frozen {
					m.isDisputed.Store(disputed)
				} else {
					corruptPage(r)
				}
			})
			if disputed {
				m.waitUntil("the source serves again", func() bool { return m.source.shard(0).Generation == 3 })
				return
			}
			m.waitDone()
			m.wantSteps(3, m.source, "handed-off/importing")
		})
	}
}

func TestBothGroupsCompareAgainIfTheirLeadersDiffer(t *testing.T) {
	// After the hand-off, the source's pages are corrupt for this many rounds of comparison: one, or practically all.
	for _, rounds := range []uint64{1, 99} {
		serveComparedMove(t, machine.ByPages, func(m *comparedMove) {
			m.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
				if r.Frozen && q.Round < rounds {
					corruptPage(r)
				}
			})
			if rounds > 1 {
				m.waitHeld(machine.ShardHandedOff, "has received other data")
				m.force()
				m.waitDone()
				return
			}
			m.waitDone()
			m.wantSteps(6, m.source, "handed-off/owned")
			m.wantSteps(4, m.target, "handed-off/owned")
		})
	}
}
