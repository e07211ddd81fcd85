package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// scriptOfLargestGroups tries the limits of replicas and members. Drawn histories have too few nodes for that.
func scriptOfLargestGroups(s *script) {
	s.apply(Init{ClusterID: "cluster", Level: s.level, Shards: 16, Replicas: 3, Groups: 1, First: s.register(1).Registration})
	for n := 2; n <= 11; n++ {
		s.apply(Register{Registration: s.register(n).Registration, Highest: protocol.Level8})
	}
	for replicas := uint64(8); replicas <= 11; replicas++ {
		s.apply(Set{Name: SettingReplicas, Number: replicas})
	}
	g := s.state.Groups[0]
	members := slices.Clone(g.Members)
	for node := raft.NodeID(2); node <= 11; node++ {
		members = append(members, shardmap.Member{Node: node, Learner: true})
	}
	s.commit(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}, ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members[:10]})
	if got := len(s.state.Groups[0].Members); got != 10 || s.state.Policy.Replicas != 9 {
		s.t.Errorf("the group has %d members, and replicas is %d; want 10 and 9", got, s.state.Policy.Replicas)
	}
}
