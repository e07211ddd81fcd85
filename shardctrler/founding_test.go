package shardctrler

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// modelNode is a node in the model of how nodes agree on which of them creates the cluster. Each of its steps is
// either one request, or the decision at the end of a round.
type modelNode struct {
	candidacy
	// next is the index of the node to ask next.
	next     int
	objected bool
	// founded is true if the node has created a cluster.
	founded bool
	// foundOtherCluster is true if the node has learned of another node's cluster.
	foundOtherCluster bool
	dead              bool
}

type modelNodes [3]modelNode

// successors returns all states that can follow this one.
func (world modelNodes) successors() (next []modelNodes) {
	for i := range world {
		if world[i].dead || world[i].founded || world[i].foundOtherCluster {
			continue
		}
		afterStep := world
		afterStep.step(i)
		next = append(next, afterStep)
		if afterDeath := world; !afterDeath.anyDead() {
			afterDeath[i] = modelNode{dead: true}
			next = append(next, afterDeath)
		}
	}
	return next
}

func (world *modelNodes) anyDead() bool { return world[0].dead || world[1].dead || world[2].dead }

func (world *modelNodes) step(i int) {
	node := &world[i]
	switch {
	case node.state == candidacyNone:
		node.beginRound()
	case node.state == candidacyFounding:
		node.founded = true
		node.withdraw()
	case node.next < len(world):
		other := &world[node.next]
		node.next++
		if other == node || other.dead {
			return
		}
		if other.handleRequest(node.ownID) {
			node.objected = true
		}
		if other.founded {
			node.foundOtherCluster = true
			node.withdraw()
		}
	default:
		if node.objected || !node.finishRound() {
			node.beginRound()
		}
		node.next, node.objected = 0, false
	}
}

// Three nodes try to create a cluster at the same time, and one may die. The test explores every order of their
// requests. At most one cluster is created, and every state can still lead to one.
func TestOneFounder(t *testing.T) {
	var initial modelNodes
	for i := range initial {
		initial[i].ownID = string(rune('a' + i))
	}
	predecessors := make(map[modelNodes][]modelNodes)
	seen := map[modelNodes]bool{initial: true}
	var withCluster []modelNodes
	for pending := []modelNodes{initial}; len(pending) > 0; {
		world := pending[len(pending)-1]
		pending = pending[:len(pending)-1]
		founders := 0
		for _, node := range world {
			if node.founded || node.state == candidacyFounding {
				founders++
			}
			if node.founded {
				withCluster = append(withCluster, world)
			}
		}
		if founders > 1 {
			t.Fatalf("two nodes create a cluster in the state %+v", world)
		}
		for _, next := range world.successors() {
			predecessors[next] = append(predecessors[next], world)
			if !seen[next] {
				seen[next] = true
				pending = append(pending, next)
			}
		}
	}
	// leadsToCluster has the states from which a cluster can be reached.
	leadsToCluster := make(map[modelNodes]bool)
	for len(withCluster) > 0 {
		world := withCluster[len(withCluster)-1]
		withCluster = withCluster[:len(withCluster)-1]
		if !leadsToCluster[world] {
			leadsToCluster[world] = true
			withCluster = append(withCluster, predecessors[world]...)
		}
	}
	for world := range seen {
		if !leadsToCluster[world] {
			t.Fatalf("no cluster can be reached from %+v", world)
		}
	}
	t.Logf("%d states", len(seen))
}

// All nodes run Init at about the same time. One succeeds, the others name its cluster in their errors, and all of
// them join it.
func TestInitAtAllNodesAtOnce(t *testing.T) {
	for seed := range uint64(40) {
		bubble.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			f := newFakeCluster(t)
			defer f.close()
			f.callDelay = func() time.Duration {
				f.mu.Lock()
				defer f.mu.Unlock()
				return time.Duration(random.IntN(4)) * time.Millisecond
			}
			nodes := make([]*fakeNode, 2+int(seed%4))
			delays := make([]time.Duration, len(nodes))
			for i := range delays {
				delays[i] = time.Duration(random.IntN(6)) * time.Millisecond * time.Duration(seed%3)
			}
			for i := range nodes {
				nodes[i] = f.add(fmt.Sprint("n", i), "")
			}
			clusters, errs := make([]string, len(nodes)), make([]error, len(nodes))
			var inits sync.WaitGroup
			for i, n := range nodes {
				inits.Go(func() {
					time.Sleep(delays[i])
					answer, err := n.controller().Init(context.Background(), initRequest(16, 1, 1))
					clusters[i], errs[i] = answer.GetClusterId(), err
				})
			}
			inits.Wait()
			cluster := strings.Join(clusters, "")
			if len(cluster) != len(NewClusterID()) {
				t.Fatalf("seed %d: the calls of Init created the clusters %q, with the errors %v; want exactly one cluster", seed, clusters, errs)
			}
			for _, err := range errs {
				if err != nil && (status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), cluster)) {
					t.Errorf("seed %d: an init that does not name %s: %v", seed, cluster, err)
				}
			}
			waitFor(t, "all belong to it", 10*time.Second, func() bool {
				for _, n := range nodes {
					if id, _ := n.controller().Identity(); id.ClusterID != cluster {
						return false
					}
				}
				return true
			})
		})
	}
}

