package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// replacement is a cluster with some keys, whose nodes are replaced.
type replacement struct {
	*nodetest.Cluster
	t *testing.T
}

const replacementKeys = 32

func newReplacement(t *testing.T, c *nodetest.Cluster, nodes, replicas int) replacement {
	c.Bootstrap(nodes, cluster.Shape{Shards: 16, Groups: 2, Replicas: replicas})
	kv := c.Client()
	defer kv.Close()
	for i := range replacementKeys {
		_, err := kv.Put(t.Context(), fmt.Sprint("key", i), []byte("value"))
		mustSucceed(t, err)
	}
	return replacement{c, t}
}

// join starts more nodes, and waits until they are ready.
func (r replacement) join(nodes int) {
	for range nodes {
		i := r.AddNode()
		r.Start(i)
		r.WaitReady(i)
	}
}

func (r replacement) idsOf(nodes ...int) (ids []uint64) {
	for _, i := range nodes {
		ids = append(ids, r.ID(i))
	}
	return ids
}

func (r replacement) drain(ids []uint64) {
	order := &flotillav1.ChangeClusterRequest_DrainNodes{DrainNodes: &flotillav1.DrainNodes{Nodes: ids}}
	_, err := r.ClusterClient(0).ChangeCluster(r.t.Context(), &flotillav1.ChangeClusterRequest{Change: order})
	mustSucceed(r.t, err)
}

// awaitLeft waits until no group from the given one on has a learner, or a member on one of the nodes. Each data group
// must then have all its replicas.
func (r replacement) awaitLeft(ids []uint64, firstGroup uint64, replicas int) {
	r.t.Helper()
	wait.NoError(r.t, func() error {
		time.Sleep(time.Second)
		for _, g := range r.Map().Groups {
			isInTransit := func(m *flotillav1.GroupMember) bool { return m.Learner || slices.Contains(ids, m.NodeId) }
			if g.Id >= firstGroup && slices.ContainsFunc(g.Members, isInTransit) {
				return fmt.Errorf("group %d has the members %v", g.Id, g.Members)
			}
			if g.Id > 1 && len(g.Members) != replicas {
				return fmt.Errorf("group %d has %d members", g.Id, len(g.Members))
			}
		}
		return nil
	})
}

func (r replacement) checkKeys() {
	r.t.Helper()
	kv := r.Client(r.RunningNodes()...)
	for i := range replacementKeys {
		if item, err := kv.Get(r.t.Context(), fmt.Sprint("key", i)); err != nil || string(item.Value) != "value" {
			r.t.Fatalf("key%d is %q (%v)", i, item.Value, err)
		}
	}
}

func TestAllNodesAreDrainedAtOnce(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{3, 7} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				nodes := max(5, replicas)
				r := newReplacement(t, c, nodes, replicas)
				old := c.RunningNodes()
				r.join(nodes)
				ids := r.idsOf(old...)
				r.drain(ids)
				r.awaitLeft(ids, 1 /* firstGroup */, replicas)
				for _, i := range old {
					c.Kill(i)
				}
				r.checkKeys()
			})
		})
	}
}

func TestALargeGroupLosesSeveralReplicas(t *testing.T) {
	t.Parallel()
	// Ten members are too few to replace all lost replicas of nine at once.
	for _, replicas := range []int{7, 9} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				r := newReplacement(t, c, replicas, replicas)
				c.SetSetting("balancing", "off")
				c.SetSetting("replace-after", "10s")
				r.join(3)
				// The config group must keep its majority.
				config := c.Map().Groups[0].Members
				votes := func(i int) int {
					return slices.IndexFunc(config, func(m *flotillav1.GroupMember) bool { return m.NodeId == c.ID(i) })
				}
				lost := slices.SortedFunc(slices.Values(c.RunningNodes()[:replicas]), func(a, b int) int { return votes(a) - votes(b) })[:3]
				ids := r.idsOf(lost...)
				for _, i := range lost {
					c.Kill(i)
				}
				r.awaitLeft(ids, 1 /* firstGroup */, replicas)
				r.checkKeys()
			})
		})
	}
}

// TestALostZoneIsRepairedAtTheAnnouncedTime also replaces the leader of the config group during the wait.
func TestALostZoneIsRepairedAtTheAnnouncedTime(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const replaceAfter = 10 * time.Second
		addInZones(c, "a", "a", "b", "b", "c")
		r := newReplacement(t, c, 5, 3)
		c.SetSetting("replace-after", replaceAfter.String())
		ids := r.idsOf(2, 3)
		c.Kill(2)
		c.Kill(3)
		begin := time.Now().Add(12 * replaceAfter)

		time.Sleep(6 * replaceAfter)
		leader := c.Leader(1)
		c.Kill(leader)
		c.Start(leader)
		time.Sleep(time.Until(begin) - replaceAfter)
		s := c.Status()
		node := s.Nodes[slices.IndexFunc(s.Nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.Id == ids[0] })]
		if announced := time.UnixMilli(node.ReplacedAtMs); announced.Sub(begin).Abs() > replaceAfter {
			t.Errorf("the repair is announced for %v, want about %v", announced, begin)
		}
		problems := strings.Join(report.Judge(s, time.Now()).Texts(report.Problem), "\n")
		if !strings.Contains(problems, "wait for the repair, which begins at "+report.RepairBegin(s, node)) {
			t.Errorf("the problems do not say when the repair begins:\n%s", problems)
		}

		r.awaitLeft(ids, 2 /* firstGroup */, 3)
		if late := time.Since(begin); late < -time.Second || late > 3*replaceAfter {
			t.Errorf("the repair has ended %v after its time", late)
		}
		r.checkKeys()

		// No node is free for the config group, so it keeps its dead voters until an operator removes them.
		time.Sleep(4 * time.Minute)
		concerns := fmt.Sprint(report.Judge(c.Status(), time.Now()).Concerns)
		if !strings.Contains(concerns, "flotilla node remove") || strings.Contains(concerns, "no progress") {
			t.Errorf("the status does not advise a removal, or warns of a stall:\n%s", concerns)
		}
		for _, id := range ids {
			_, err := c.ClusterClient(0).ChangeCluster(t.Context(), &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: id}})
			mustSucceed(t, err)
		}
		r.awaitLeft(ids, 1 /* firstGroup */, 3)
		c.Kill(0)
		r.checkKeys()
	})
}
