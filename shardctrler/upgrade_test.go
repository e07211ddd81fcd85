package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// rollingUpgrade is a cluster of the last release whose nodes are being upgraded.
type rollingUpgrade struct {
	*fakeCluster
	t *testing.T
	// nodes holds the nodes in the order of their IDs, starting at 1.
	nodes []*fakeNode
}

// startRolling creates a cluster of n nodes of the last release.
func startRolling(t *testing.T, n int) *rollingUpgrade {
	t.Helper()
	r := &rollingUpgrade{fakeCluster: newFakeCluster(t), t: t}
	defer func() {
		if t.Failed() {
			r.close()
		}
	}()
	for i := range n {
		name := string(rune('a' + i))
		r.nodes = append(r.nodes, r.addRelease(name, "", lastLevel))
		if i == 0 {
			mustInit(t, r.nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		}
		waitFor(t, name+" registered", 5*time.Second, func() bool { _, ok := r.nodes[i].controller().Identity(); return ok })
	}
	waitFor(t, "a cluster", time.Minute, func() bool { return r.checkSettled(n, 2, 16, min(n, 5)) == nil })
	return r
}

// restartUpgraded restarts nodes with this build.
func (r *rollingUpgrade) restartUpgraded(nodes ...*fakeNode) {
	r.t.Helper()
	for _, n := range nodes {
		n.crash()
		// Let the other nodes notice that their connections have ended.
		synctest.Wait()
		n.highestLevel = protocol.Highest
		n.start()
		r.awaitLeaders()
	}
	waitFor(r.t, "connections to all nodes", time.Minute, func() bool {
		for _, n := range r.upgrade(nodes[0], false /* finish */).Nodes {
			if n.Highest == 0 && r.isAlive(raft.NodeID(n.NodeId)) {
				return false
			}
		}
		return true
	})
}

// awaitLeaders waits until all groups have a leader.
func (r *rollingUpgrade) awaitLeaders() {
	r.t.Helper()
	waitFor(r.t, "leaders", time.Minute, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, g := range r.groups {
			if g.leader == 0 {
				return false
			}
		}
		return true
	})
}

func (r *rollingUpgrade) leader() *fakeNode {
	r.awaitLeaders()
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byID(r.groups[raft.ConfigGroup].leader)
}

// upgrade asks a node for the levels, or to finish the upgrade.
func (r *rollingUpgrade) upgrade(n *fakeNode, finish bool) *flotillav1.UpgradeStatus {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	s, err := n.controller().Upgrades().Upgrade(ctx, &flotillav1.UpgradeRequest{Finish: finish})
	if err != nil {
		r.t.Fatalf("Upgrade at %s with Finish = %v failed: %v", n.reg.Name, finish, err)
	}
	return s
}

// finish finishes the upgrade at a node. Like `flotilla upgrade finish`, it waits for the groups, whose leaders must
// first get the new map.
func (r *rollingUpgrade) finish(n *fakeNode) *flotillav1.UpgradeStatus {
	r.t.Helper()
	s := r.upgrade(n, true /* finish */)
	waitFor(r.t, "the level in all groups that are not held back", 10*time.Second, func() bool {
		if !slices.ContainsFunc(s.Groups, func(g *flotillav1.GroupLevel) bool { return raft.GroupID(g.Group) != r.heldBackGroup }) {
			return true
		}
		s = r.upgrade(n, false /* finish */)
		return false
	})
	return s
}

