package shardctrler

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// goalFromWire converts a request to an order that states a goal. It returns nil if the request has no such order.
func goalFromWire(s *topology.State, r *flotillav1.ChangeClusterRequest) (topology.Command, error) {
	switch change := r.Change.(type) {
	case *flotillav1.ChangeClusterRequest_MoveShards:
		var order topology.MoveShards
		for _, move := range change.MoveShards.GetShards() {
			order.Shards = append(order.Shards, topology.Reassigned{Shard: shardmap.ShardID(move.GetShard()), To: raft.GroupID(move.GetToGroup())})
		}
		slices.SortFunc(order.Shards, func(a, b topology.Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
		order.Shards = slices.Compact(order.Shards)
		if len(order.Shards) > shardmap.ShardsMax {
			return nil, topology.Invalidf("%d shards: want at most %d", len(order.Shards), shardmap.ShardsMax)
		}
		return order, nil
	case *flotillav1.ChangeClusterRequest_DrainNodes:
		nodes := convertIDs[raft.NodeID](change.DrainNodes.GetNodes())
		slices.Sort(nodes)
		if nodes = slices.Compact(nodes); len(nodes) > len(s.Nodes) {
			return nil, topology.Invalidf("the order names %s, and the cluster has %d", phrase.Count(len(nodes), "node"), len(s.Nodes))
		}
		return topology.DrainNodes{Nodes: nodes, Back: change.DrainNodes.GetBack()}, nil
	case *flotillav1.ChangeClusterRequest_MoveReplica:
		move := change.MoveReplica
		return topology.MoveReplica{Group: raft.GroupID(move.GetGroup()), From: raft.NodeID(move.GetFromNode()), To: raft.NodeID(move.GetToNode())}, nil
	case *flotillav1.ChangeClusterRequest_UnpinReplicas:
		return topology.UnpinReplicas{Group: raft.GroupID(change.UnpinReplicas)}, nil
	}
	return nil, nil
}

func pinsToWire(s *topology.State, config topology.Config) *flotillav1.Pins {
	w := &flotillav1.Pins{Shards: convertIDs[uint64](config.Pinned)}
	if config.Num != s.Config().Num {
		return w
	}
	for _, placement := range s.Placements {
		order, _ := placement.Pending()
		for _, pin := range placement.Pins {
			move := &flotillav1.MoveReplica{Group: uint64(placement.Group), FromNode: uint64(pin.From), ToNode: uint64(pin.Node)}
			if pin.Pending {
				w.Moving = append(w.Moving, move)
			} else if pin.Node != order.From {
				w.Placed = append(w.Placed, move)
			}
		}
	}
	return w
}
