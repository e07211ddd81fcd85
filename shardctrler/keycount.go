package shardctrler

import (
	"context"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// CountKeyspace returns the approximate number of keys in each database, and how many of them have an expiry time. Both
// are nil if no leader has responded. Small counts are exact. It waits for at most 500 ms.
func (c *Controller) CountKeyspace(ctx context.Context) (keys, expiring []int64) {
	m := c.maps.Current()
	if m == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	upNodes := *m
	upNodes.Nodes = slices.DeleteFunc(slices.Clone(m.Nodes), func(n shardmap.Node) bool { return n.State == shardmap.NodeDown })
	// Nodes of release 0.3.0 cannot count keys, so the request also asks for the status of each shard, which includes
	// its number of keys.
	reports := receivedReports(c.collect(ctx, &upNodes, &flotillav1.GetNodeReportRequest{OnlyKeys: true, Shards: true}))
	return sumKeys(m, reports), sumExpiring(m, reports)
}

// reportKeys counts the keys in the groups that this node leads.
func reportKeys(node raft.NodeID, groups Groups, shards ShardReporter) *flotillav1.NodeReport {
	var led []raft.GroupID
	for _, st := range groups.Statuses() {
		if st.IsLeader && st.Group != raft.ConfigGroup {
			led = append(led, st.Group)
		}
	}
	return &flotillav1.NodeReport{NodeId: uint64(node), Keys: &flotillav1.KeyCounts{Groups: shards.CountKeys(led)}}
}

// sumKeys adds up the keys in the reports. A shard that no report covers is assumed to have the average number of
// keys.
func sumKeys(m *shardmap.Map, reports []*flotillav1.NodeReport) []int64 {
	sum := make([]int64, keyname.DatabaseCount)
	add := func(firstDB int, keys []int64) (total int64) {
		for i, n := range keys[:min(len(keys), len(sum)-firstDB)] {
			sum[firstDB+i] += n
			total += n
		}
		return total
	}
	// These sets prevent double counting when two nodes both believe that they lead a group.
	groups, shards := make(map[raft.GroupID]bool), make(map[uint64]bool)
	for _, r := range reports {
		for _, g := range r.GetKeys().GetGroups() {
			if id := raft.GroupID(g.Group); !groups[id] {
				groups[id] = true
				add(0 /* firstDB */, g.Databases)
			}
		}
	}
	for _, r := range reports {
		for _, s := range r.Shards {
			isOwner := s.Shard < uint64(len(m.Shards)) && m.Shards[s.Shard].Group == raft.GroupID(s.Group)
			if isOwner && s.Keys >= 0 && !groups[raft.GroupID(s.Group)] && !shards[s.Shard] {
				shards[s.Shard] = true
				// s.Keys counts all databases, and s.Others counts those from 1 on.
				sum[0] += s.Keys - add(1, s.Others)
			}
		}
	}
	countedShards := int64(len(shards))
	for _, a := range m.Shards {
		if groups[a.Group] {
			countedShards++
		}
	}
	if countedShards == 0 {
		return nil
	}
	for db := range sum {
		sum[db] = sum[db] * int64(len(m.Shards)) / countedShards
	}
	return sum
}

// sumExpiring is like sumKeys, for the keys that have an expiry time.
func sumExpiring(m *shardmap.Map, reports []*flotillav1.NodeReport) []int64 {
	expiring := new(flotillav1.KeyCounts)
	for _, r := range reports {
		for _, g := range r.GetKeys().GetGroups() {
			expiring.Groups = append(expiring.Groups, &flotillav1.GroupKeys{Group: g.Group, Databases: g.Expiring})
		}
	}
	return sumKeys(m, []*flotillav1.NodeReport{{Keys: expiring}})
}
