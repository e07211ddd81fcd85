package shardctrler

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file adds up the loads that the replicas of each group report.

// hotKeysShown limits the hot keys that are listed for a shard.
const hotKeysShown = 5

// followerLoads returns the reads at followers by group. A shard appears once for each follower.
func followerLoads(reports []*flotillav1.NodeReport) map[uint64][]*flotillav1.ShardLoad {
	loads := make(map[uint64][]*flotillav1.ShardLoad)
	for _, r := range reports {
		for _, l := range r.GetFollowerLoads() {
			loads[l.Group] = append(loads[l.Group], l.Shards...)
		}
	}
	return loads
}

// sumByShard returns one load for each shard, in ascending order. It does not modify its arguments.
func sumByShard(atLeader, atFollowers []*flotillav1.ShardLoad) []*flotillav1.ShardLoad {
	all := slices.Concat(atLeader, atFollowers)
	slices.SortStableFunc(all, func(a, b *flotillav1.ShardLoad) int { return cmp.Compare(a.GetShard(), b.GetShard()) })
	sums := all[:0]
	for _, l := range all {
		if last := len(sums) - 1; last >= 0 && sums[last].GetShard() == l.GetShard() {
			sums[last] = addLoads(sums[last], l)
		} else {
			sums = append(sums, l)
		}
	}
	return sums
}

func addLoads(a, b *flotillav1.ShardLoad) *flotillav1.ShardLoad {
	sum := &flotillav1.ShardLoad{Shard: a.Shard, ReadsPerS: a.ReadsPerS + b.ReadsPerS, WritesPerS: a.WritesPerS + b.WritesPerS,
		BytesPerS: a.BytesPerS + b.BytesPerS, LocalReadsPerS: a.LocalReadsPerS + b.LocalReadsPerS, TimedUsPerS: a.TimedUsPerS + b.TimedUsPerS}
	keys := make(map[string]*flotillav1.HotKey)
	for _, l := range [...]*flotillav1.ShardLoad{a, b} {
		weight := float64(l.ReadsPerS+l.WritesPerS) / float64(max(1, sum.ReadsPerS+sum.WritesPerS))
		for _, k := range l.HotKeys {
			share := keys[string(k.Key)].GetShare() + weight*k.Share
			keys[string(k.Key)] = &flotillav1.HotKey{Key: k.Key, Type: k.Type, Size: k.Size, Share: min(1, share)}
		}
	}
	sum.HotKeys = slices.SortedFunc(maps.Values(keys), func(a, b *flotillav1.HotKey) int {
		return cmp.Or(cmp.Compare(b.Share, a.Share), bytes.Compare(a.Key, b.Key))
	})[:min(len(keys), hotKeysShown)]
	return sum
}

// groupLoads returns the load of each group, sorted by group. It omits shards that the map assigns to another
// group.
func groupLoads(m *shardmap.Map, groups []*flotillav1.GroupStatus, reports []nodeResponse) (loads []*flotillav1.GroupLoad) {
	led, atFollowers := make(map[uint64]*flotillav1.GroupLoad), followerLoads(receivedReports(reports))
	requests := make(map[uint64]float64)
	for _, r := range reports {
		for _, l := range r.report.GetLoads() {
			if isLeaderOf(r.node, groups, l.Group) {
				led[l.Group] = l
				requests[l.Group] += requestsOf(l)
			}
		}
		for _, l := range r.report.GetFollowerLoads() {
			requests[l.Group] += requestsOf(l)
		}
	}
	for _, g := range groups {
		if _, isReported := requests[g.Id]; !isReported {
			continue
		}
		ownShards := slices.DeleteFunc(sumByShard(led[g.Id].GetShards(), atFollowers[g.Id]), func(s *flotillav1.ShardLoad) bool {
			return s.Shard >= uint64(len(m.Shards)) || uint64(m.Shards[s.Shard].Group) != g.Id
		})
		loads = append(loads, &flotillav1.GroupLoad{Group: g.Id, MeasuredMs: led[g.Id].GetMeasuredMs(), Shards: ownShards, RequestsPerS: requests[g.Id]})
	}
	return loads
}

// requestsOf returns the requests per second of a replica. A node of 0.8.0 reports only those of its busy shards.
func requestsOf(l *flotillav1.GroupLoad) float64 {
	listed := uint64(0)
	for _, s := range l.Shards {
		listed += s.ReadsPerS + s.WritesPerS
	}
	return cmp.Or(l.RequestsPerS, float64(listed))
}

// observedLoad returns the load of a group for the planner. The argument atLeader is what the group's leader reports,
// and may be nil. The first result is how long the leader has been measuring.
func observedLoad(atLeader *flotillav1.GroupLoad, atFollowers []*flotillav1.ShardLoad) (measured time.Duration, loads []topology.ShardLoad) {
	followerCosts := make(map[uint64]uint64)
	for _, w := range atFollowers {
		followerCosts[w.GetShard()] += cost.Micros(w.GetReadsPerS(), w.GetBytesPerS(), w.GetTimedUsPerS())
	}
	for _, w := range sumByShard(atLeader.GetShards(), atFollowers) {
		l := topology.ShardLoad{Shard: shardmap.ShardID(w.GetShard()), Reads: w.GetReadsPerS(), Writes: w.GetWritesPerS(), Bytes: w.GetBytesPerS()}
		l.SetCost(w.GetTimedUsPerS(), followerCosts[w.GetShard()])
		loads = append(loads, l)
	}
	return time.Duration(max(0, atLeader.GetMeasuredMs())) * time.Millisecond, loads
}
