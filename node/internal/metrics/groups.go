package metrics

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// leaderlessAfter is how long a group must have no leader before it is counted. It is
	// longer than an election takes.
	leaderlessAfter = 5 * time.Second
	leaderlessEvery = 2 * time.Second
)

// GroupWatch tracks which groups have no leader or no majority. A node checks the groups of
// which it has replicas. The leader of the config group checks all, because a group may
// have lost all its nodes.
type GroupWatch struct {
	view *clusterview.View
	host func() *multiraft.Host
	// problemSince is when the node first noticed each group's problem. Only the method Run uses it.
	problemSince map[raft.GroupID]time.Time

	leaderless, withoutQuorum atomic.Int64
}

// ExportGroups exports the groups that cannot serve, and the moves that are held. The caller must run the watch. host
// returns nil before the node has an identity.
func (m *Metrics) ExportGroups(view *clusterview.View, host func() *multiraft.Host, heldMoves func() []string) *GroupWatch {
	w := &GroupWatch{view: view, host: host, problemSince: make(map[raft.GroupID]time.Time)}
	const scope = " The node counts groups of which it has replicas, and the leader of the config group counts all."
	m.gaugeFunc("groups_without_leader", "Groups that have had no leader for 5 s, so their shards are not served."+scope,
		func() float64 { return float64(w.leaderless.Load()) })
	m.gaugeFunc("groups_without_quorum", "Those of flotilla_groups_without_leader of which most replicas are on nodes that do not respond."+scope,
		func() float64 { return float64(w.withoutQuorum.Load()) })
	m.gaugeFunc("moves_held", "Moves into groups that this node leads which cannot finish, because copies of their shard disagree.",
		func() float64 { return float64(len(heldMoves())) })
	return w
}

// Run updates the counts until ctx ends.
func (w *GroupWatch) Run(ctx context.Context) {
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
func (w *GroupWatch) updateCounts(now time.Time) {
	host, m := w.host(), w.view.Map()
	if host == nil || m == nil {
		return
	}
	self := w.view.Self()
	configLeader, _, _ := host.Leader(raft.ConfigGroup)
	problemSince, leaderless, withoutQuorum := make(map[raft.GroupID]time.Time), int64(0), int64(0)
	for _, g := range m.Groups {
		hasLocalReplica := slices.ContainsFunc(g.Members, func(member shardmap.Member) bool {
			return member.Node == self && host.Runs(raft.ReplicaKey{Group: g.ID, Replica: member.Replica})
		})
		if !hasLocalReplica && configLeader.Node != self {
			continue
		}
		_, _, hasLeader := host.Leader(g.ID)
		hasQuorum := w.view.HasQuorum(g.ID)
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
