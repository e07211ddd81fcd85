package report

import (
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
)

// QuorumAdvice says what to do about groups that have lost their majority. It returns "" if
// there are none. Other groups cannot be recovered before the config group.
func QuorumAdvice(s *flotillav1.ClusterStatus) string {
	if trouble, noQuorum := ConfigTrouble(s); noQuorum {
		return trouble
	}
	lost := GroupsWithoutQuorum(s)
	if len(lost) == 0 {
		return ""
	}
	return fmt.Sprintf("groups without quorum: %s. Start their nodes again. If these are lost for good, see flotilla group recover --help", phrase.IDs(lost))
}

// GroupsWithoutQuorum returns the groups that have lost their majority.
func GroupsWithoutQuorum(s *flotillav1.ClusterStatus) (lost []uint64) {
	for _, group := range s.GetGroups() {
		if group.LeaderNode == 0 && hasLostQuorum(s, group) {
			lost = append(lost, group.Id)
		}
	}
	return lost
}

func hasLostQuorum(s *flotillav1.ClusterStatus, group *flotillav1.GroupStatus) bool {
	down, voters := votersDown(s, group)
	return len(down) > 0 && voters-len(down) <= voters/2
}

// ConfigTrouble explains why the config group cannot make decisions, and what to do. It returns "" if the group has a
// leader. noQuorum is true if waiting for an election will not help.
func ConfigTrouble(s *flotillav1.ClusterStatus) (text string, noQuorum bool) {
	for _, group := range s.GetGroups() {
		if group.Id != uint64(raft.ConfigGroup) || group.LeaderNode != 0 {
			continue
		}
		down, voters := votersDown(s, group)
		if voters-len(down) > voters/2 {
			return "the config group is electing a leader: try again in a few seconds", false
		}
		return fmt.Sprintf("the config group has no quorum: %d of its %s cannot be reached, on %s. Start these nodes again. If they are lost for good, see flotilla config recover --help",
			len(down), phrase.Count(voters, "replica"), joinNames(down)), true
	}
	return "", false
}

// votersDown names the nodes of a group's voters that are down or removed, and returns the total number of voters.
func votersDown(s *flotillav1.ClusterStatus, group *flotillav1.GroupStatus) (down []string, voters int) {
	for _, r := range group.Replicas {
		if r.Role == "learner" {
			continue
		}
		voters++
		i := slices.IndexFunc(s.GetNodes(), func(n *flotillav1.NodeStatus) bool { return n.Node.GetId() == r.NodeId })
		if i < 0 {
			down = append(down, fmt.Sprintf("node %d (removed)", r.NodeId))
		} else if n := s.Nodes[i].Node; !IsServing(n) {
			down = append(down, fmt.Sprintf("node %d (%s, %s)", r.NodeId, n.GetName(), n.GetAddr()))
		}
	}
	return down, voters
}
