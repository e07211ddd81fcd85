package goal

import (
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file has the goals of orders that move leaders.

// Leader is the goal that a node leads a group.
func Leader(group, node uint64) Goal {
	return Goal{needs: needs{status: true}, check: func(f Facts) Progress {
		switch state := f.node(node).GetState(); {
		case f.leaders()[group] == node:
			return Progress{Text: fmt.Sprintf("node %d leads group %d", node, group)}
		case f.group(group).GetPreferredNode() != node || (state != "up" && state != "down"):
			return Progress{Undone: fmt.Sprintf("node %d is no longer the preferred leader of group %d; see flotilla explain group %[2]d", node, group)}
		}
		p := Progress{Left: 1, Text: fmt.Sprintf("node %d has yet to take over group %d", node, group), groups: []uint64{group}}
		if p.copies = f.learnerCopies(p.groups); p.copies != noCopies {
			p.Text += " after the copy of its new replica"
		}
		return p
	}}
}

// LeaderZone is the goal that each data group is led in a zone.
func LeaderZone(zone string) Goal {
	return whileSet("leader-zone", zone, Goal{needs: needs{status: true}, copies: balancingCopies, check: func(f Facts) Progress {
		leaders := f.leaders()
		return groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool {
			return g.Id != uint64(raft.ConfigGroup) && f.node(leaders[g.Id]).GetZone() != zone
		}), "the leadership of %s has yet to move into the zone", fmt.Sprintf("all groups are led in zone %q", zone))
	}})
}

// ReadyToStop is the goal that a node in maintenance leads no group, and that report.CanStop has no objection.
func ReadyToStop(node uint64) Goal {
	return Goal{needs: needs{status: true}, check: func(f Facts) Progress {
		isInMaintenance := func(n *flotillav1.NodeStatus) bool { return n.Node.GetId() == node && n.MaintenanceUntilMs != 0 }
		name, leaders := report.NodeText(f.Status, node), f.leaders()
		if !slices.ContainsFunc(f.Status.GetNodes(), isInMaintenance) {
			return Progress{Undone: name + " is no longer in maintenance"}
		}
		led := f.groupsWhere(func(g *flotillav1.Group) bool { return leaders[g.Id] == node || leaders[g.Id] == 0 })
		if verdict := report.CanStop(f.Status, []uint64{node}, time.Now()); !verdict.OK && len(led) == 0 {
			return Progress{Left: 1, Text: name + " cannot stop yet", obstacle: strings.Join(verdict.Obstacles, "; "),
				needsOperator: len(report.LastingObstacles(f.Status, node, time.Now())) > 0}
		}
		return groupsLeft(led, "another node has yet to take over %s", name+" leads no group, and can stop")
	}}
}
