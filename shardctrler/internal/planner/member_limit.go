package planner

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// A new replica joins before the old one leaves, and a group has at most topology.MembersMax members. So a group that
// replaces many replicas does that in rounds.

// learnersThatFit returns how many more learners a group with so many members can get.
func learnersThatFit(s *topology.State, members int) int {
	return max(0, topology.MembersMax(s)-members)
}

// limitOfMembers returns what keeps a group with so many members from getting another learner.
func limitOfMembers(s *topology.State, group raft.GroupID, members int) blocker {
	if learnersThatFit(s, members) > 0 {
		return blocker{}
	}
	return blocker{wait: WaitsForChange, group: group}
}
