//go:build long

package node

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

var scaleBytes = flag.Int64("scale-bytes", 0, "run TestLongTenNodes with values of this total size in bytes")

// scaleCluster is ten nodes of one process, under load.
type scaleCluster struct {
	*testing.T
	cl    *world
	nodes []testNode
	// replicasMade is the number of replicas ever created, as of the last call of waitBalanced.
	replicasMade int
}

func (s *scaleCluster) add() { s.nodes = append(s.nodes, s.cl.add()) }

// fill writes size bytes in values of 4 KiB.
func (s *scaleCluster) fill(size int64) {
	const valueBytes, writers = 4 << 10, 64
	var next atomic.Int64
	var writing sync.WaitGroup
	for i := range writers {
		c := s.nodes[i%len(s.nodes)].servers.pool.First()
		writing.Go(func() {
			value := bytes.Repeat([]byte{byte(i)}, valueBytes)
			for n := next.Add(1); n <= size/valueBytes; n = next.Add(1) {
				if _, err := c.Put(s.Context(), fmt.Sprint("value", n), value); err != nil {
					s.Errorf("a put failed: %v", err)
					return
				}
			}
		})
	}
	writing.Wait()
}

// countReplicas returns the lowest and highest number of replicas on the given nodes, and the
// number of replicas ever created.
func (s *scaleCluster) countReplicas(nodes []testNode) (lowestCount, highestCount, replicasMade int) {
	m := s.nodes[1].ctrl.Maps().Current()
	counts := make(map[uint64]int)
	for _, g := range m.Groups {
		if g.ID == 1 {
			continue
		}
		highestID := 0
		for _, member := range g.Members {
			counts[uint64(member.Node)]++
			highestID = max(highestID, int(member.Replica))
		}
		replicasMade += highestID
	}
	lowestCount = 1 << 30
	for _, n := range nodes {
		lowestCount = min(lowestCount, counts[uint64(n.id())])
		highestCount = max(highestCount, counts[uint64(n.id())])
	}
	return lowestCount, highestCount, replicasMade
}

const (
	// progressInterval is the pause between two status calls of waitBalanced.
	progressInterval = 100 * time.Millisecond
	// silentChecksMax is the number of status calls that a short step may end within, without showing progress.
	silentChecksMax = 20
)

// waitBalanced waits until all replicas are spread evenly over the given nodes. From the first new replica on, it
// keeps checking whether the status reports progress. Before that, the cluster may still wait for a dead node.
func (s *scaleCluster) waitBalanced(step string, nodes []testNode) {
	s.Helper()
	began, checkedAt := time.Now(), time.Now()
	// checks counts the status calls. reports counts those that showed progress.
	checks, reports := 0, 0
	wait.Within(s, 10*time.Minute, func() error {
		minCount, maxCount, replicasMade := s.countReplicas(nodes)
		if replicasMade > s.replicasMade && time.Since(checkedAt) > progressInterval {
			checkedAt = time.Now()
			status, err := s.cl.StatusAt(1)
			if err != nil {
				s.Errorf("%s: %v", step, err)
			}
			checks++
			if len(status.GetWaitingFor())+len(status.GetMoves()) > 0 {
				reports++
			}
		}
		if maxCount-minCount > 1 {
			return fmt.Errorf("%s: %d to %d replicas a node", step, minCount, maxCount)
		}
		return checkPlacement(s.nodes[1], nodes...)
	})
	minCount, maxCount, replicasMade := s.countReplicas(nodes)
	s.Logf("%s: balanced after %v, %d replicas were made; each node has %d to %d", step, time.Since(began).Round(100*time.Millisecond), replicasMade-s.replicasMade, minCount, maxCount)
	if moved := replicasMade - s.replicasMade; s.replicasMade > 0 && moved > maxCount+2 {
		s.Errorf("%s: %d replicas were made, %d would do", step, moved, maxCount)
	}
	s.replicasMade = replicasMade
	if checks > silentChecksMax && reports == 0 {
		s.Errorf("%s: none of %d status calls showed progress", step, checks)
	}
}

// drain begins to drain a node, and checks that the status counts the work that is left. Copies are paused meanwhile,
// because a small drain could end between two status calls.
func (s *scaleCluster) drain(ctx context.Context, n testNode) {
	s.Helper()
	controller := s.nodes[1].ctrl
	holds := shardctrler.NewHoldsServer(controller)
	if _, err := holds.PauseMoves(ctx, &flotillav1.PauseMovesRequest{}); err != nil {
		s.Fatal(err)
	}
	order := &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: uint64(n.id())}
	if _, err := controller.ChangeCluster(ctx, &flotillav1.ChangeClusterRequest{Change: order}); err != nil {
		s.Fatal(err)
	}
	wait.For(s, "the status to count the replicas of the drain", func() bool {
		status, err := s.cl.StatusAt(1)
		return err == nil && status.GetProgress().GetReplicasLeft() > 0
	})
	if _, err := holds.ResumeMoves(ctx, &flotillav1.ResumeMovesRequest{}); err != nil {
		s.Fatal(err)
	}
}

// TestLongTenNodes runs ten nodes in one process, with 32 groups and 1,024 shards full of
// values. One node is added, another is drained, and a third dies permanently. Each time
// the cluster repairs and balances itself, and no request fails.
func TestLongTenNodes(t *testing.T) {
	if *scaleBytes == 0 {
		t.Skip("make run NAME=load/ten-nodes runs it")
	}
	cache := NewCache(256<<20, 11 /* nodes */)
	defer cache.Unref()
	s := &scaleCluster{T: t, cl: onLoopback(t)}
	s.cl.adjust = func(_ int, o *Options) { o.Cache = cache }
	for range 10 {
		s.add()
	}
	// A slow disk takes minutes to fill.
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	if _, err := s.nodes[0].ctrl.Init(ctx, &flotillav1.InitRequest{Shards: 1024, Replicas: 3, Groups: 32, ReplaceAfterMs: 6_000}); err != nil {
		t.Fatal(err)
	}
	s.cl.WaitReady(len(s.nodes) - 1)
	began := time.Now()
	s.fill(*scaleBytes)
	t.Logf("%d bytes of values written in %v", *scaleBytes, time.Since(began).Round(100*time.Millisecond))
	s.waitBalanced("at first", s.nodes)

	writers := startIncrements(t, []*client.Client{s.nodes[1].client()}, numberedKeys("counter", 8), 8 /* callers */, 0 /* pause */)
	s.add()
	s.cl.WaitReady(len(s.nodes) - 1)
	s.waitBalanced("a node is added", s.nodes)
	drained, dead := s.nodes[4], s.nodes[7]
	s.drain(ctx, drained)
	rest := withoutNode(s.nodes, drained)
	s.waitBalanced("a node is drained", rest)
	dead.stop()
	s.waitBalanced("a node is dead", withoutNode(rest, dead))
	writers.stop()
}

func withoutNode(nodes []testNode, n testNode) (rest []testNode) {
	for _, o := range nodes {
		if o != n {
			rest = append(rest, o)
		}
	}
	return rest
}
