package node

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// leaderlessAfter is how long a group must have no leader before it is counted. It is
	// longer than an election takes.
	leaderlessAfter = 5 * time.Second
	leaderlessEvery = 2 * time.Second
)

// groupWatch tracks which groups have no leader or no majority. A node checks the groups of
// which it has replicas. The leader of the config group checks all, because a group may
// have lost all its nodes.
type groupWatch struct {
	node *Node
	// problemSince is when the node first noticed each group's problem. Only the method follow uses it.
	problemSince map[raft.GroupID]time.Time

	leaderless, withoutQuorum atomic.Int64
}

func newGroupWatch(n *Node) *groupWatch {
	w := &groupWatch{node: n, problemSince: make(map[raft.GroupID]time.Time)}
	gauge := func(name, help string, value func() float64) {
		n.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "flotilla", Name: name, Help: help}, value))
	}
	const scope = " The node counts groups of which it has replicas, and the leader of the config group counts all."
	gauge("groups_without_leader", "Groups that have had no leader for 5 s, so their shards are not served."+scope,
		func() float64 { return float64(w.leaderless.Load()) })
	gauge("groups_without_quorum", "Those of flotilla_groups_without_leader of which most replicas are on nodes that do not respond."+scope,
		func() float64 { return float64(w.withoutQuorum.Load()) })
	gauge("moves_held", "Moves into groups that this node leads which cannot finish, because copies of their shard disagree.",
		func() float64 { return float64(len(n.kv.HeldMoves())) })
	gauge("nodes_down", "Nodes that are down, as far as this node knows.", func() float64 { return float64(w.nodesDown()) })
	n.metrics.registry.MustRegister(newHealthCollector(n))
	return w
}

func (w *groupWatch) nodesDown() (down int) {
	if m := w.node.ctrl.Maps().Current(); m != nil {
		for _, n := range m.Nodes {
			if n.State == shardmap.NodeDown {
				down++
			}
		}
	}
	return down
}

func (w *groupWatch) follow(ctx context.Context) {
	ticker := tick.New(leaderlessEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-ctx.Done():
			return
		}
		w.updateCounts(time.Now())
	}
}

// updateCounts counts the groups without a leader or a majority.
func (w *groupWatch) updateCounts(now time.Time) {
	host, m := w.node.host.Load(), w.node.ctrl.Maps().Current()
	if host == nil || m == nil {
		return
	}
	self, _ := w.node.ctrl.Identity()
	configLeader, _, _ := host.Leader(raft.ConfigGroup)
	problemSince, leaderless, withoutQuorum := make(map[raft.GroupID]time.Time), int64(0), int64(0)
	for _, g := range m.Groups {
		hasLocalReplica := slices.ContainsFunc(g.Members, func(member shardmap.Member) bool {
			return member.Node == self.Node && host.Runs(raft.ReplicaKey{Group: g.ID, Replica: member.Replica})
		})
		if !hasLocalReplica && configLeader.Node != self.Node {
			continue
		}
		_, _, hasLeader := host.Leader(g.ID)
		hasQuorum := w.node.hasQuorum(g.ID)
		if (hasLeader || !hasLocalReplica) && hasQuorum {
			continue
		}
		noticedAt, known := w.problemSince[g.ID]
		if !known {
			noticedAt = now
		}
		problemSince[g.ID] = noticedAt
		if now.Sub(noticedAt) >= leaderlessAfter {
			leaderless++
			if !hasQuorum {
				withoutQuorum++
			}
		}
	}
	w.problemSince = problemSince
	w.leaderless.Store(leaderless)
	w.withoutQuorum.Store(withoutQuorum)
}
