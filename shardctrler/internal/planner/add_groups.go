package planner

import (
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// AddGroupsCommand returns the command that adds n groups on the emptiest live nodes. When the command is applied, it is refused
// unless the given config number is still the latest. The config number 0 skips that check.
func AddGroupsCommand(s *topology.State, observed topology.Observed, n int, config shardmap.ConfigNum) (topology.Command, error) {
	p := newPlanner(s, observed)
	if want := int(s.Policy.Replicas); len(p.liveCandidates) < want {
		if len(s.Maintenances) > 0 {
			return nil, topology.Stalef("%s up and not in maintenance, and a group needs %d", phrase.Plural(len(p.liveCandidates), "node is", "nodes are"), want)
		}
		return nil, topology.Stalef("%s up, and a group needs %d: add nodes first", phrase.Plural(len(p.liveCandidates), "node is", "nodes are"), want)
	}
	if n <= 0 || n > topology.GroupsAddedMax {
		return nil, topology.Invalidf("%s: want 1 to %d at once", phrase.Count(n, "group"), topology.GroupsAddedMax)
	}
	return topology.AddGroups{Groups: p.placeGroups(n), Config: config}, nil
}
