package report

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// MaintenanceEnd returns when the maintenance of a node ends, in RFC 3339, or "" if it is not in maintenance.
func MaintenanceEnd(n *flotillav1.NodeStatus) string {
	if n.GetMaintenanceUntilMs() == 0 {
		return ""
	}
	return time.UnixMilli(n.MaintenanceUntilMs).UTC().Format(time.RFC3339)
}

// MaintenanceTexts returns a line for each node in maintenance.
func MaintenanceTexts(s *flotillav1.ClusterStatus) (lines []string) {
	for _, n := range s.GetNodes() {
		if end := MaintenanceEnd(n); end != "" {
			lines = append(lines, fmt.Sprintf("%s is in maintenance until %s", Printable(nameOf(n.Node)), end))
		}
	}
	return lines
}

// NextFailureText says what one more failure would stop while the given node and those in maintenance are down. It
// first names the groups that need no further failure to stop, because an order may only extend a maintenance.
func NextFailureText(s *flotillav1.ClusterStatus, node uint64) string {
	check := newStopCheck(s, []uint64{node})
	var stopped, groups []uint64
	isNeeded := make(map[uint64]bool)
	for _, g := range s.GetGroups() {
		voters := slices.DeleteFunc(slices.Clone(g.Replicas), func(r *flotillav1.ReplicaStatus) bool { return r.Role == "learner" })
		majority := len(voters)/2 + 1
		remaining := slices.DeleteFunc(voters, func(r *flotillav1.ReplicaStatus) bool { return check.isStopping[r.NodeId] || !check.isHealthy(g, r) })
		if len(remaining) > majority {
			continue
		}
		if len(remaining) < majority {
			stopped = append(stopped, g.Id)
		} else {
			groups = append(groups, g.Id)
		}
		for _, r := range remaining {
			isNeeded[r.NodeId] = true
		}
	}
	var risks []string
	if len(stopped) > 0 {
		risks = append(risks, groupsHave(stopped)+" no healthy majority")
	}
	if len(groups) > 0 {
		risks = append(risks, "one more failure can stop "+groupsText(groups))
	}
	if len(risks) == 0 {
		return "while it is down, every group survives one more failure"
	}
	text := "while it is down, " + strings.Join(risks, ", and ")
	if slices.Contains(slices.Concat(stopped, groups), uint64(raft.ConfigGroup)) {
		text += " (1 is the config group)"
	}
	if len(isNeeded) > 0 {
		text += ": " + joinNames(ConvertAll(slices.Sorted(maps.Keys(isNeeded)), check.name)) + " must stay up"
	}
	return text
}

// RecoveryAdvice names the missing voters of a group that are only in maintenance, and says whether their return would
// make the recovery needless. It returns "" if there are none.
func RecoveryAdvice(s *flotillav1.ClusterStatus, recovery *flotillav1.Recovery) string {
	i := slices.IndexFunc(s.GetGroups(), func(g *flotillav1.GroupStatus) bool { return g.Id == recovery.GetGroup() })
	if i < 0 {
		return ""
	}
	index, voters, intact := newStatusIndex(s), 0, 0
	var maintained []string
	for _, r := range s.Groups[i].Replicas {
		if r.Role == "learner" {
			continue
		}
		voters++
		isIntact := func(l *flotillav1.LocalReplica) bool { return l.NodeId == r.NodeId && !l.Suspect && !l.Damaged }
		if slices.ContainsFunc(recovery.GetReplicas(), isIntact) {
			intact++
		} else if index.inMaintenance[r.NodeId] && slices.Contains(recovery.GetLostNodes(), r.NodeId) {
			maintained = append(maintained, NodeText(s, r.NodeId))
		}
	}
	if len(maintained) == 0 {
		return ""
	}
	text := joinNames(maintained) + " is only in maintenance: start it"
	if len(maintained) > 1 {
		text = joinNames(maintained) + " are only in maintenance: start them"
	}
	if intact+len(maintained) > voters/2 {
		return fmt.Sprintf("%s instead, and group %d has its majority again and loses nothing", text, recovery.GetGroup())
	}
	return fmt.Sprintf("%s first; group %d may still need a recovery, but may lose less", text, recovery.GetGroup())
}
