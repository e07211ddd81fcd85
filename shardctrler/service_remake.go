package shardctrler

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func planRemake(s *topology.State, r *flotillav1.RemakeShards) (topology.RemakePlan, error) {
	if len(r.GetShards()) > shardmap.ShardsMax {
		return topology.RemakePlan{}, topology.Invalidf("%d shards: want at most %d", len(r.GetShards()), shardmap.ShardsMax)
	}
	return s.PlanRemake(topology.RemakeSelection{
		Shards: convertIDs[shardmap.ShardID](r.GetShards()), Group: raft.GroupID(r.GetGroup()), All: r.GetAll(),
	})
}

// remakeCommand returns the command that remakes the lost shards of a selection.
func remakeCommand(s *topology.State, r *flotillav1.RemakeShards) (topology.Command, error) {
	plan, err := planRemake(s, r)
	return topology.RemakeShards{Shards: plan.Lost}, err
}

// dryRunRemake checks a selection, and says which of its shards are lost.
func dryRunRemake(s *topology.State, r *flotillav1.RemakeShards) (*flotillav1.ChangeClusterResponse, error) {
	plan, err := planRemake(s, r)
	if err != nil {
		return nil, err
	}
	return &flotillav1.ChangeClusterResponse{Remake: &flotillav1.RemakePlan{
		Lost: convertIDs[uint64](plan.Lost), Pending: convertIDs[uint64](plan.Pending), Remade: convertIDs[uint64](plan.Remade),
	}}, nil
}

func convertIDs[To, From ~uint64](ids []From) []To {
	converted := make([]To, len(ids))
	for i, id := range ids {
		converted[i] = To(id)
	}
	return converted
}