// Node a asks node b for agreement before b's gossip knows a. When b runs Init itself, it must ask a in turn.
func TestInitQueriesAnUnknownCallerInTurn(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		b := f.add("b", "")
		a := f.add("a", "")
		f.mu.Lock()
		b.seesOnlyMembers = true
		f.mu.Unlock()
		for _, v := range a.controller().askAll(t.Context(), a.Peers()) {
			if v.hasObjection || v.err != nil {
				t.Fatalf("node a asked for agreement and got %+v, want no objection and no error", v)
			}
		}
		// Node a now has the consent of b.
		a.controller().candidacy.update(func(c *candidacy) { c.beginRound(); c.finishRound() })
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if answer, err := b.controller().Init(ctx, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */)); err == nil {
			t.Errorf("b made cluster %s beside that of a", answer.ClusterId)
		}
	})
}

// Trying the join addresses takes seconds if their hosts do not respond at all. Init must still succeed.
func TestInitDespiteDeadAddresses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		f.meet = func(context.Context) ([]Peer, []string) {
			time.Sleep(4 * time.Second)
			return nil, []string{"dead:7001"}
		}
		a := f.add("a", "")
		if answer := mustInit(t, a, initRequest(16, 1, 1)); !strings.Contains(answer.Warning, "dead:7001") {
			t.Errorf("the warning is %q, want it to name the dead address", answer.Warning)
		}
	})
}

// The caller of Init may give up. If it does so before the cluster is founded, none is created. If it does so
// afterwards, Init completes the cluster, because other nodes may already know of it.
func TestInitWithoutItsCaller(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		f.meet = func(context.Context) ([]Peer, []string) {
			time.Sleep(4 * time.Second)
			return nil, []string{"dead:7001"}
		}
		a := f.add("a", "")
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if _, err := a.controller().Init(ctx, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */)); err == nil {
			t.Error("init succeeded after its caller had gone")
		}
		if id, _ := a.controller().Identity(); id.ClusterID != "" {
			t.Errorf("cluster %s was created after the caller had gone", id.ClusterID)
		}
		ctx, cancelCall := context.WithCancel(t.Context())
		a.onFound = cancelCall
		if _, err := a.controller().Init(ctx, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */)); err != nil {
			t.Errorf("the cluster was left incomplete: %v", err)
		}
	})
}

// A rival that has precedence and then dies delays an Init only by seconds.
func TestInitOutlivesARival(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		// Node a becomes a candidate, and then makes no progress.
		a.controller().candidacy.update((*candidacy).beginRound)
		var took time.Duration
		done := make(chan error)
		go func() {
			began := time.Now()
			_, err := b.controller().Init(context.Background(), initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
			took = time.Since(began)
			done <- err
		}()
		time.Sleep(2 * time.Second)
		select {
		case err := <-done:
			t.Fatalf("b did not wait for a: %v", err)
		default:
		}
		a.crash()
		if err := <-done; err != nil || took > 3*time.Second {
			t.Errorf("Init at node b returned after %v with the error %v, want success within 3 s", took, err)
		}
	})
}

// A node that gossip knows, but that does not answer, has no say in the cluster's level.
func TestASilentNodeDoesNotLowerTheFirstLevel(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		f.meet = func(context.Context) ([]Peer, []string) { return []Peer{{Addr: "silent:7000"}}, nil }
		a, silent := f.add("a", ""), f.addRelease("silent", "", protocol.Highest-2)
		f.addRelease("b", "", protocol.Highest-1)
		silent.crash()
		mustInit(t, a, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		if level := a.controller().options.Levels.Prepared(); level != protocol.Highest-1 {
			t.Errorf("the cluster has the level %d, want that of node b", level)
		}
		silent.start()
		waitFor(t, "the older node is refused", time.Minute, func() bool {
			return strings.Contains(strings.Join(silent.controller().WaitingFor(), ""), "upgrade node silent")
		})
	})
}
