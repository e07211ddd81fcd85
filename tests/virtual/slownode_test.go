package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// handOverMax is how soon a slow node must have lost its leaderships (docs/internals/coordinator.md, Slow and distant nodes).
const handOverMax = 30 * time.Second

// speedCluster has three zones that are 2 ms apart. The tests change the links of its first node, which leads the
// config group at the start.
type speedCluster struct {
	*nodetest.Cluster
	t *testing.T
}

func newSpeedCluster(t *testing.T, nodes *nodetest.Cluster, groups int, firstRoundTrip time.Duration) speedCluster {
	c := speedCluster{nodes, t}
	addInZones(nodes, "a", "b", "c")
	shapeLinks(nodes, 2*time.Millisecond, 0 /* unlimited */)
	c.delay(firstRoundTrip)
	c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: groups})
	time.Sleep(12 * time.Second) // The nodes learn their usual round trips.
	return c
}

func (c speedCluster) changeLinks(change func(from, to string)) {
	for _, other := range c.Nodes[1:] {
		change(c.Nodes[0].Host, other.Host)
		change(other.Host, c.Nodes[0].Host)
	}
}

func (c speedCluster) delay(roundTrip time.Duration) {
	c.changeLinks(func(from, to string) { c.Net.SetDelay(from, to, roundTrip/2) })
}

// want checks how many groups the first node leads, and whether the status calls it slow.
func (c speedCluster) want(led int, isSlow bool) {
	c.t.Helper()
	s, err := c.StatusAt(1)
	mustSucceed(c.t, err)
	health := report.Judge(s, time.Now())
	if slow := health.ConcernsOfKind(concern.NodeSlow); (len(slow) > 0) != isSlow || len(health.Texts(report.Problem)) > 0 {
		c.t.Fatalf("the concerns are %v; want no problem, and a slow node: %t", health.Concerns, isSlow)
	}
	if groups := slices.DeleteFunc(s.Groups, func(g *flotillav1.GroupStatus) bool { return g.LeaderNode != 1 }); len(groups) != led {
		c.t.Fatalf("the first node leads %v, want %d groups", groups, led)
	}
}

func (c speedCluster) wantFastPuts() {
	c.t.Helper()
	kv, i := c.Client(1), 0
	put := func() error { i++; return errorOnly(kv.Put(c.t.Context(), fmt.Sprint(i), nil)) }
	p90Of(c.t, put) // The client connects, and finds the leaders.
	if p90 := p90Of(c.t, put); p90 > 14*time.Millisecond {
		c.t.Errorf("the p90 of a put is %v", p90)
	}
}

func TestASlowNodeLeadsNothingUntilItIsWell(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 3 /* groups */, 2*time.Millisecond)
		c.want(2, false /* isSlow */)
		c.delay(300 * time.Millisecond)
		time.Sleep(handOverMax)
		c.want(0, true /* isSlow */)
		c.wantFastPuts()
		roundTrip, isSlow := c.Metric(1, `flotilla_peer_round_trip_seconds{node="1"}`), c.Metric(c.Leader(1), `flotilla_node_slow{node="1"}`)
		if roundTrip != 0.3 || isSlow != 1 {
			t.Errorf("the metrics show a round trip of %v s and a verdict of %v, want 0.3 and 1", roundTrip, isSlow)
		}
		x, err := c.ClusterClient(1).Explain(t.Context(), &flotillav1.ExplainRequest{What: &flotillav1.ExplainRequest_Node{Node: 1}})
		if facts := strings.Join(x.GetFacts(), "\n"); !strings.Contains(facts, "now reaches a majority in 300ms") {
			t.Errorf("the explanation lacks the round trip (error %v):\n%s", err, facts)
		}
		c.delay(2 * time.Millisecond)
		time.Sleep(time.Minute)
		c.want(0, true /* isSlow */)
		time.Sleep(15 * time.Second)
		c.want(1, false /* isSlow */)
	})
}

