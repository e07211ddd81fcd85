package report

import (
	"fmt"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// IsForMoreNodes reports whether the config group only waits for a third node. That is no
// problem: a cluster of one or two nodes may be meant to stay as it is.
func IsForMoreNodes(s *flotillav1.ClusterStatus, what string) bool {
	replicas := 0
	if _, err := fmt.Sscanf(what, "the config group to have %d replicas", &replicas); err != nil {
		return false
	}
	nodes := 0
	for _, n := range s.Nodes {
		if n.Node.GetState() != "removed" {
			nodes++
		}
	}
	return nodes < replicas
}

// Problems lists nodes that are down, groups without a leader, with replicas on such nodes or
// with too few copies, damage beyond repair, transactions that have waited for long,
// and what the cluster waits for.
// A node that is being drained still serves, so it is no problem.
func Problems(s *flotillav1.ClusterStatus) []string {
	all := make([]string, 0)
	serving := make(map[uint64]bool)
	for _, n := range s.Nodes {
		serving[n.Node.GetId()] = Serves(n.Node)
		if !serving[n.Node.GetId()] {
			all = append(all, fmt.Sprintf("node %d (%s, %s) is %s", n.Node.GetId(), n.Node.GetName(), n.Node.GetAddr(), n.Node.GetState()))
		}
	}
	for _, group := range s.Groups {
		var lost []string
		for _, r := range group.Replicas {
			if serves, known := serving[r.NodeId]; !known {
				lost = append(lost, fmt.Sprintf("node %d (removed)", r.NodeId))
			} else if !serves {
				lost = append(lost, NodeText(s, r.NodeId))
			}
		}
		var wrong []string
		if group.LeaderNode == 0 {
			wrong = append(wrong, "no leader")
		}
		if len(lost) > 0 {
			wrong = append(wrong, fmt.Sprintf("%d of %d replicas down, on %s", len(lost), len(group.Replicas), strings.Join(lost, " and ")))
		}
		if len(wrong) > 0 {
			all = append(all, fmt.Sprintf("group %d has %s", group.Id, strings.Join(wrong, " and ")))
		}
	}
	for _, loss := range Losses(s) {
		all = append(all, loss.Text()+": "+strings.Join(loss.Commands, "; "))
	}
	survival := SurvivalOf(s)
	for _, short := range survival.Problems() {
		all = append(all, short.Text)
	}
	if survival.ZonesFail(s) {
		all = append(all, survival.ZoneWarning(s))
	}
	for _, w := range s.TxnWaits {
		if IsTxnProblem(w) {
			all = append(all, TxnWaitText(s, w))
		}
	}
	for _, what := range s.WaitingFor {
		if !IsForLeader(what) && !IsForMoreNodes(s, what) { // "no leader" is listed above
			all = append(all, "waiting for: "+what)
		}
	}
	return all
}

// IsForLeader reports whether a cluster that waits for something waits for a leader of a group.
func IsForLeader(what string) bool { return strings.HasPrefix(what, "a leader of group ") }