// checkLevels checks the level of the cluster. Each further argument is the level that one node's files must be
// prepared for, in the order of the nodes.
func (r *rollingUpgrade) checkLevels(cluster uint32, prepared ...uint32) {
	r.t.Helper()
	if got := r.leader().controller().machine.State().FeatureLevel(); got != cluster {
		r.t.Errorf("the cluster has level %d, want %d", got, cluster)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, want := range prepared {
		if got := r.nodes[i].prepared; got != want {
			r.t.Errorf("%s is prepared for level %d, want %d", r.nodes[i].reg.Name, got, want)
		}
	}
}

// The tests upgrade from lastLevel to topLevel.
const (
	lastLevel = protocol.Serving
	topLevel  = protocol.Highest
)

// firstTimeOnly returns an onPrepare hook that calls the given function only the first time.
func firstTimeOnly(hook func() error) func(uint32) error {
	var called atomic.Bool
	return func(uint32) error {
		if called.Swap(true) {
			return nil
		}
		return hook()
	}
}

// timesRaised counts how often the level was raised.
func (r *rollingUpgrade) timesRaised() (times int) {
	for _, e := range r.leader().controller().machine.State().Events {
		if e.Kind == "raise-level" {
			times++
		}
	}
	return times
}

// awaitCompletion waits until the cluster reaches the highest level without another command.
func (r *rollingUpgrade) awaitCompletion() {
	r.t.Helper()
	waitFor(r.t, "the level", 2*time.Minute, func() bool { return r.leader().controller().machine.State().Has(topLevel) })
	if times := r.timesRaised(); times != 1 {
		r.t.Errorf("the level was raised %d times, want once", times)
	}
}

func TestFinishUpgrade(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		r.restartUpgraded(r.nodes...)
		for _, n := range r.nodes {
			if s := r.upgrade(n, false /* finish */); s.Level != lastLevel || s.Next != topLevel || len(s.WaitingFor) != 0 || len(s.Nodes) != 3 || s.Nodes[2].Highest != topLevel || s.Nodes[2].Prepared != lastLevel {
				t.Errorf("before the upgrade is finished, %s reports %v, want the old level and nothing that blocks the highest level", n.reg.Name, s)
			}
		}
		r.checkLevels(lastLevel, lastLevel, lastLevel, lastLevel)
		r.heldBackGroup = 3
		if s := r.finish(r.nodes[2]); s.Level != topLevel || len(s.Groups) != 1 || s.Groups[0].Group != 3 || len(s.WaitingFor) != 1 {
			t.Errorf("while group 3 is held back, the status is %v, want the highest level and a wait for that group", s)
		}
		r.heldBackGroup = 0
		for _, n := range r.nodes {
			if s := r.finish(n); s.Level != topLevel || s.Next != topLevel || len(s.WaitingFor) != 0 {
				t.Errorf("finishing again at %s returned %v, want the highest level and nothing to wait for", n.reg.Name, s)
			}
		}
		r.checkLevels(topLevel, topLevel, topLevel, topLevel)
		if times := r.timesRaised(); times != 1 {
			t.Errorf("the level was raised %d times, want once", times)
		}
		waitFor(t, "the level in all maps", time.Minute, func() bool {
			for _, n := range r.nodes {
				if n.controller().Maps().Current().Level != topLevel {
					return false
				}
			}
			return true
		})
	})
}

// While a member is unresponsive or runs an old release, the level does not change, and the response says what to
// do.
func TestUnresponsiveOrOldMembersBlockTheUpgrade(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 5)
		defer r.close()
		r.restartUpgraded(r.nodes[:3]...)
		r.nodes[4].crash()
		state := func() shardmap.NodeState {
			n, _ := r.leader().controller().machine.State().Map().Node(5)
			return n.State
		}
		waitFor(t, "node 5 down", time.Minute, func() bool { return state() == shardmap.NodeDown })
		for _, finish := range []bool{false, true} {
			s := r.upgrade(r.nodes[0], finish)
			if s.Level != lastLevel || s.Next != topLevel || len(s.WaitingFor) != 2 {
				t.Fatalf("with Finish = %v, the status is %v, want the old level and two nodes that block the upgrade", finish, s)
			}
			if got := s.Nodes[3]; got.Highest != lastLevel || !strings.Contains(got.Problem, ": restart it with release 0.9.0 or later") {
				t.Errorf("the old node is %v, want its level and the advice to restart it", got)
			}
			if got := s.Nodes[4].Problem; !strings.Contains(got, "it has been down for ") || !strings.Contains(got, "`flotilla node remove e`") {
				t.Errorf("the problem of the silent node is %q", got)
			}
		}
		r.checkLevels(lastLevel, lastLevel, lastLevel, lastLevel, lastLevel, lastLevel)

		r.restartUpgraded(r.nodes[3])
		if _, err := r.leader().controller().propose(context.Background(), topology.RemoveNode{Node: 5}); err != nil {
			t.Fatal(err)
		}
		if s := r.upgrade(r.nodes[0], true /* finish */); s.Level != topLevel {
			t.Errorf("with node 5 removed, the status is %v, want the highest level", s)
		}
		r.checkLevels(topLevel, topLevel, topLevel, topLevel, topLevel, lastLevel)
	})
}