func TestPutsRecoverFromASlowLeaderAndNoneFails(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 3 /* groups */, 2*time.Millisecond)
		kv := c.Client()
		// Each caller goes through the same 30 keys. The last one measures.
		var counts [5]int
		putAs := func(caller int) error {
			counts[caller]++
			return errorOnly(kv.Put(t.Context(), fmt.Sprint(counts[caller]%30), nil))
		}
		put := func() error { return putAs(4) }
		stop := startCallers(t, 4, func(caller int) error { time.Sleep(50 * time.Millisecond); return putAs(caller) })
		c.delay(300 * time.Millisecond)
		deadline := time.Now().Add(handOverMax)
		during := p90Of(t, put)
		time.Sleep(time.Until(deadline))
		if after := p90Of(t, put); during < 300*time.Millisecond || after > 14*time.Millisecond {
			t.Errorf("the p90 of a put went from %v to %v, want from at least 300ms to at most 14ms", during, after)
		}
		stop()
	})
}

// The links have just recovered, so only its rank keeps the node from winning.
func TestASlowNodeCampaignsLast(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 6 /* groups */, 2*time.Millisecond)
		c.delay(30 * time.Millisecond)
		time.Sleep(handOverMax)
		c.delay(2 * time.Millisecond)
		time.Sleep(time.Second)
		other := c.ID(1)
		c.Kill(2)
		time.Sleep(1500 * time.Millisecond)
		for _, g := range c.Status().Groups {
			if g.LeaderNode != other {
				t.Errorf("node %d leads group %d, want node %d", g.LeaderNode, g.Id, other)
			}
		}
	})
}

func TestASlowNodeHandsOverDuringACopy(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 1 /* groups */, 2*time.Millisecond)
		c.want(2, false /* isSlow */)
		kv := c.Client()
		for i := range 16 {
			mustSucceed(t, errorOnly(kv.Put(t.Context(), fmt.Sprint(i), incompressible(256<<10))))
		}
		addInZones(nodes, "c")
		shapeLinks(nodes, 2*time.Millisecond, mbit/2)
		c.Start(3)
		c.WaitReady(3)
		drain := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: c.ID(2)}}
		mustSucceed(t, errorOnly(c.ClusterClient(0).ChangeCluster(t.Context(), drain)))
		isCopying := func() bool { return len(c.Status().Groups[1].Replicas) == 4 }
		wait.For(t, "the copy begins", isCopying)
		c.delay(300 * time.Millisecond)
		time.Sleep(handOverMax)
		if leader := c.Leader(2); leader == 0 || !isCopying() {
			t.Fatalf("got %v, want another leader and a learner", c.Status().Groups[1])
		}
		wait.For(t, "the copy ends", func() bool { return !isCopying() })
	})
}

func TestANodeThatLosesPacketsIsSlow(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 3 /* groups */, 2*time.Millisecond)
		c.changeLinks(func(from, to string) { c.Net.SetStreamLossRate(from, to, 0.1) })
		time.Sleep(handOverMax)
		for range 70 {
			if r, err := c.ClusterClient(0).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)); err != nil || len(r.Led) > 0 {
				t.Fatalf("the node leads the groups %v (error %v)", r.GetLed(), err)
			}
			time.Sleep(time.Second)
		}
		c.wantFastPuts()
		c.WaitForConcern(concern.NodeSlow, report.Warning)
	})
}

func TestADistantZoneLeadsOnlyAsTheLeaderZone(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 3 /* groups */, 150*time.Millisecond)
		time.Sleep(handOverMax)
		c.want(0, false /* isSlow */)
		c.wantFastPuts()
		c.SetSetting("leader-zone", "a")
		time.Sleep(35 * time.Second)
		c.want(3, false /* isSlow */)
	})
}

func TestALeaderThatFillsItsLinksIsNotSlow(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSpeedCluster(t, nodes, 1 /* groups */, 2*time.Millisecond)
		shapeLinks(nodes, 2*time.Millisecond, 4*mbit)
		check, kv, value := forbidElections(t, nodes), c.Client(), incompressible(256<<10)
		stop := startCallers(t, 3, func(caller int) error { return errorOnly(kv.Put(t.Context(), fmt.Sprint(caller), value)) })
		// Real links have longer queues than those of the test's network.
		leader := c.Nodes[c.LeaderOf("0")]
		for _, other := range c.Nodes {
			c.Net.SetDelay(leader.Host, other.Host, 50*time.Millisecond)
		}
		time.Sleep(handOverMax)
		stop()
		check()
		if slow := report.Judge(c.Status(), time.Now()).ConcernsOfKind(concern.NodeSlow); len(slow) > 0 {
			t.Errorf("the status warns: %v", slow)
		}
	})
}
