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
	reports := receivedReports(c.collect(ctx, &upNodes, &flotillav1.GetNodeReportRequest{OnlyKeys: true}))
	return sumKeys(m, reports, (*flotillav1.GroupKeys).GetDatabases), sumKeys(m, reports, (*flotillav1.GroupKeys).GetExpiring)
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

// sumKeys adds up the counts that the function byDatabase selects from the reports. A shard that no report covers is
// assumed to have the average number of keys.
func sumKeys(m *shardmap.Map, reports []*flotillav1.NodeReport, byDatabase func(*flotillav1.GroupKeys) []int64) []int64 {
	sum := make([]int64, keyname.DatabaseCount)
	// Two nodes may both believe that they lead a group.
	isCounted := make(map[raft.GroupID]bool)
	for _, r := range reports {
		for _, g := range r.GetKeys().GetGroups() {
			if id, counts := raft.GroupID(g.Group), byDatabase(g); !isCounted[id] {
				isCounted[id] = true
				for db, n := range counts[:min(len(counts), len(sum))] {
					sum[db] += n
				}
			}
		}
	}
	var countedShards int64
	for _, a := range m.Shards {
		if isCounted[a.Group] {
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