// The leader of the config group runs the last release.
func TestOldLeader(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		oldLeader := r.leader()
		for _, n := range r.nodes {
			if n != oldLeader {
				r.restartUpgraded(n)
			}
		}
		if r.leader() != oldLeader {
			t.Fatal("the leader has changed, so the test is ineffective")
		}
		for _, n := range r.nodes {
			for _, finish := range []bool{false, true} {
				if n == oldLeader {
					continue
				}
				s := r.upgrade(n, finish)
				if s.Level != lastLevel || s.Next != topLevel || len(s.WaitingFor) != 1 || !strings.Contains(s.WaitingFor[0], fmt.Sprintf("(%s): it runs version", oldLeader.reg.Name)) {
					t.Errorf("with Finish = %v at %s, the status is %v, want the old level and a wait for the old leader", finish, n.reg.Name, s)
				}
			}
		}
		r.checkLevels(lastLevel, lastLevel, lastLevel, lastLevel)
	})
}

// The leader crashes at each step of an upgrade. The next leader completes the upgrade if any node is prepared.
// Otherwise nothing has changed.
func TestTheLeaderCrashesDuringAnUpgrade(t *testing.T) {
	for _, crashPoint := range []string{"own files", "files of another node", "before the commit", "after the commit"} {
		t.Run(crashPoint, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				r := startRolling(t, 3)
				defer r.close()
				r.restartUpgraded(r.nodes...)
				leader := r.leader()
				crashed := make(chan struct{})
				killLeader := func() { r.kill(leader); close(crashed) }
				follower := r.nodes[leader.identity.Node%3]
				r.mu.Lock()
				switch crashPoint {
				case "own files":
					leader.onPrepare = firstTimeOnly(func() error { killLeader(); return errors.New("the disk is gone") })
				case "files of another node":
					follower.onPrepare = firstTimeOnly(func() error { killLeader(); return nil })
				default:
					r.shouldCrash = func(_ int, applied bool) bool {
						if shouldCrash := applied == (crashPoint == "after the commit"); shouldCrash {
							r.shouldCrash = nil
							close(crashed)
							return true
						}
						return false
					}
				}
				r.mu.Unlock()
				ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
				defer cancel()
				leader.controller().Upgrades().Upgrade(ctx, &flotillav1.UpgradeRequest{Finish: true})
				<-crashed
				if crashPoint == "own files" {
					time.Sleep(time.Minute)
					r.checkLevels(lastLevel, lastLevel, lastLevel, lastLevel)
					return
				}
				r.awaitCompletion()
				r.checkLevels(topLevel, topLevel, topLevel, topLevel)
			})
		})
	}
}

// The config group was recovered from a state before the upgrade. A single prepared node makes it raise the level
// again.
func TestPreparedNodeIsEnough(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		r.restartUpgraded(r.nodes...)
		other := r.nodes[r.leader().identity.Node%3]
		other.crash()
		other.prepared = topLevel
		other.start()
		r.awaitCompletion()
		r.checkLevels(topLevel, topLevel, topLevel, topLevel)
	})
}

