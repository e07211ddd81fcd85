package virtual

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func stallsOf(c *nodetest.Cluster) []report.Concern {
	return report.Judge(c.Status(), time.Now()).ConcernsOfKind(concern.Stalled)
}

// The only node that could take the drained replica is down. The config group gets a new leader every 20 seconds.
func TestAStalledDrainIsReportedDespiteElections(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := slowCopies{nodes, t}
		c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 1})
		c.SetSetting("balancing", "off")
		spare := c.AddNode()
		c.Start(spare)
		c.Settle()
		c.give(pauseMoves(time.Hour))
		drained := c.Map().Groups[1].Members[0].NodeId
		c.give(changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: drained}}))
		c.Kill(spare)
		wait.For(t, "the spare node is down", func() bool { return c.Map().Nodes[spare].State == "down" })
		c.give(resumeMoves())

		leaders := make(map[int]bool)
		for round := 0; len(stallsOf(nodes)) == 0; round++ {
			if round == 8 {
				t.Fatalf("after %d elections, the status has only %v", round, c.Status().Health)
			}
			leader := c.Leader(uint64(raft.ConfigGroup))
			leaders[leader] = true
			c.Stop(leader)
			c.Start(leader)
			time.Sleep(20 * time.Second)
		}
		c.WaitForConcern(concern.Stalled, report.Warning)
		isAboutDrain := func(s report.Concern) bool {
			return strings.HasPrefix(s.Text, "the drain of") && strings.HasSuffix(s.Text, "it waits for a node that can take the replica")
		}
		if stalls := stallsOf(nodes); !slices.ContainsFunc(stalls, isAboutDrain) || len(leaders) < 2 {
			t.Errorf("with the leaders %v, got %v, want a warning about the drain", leaders, stalls)
		}
		c.Start(spare)
		wait.For(t, "the warning ends", func() bool { return len(stallsOf(nodes)) == 0 })
	})
}

func TestSlowCopiesAreNoStall(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSlowCopies(t, nodes)
		kv, random := c.Client(0), rand.NewChaCha8([32]byte{1})
		for i := range 512 {
			value := make([]byte, 32<<10)
			random.Read(value)
			mustSucceed(t, errorOnly(kv.Put(t.Context(), fmt.Sprint("more", i), value)))
		}
		c.moveAndDrain()
		for range 32 {
			time.Sleep(5 * time.Second)
			if stalls := stallsOf(nodes); len(stalls) > 0 {
				t.Fatalf("got %v, while the copies are at %v", stalls, c.copied())
			}
		}
		if len(c.copied()) == 0 {
			t.Error("the copies have ended, so the test proves too little")
		}
	})
}
