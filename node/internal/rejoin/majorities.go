package rejoin

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
)

// CheckMajorities returns an error unless most voters of each group are on other nodes that are alive. It relies on
// gossip, because a removed node may have lost the right to ask for the status.
func CheckMajorities(clusterID string, groups []*flotillav1.Group, members []gossip.Member) error {
	alive := make(map[raft.NodeID]bool)
	for _, member := range members {
		if member.ClusterID == clusterID {
			alive[member.Node] = true
		}
	}
	for _, g := range groups {
		voters, aliveVoters := 0, 0
		for _, member := range g.GetMembers() {
			if member.GetLearner() {
				continue
			}
			voters++
			if alive[raft.NodeID(member.GetNodeId())] {
				aliveVoters++
			}
		}
		if aliveVoters <= voters/2 {
			return fmt.Errorf("only %d of the %s of group %d are up", aliveVoters, phrase.Count(voters, "replica"), g.GetId())
		}
	}
	return nil
}