// A node joins after the members were asked for their levels. It is upgraded with them, or blocks the upgrade if it is
// too old.
func TestJoinWhileFinishing(t *testing.T) {
	for _, release := range []uint32{lastLevel, protocol.Highest} {
		t.Run(fmt.Sprint("release ", release), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				r := startRolling(t, 3)
				defer r.close()
				r.restartUpgraded(r.nodes...)
				leader := r.leader()
				follower := r.nodes[leader.identity.Node%3]
				r.mu.Lock()
				leader.onPrepare = firstTimeOnly(func() error {
					r.nodes = append(r.nodes, r.addRelease("late", "", release))
					waitFor(t, "late registered", 5*time.Second, func() bool { _, ok := r.nodes[3].controller().Identity(); return ok })
					return nil
				})
				r.mu.Unlock()
				s := r.upgrade(follower, true /* finish */)
				if release == protocol.Highest {
					if s.Level != topLevel || len(s.Nodes) != 4 {
						t.Errorf("after a node of this release has joined, the status is %v, want the highest level and 4 nodes", s)
					}
					r.checkLevels(topLevel, topLevel, topLevel, topLevel, topLevel)
					return
				}
				if s.Level != lastLevel || len(s.WaitingFor) != 1 || !strings.Contains(s.WaitingFor[0], "(late)") {
					t.Errorf("after a node of the last release has joined, the status is %v, want the old level and a wait for that node", s)
				}
				r.restartUpgraded(r.nodes[3])
				r.awaitCompletion()
				r.checkLevels(topLevel, topLevel, topLevel, topLevel, topLevel)
			})
		})
	}
}

func TestTwoFinishAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		r.restartUpgraded(r.nodes...)
		done := make(chan *flotillav1.UpgradeStatus)
		for i := range 6 {
			go func() { done <- r.finish(r.nodes[i%3]) }()
		}
		for range 6 {
			if s := <-done; s.Level != topLevel || len(s.WaitingFor) > 0 {
				t.Errorf("a concurrent call returned %v, want the highest level and nothing to wait for", s)
			}
		}
		if times := r.timesRaised(); times != 1 {
			t.Errorf("the level was raised %d times, want once", times)
		}
	})
}

// A new cluster begins at the highest level that all its nodes support, and refuses nodes that are too old for it.
func TestNewClusterBeginsWithTheCommonLevel(t *testing.T) {
	for _, oldest := range []uint32{lastLevel, protocol.Highest} {
		t.Run(fmt.Sprint("with release ", oldest), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				r := &rollingUpgrade{fakeCluster: newFakeCluster(t), t: t}
				defer r.close()
				r.nodes = append(r.nodes, r.add("a", ""), r.addRelease("b", "", oldest))
				mustInit(t, r.nodes[0], initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
				waitFor(t, "b registered", time.Minute, func() bool { _, ok := r.nodes[1].controller().Identity(); return ok })
				r.checkLevels(oldest, oldest, oldest)
				lateNode := r.addRelease("late", "", lastLevel)
				if oldest == lastLevel {
					waitFor(t, "late registered", time.Minute, func() bool { _, ok := lateNode.controller().Identity(); return ok })
					return
				}
				waitFor(t, "late refused", time.Minute, func() bool {
					waits := lateNode.controller().WaitingFor()
					return len(waits) == 1 && strings.Contains(waits[0], "refused") && strings.Contains(waits[0], "upgrade node late")
				})
				// Every node refuses an old node, not only the leader.
				for _, n := range r.nodes {
					_, err := n.controller().Register(context.Background(), &flotillav1.RegisterRequest{RandomId: "x", Name: "x", Addr: "x:1", Protocol: lastLevel, OldestProtocol: lastLevel})
					if status.Code(err) != codes.FailedPrecondition {
						t.Errorf("%s answers the registration of an old node with %v, want FailedPrecondition", n.reg.Name, err)
					}
				}
			})
		})
	}
}

