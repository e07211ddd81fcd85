package goal

import (
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// ReadyToStop is the goal that a node in maintenance leads no group, and that report.CanStop has no objection.
func ReadyToStop(node uint64) Goal {
	return Goal{reads: reads{status: true}, check: func(f Facts) Progress {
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