func TestNoClusterBeginsBelowServing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		n := f.add("a", "")
		f.addRelease("b", "", protocol.Serving-1)
		_, err := n.controller().Init(t.Context(), initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		if _, hasIdentity := n.controller().Identity(); status.Code(err) != codes.FailedPrecondition || hasIdentity {
			t.Errorf("Init returned %v, want a refusal that changes nothing", err)
		}
	})
}

// connWithoutServices leads to a node that knows no call.
type connWithoutServices struct{ grpc.ClientConnInterface }

func (connWithoutServices) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return status.Error(codes.Unimplemented, "unknown service")
}

func TestANodeWithoutTheUpgradesServiceIsOldAndNotSilent(t *testing.T) {
	response, err := askAnyAddress(t.Context(), []grpc.ClientConnInterface{connWithoutServices{}}, new(flotillav1.PrepareLevelRequest))
	mayRaise, waitingFor := mayRaiseFiles([]*memberLevels{{name: "first", response: response}}, true /* isForced */)
	if err != nil || mayRaise || !strings.Contains(waitingFor, "(first)") {
		t.Errorf("got %v, %v and %q; want a wait that names the node", err, mayRaise, waitingFor)
	}
}

// If Init is interrupted while the node prepares its files, the node must already have its identity. Without one,
// it could join another cluster and force its level on that cluster.
func TestOnlyMembersArePrepared(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := &rollingUpgrade{fakeCluster: newFakeCluster(t), t: t}
		defer r.close()
		n := r.add("a", "")
		r.nodes = append(r.nodes, n)
		if _, err := n.controller().Upgrades().PrepareLevel(t.Context(), &flotillav1.PrepareLevelRequest{Level: topLevel}); err == nil {
			t.Error("a node without a cluster prepares for a level")
		}
		r.mu.Lock()
		n.onPrepare = firstTimeOnly(func() error { return errors.New("disk full") })
		r.mu.Unlock()
		if _, err := n.controller().Init(t.Context(), initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */)); err == nil || !strings.Contains(err.Error(), "disk full") {
			t.Errorf("Init returned %v, want the error of the full disk", err)
		}
		n.crash()
		if n.identity.Node != 1 {
			t.Fatal("the node began to prepare its files before it had an identity")
		}
		n.start()
		r.awaitLeaders()
		mustInit(t, n, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		r.checkLevels(lastLevel, lastLevel)
	})
}

// PrepareLevel refuses a request for another node, because an address may have changed hands.
func TestPrepareLevelIsForOneNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		r.restartUpgraded(r.nodes...)
		service := r.nodes[0].controller().Upgrades()
		cluster := r.nodes[0].identity.ClusterID
		for _, invalid := range []*flotillav1.PrepareLevelRequest{{Level: topLevel}, {ClusterId: cluster, NodeId: 2, Level: topLevel}, {ClusterId: "other", NodeId: 1, Level: topLevel}, {ClusterId: cluster, NodeId: 1, Level: topLevel + 1}} {
			if answer, err := service.PrepareLevel(context.Background(), invalid); err == nil {
				t.Errorf("the invalid request %v returned %v, want an error", invalid, answer)
			}
		}
		r.checkLevels(lastLevel, lastLevel, lastLevel, lastLevel)
	})
}

// An upgrade can be finished while gossip still lists the address of each node's earlier process.
func TestFinishWithAnOutdatedAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startRolling(t, 3)
		defer r.close()
		r.restartUpgraded(r.nodes...)
		r.mu.Lock()
		for _, n := range r.nodes {
			n.formerAddr = "former-" + n.addr
		}
		r.mu.Unlock()
		if s := r.finish(r.nodes[0]); s.Level != topLevel || len(s.WaitingFor) != 0 {
			t.Errorf("finishing the upgrade returned %v, want the highest level and nothing to wait for", s)
		}
		r.checkLevels(topLevel, topLevel, topLevel, topLevel)
	})
}
