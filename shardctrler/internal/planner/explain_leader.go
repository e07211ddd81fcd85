package planner

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// TransferHold is how long a group keeps its leader after a transfer.
const TransferHold = 30 * time.Second

// CopyLeaderHolds copies the field Hold of each group from the reconciler's observation. Reports do not show it.
func CopyLeaderHolds(o *topology.Observed, from topology.Observed) {
	for i := range o.Groups {
		g, _ := from.Group(o.Groups[i].ID)
		o.Groups[i].Hold = g.Hold
	}
}

// takeoverText says why the preferred node does not lead a group. It names the conditions of shouldTransfer, and begins
// with those that last longest.
func (view *clusterView) takeoverText(g topology.Group, observed topology.ObservedGroup) string {
	s, to := view.state, g.Preferred
	n, _ := s.Node(to)
	switch m, inMaintenance := topology.Find(s.Maintenances, to); {
	case view.shouldTransfer(g, observed, to):
		return "and can take over now"
	case inMaintenance:
		return "but is " + m.Text()
	case n.Drain:
		return "but is being drained"
	case !view.isTrusted(to) && view.isTrusted(observed.Leader):
		return "but is on probation"
	case view.seemsSlow(to):
		return "but is slow"
	case topology.SpeedInGroup(s, g, to) > topology.SpeedInGroup(s, g, observed.Leader):
		return "but takes longer to reach a majority"
	case !view.isLive(to) || !view.observedNode(to).Ready:
		return "and takes over when it is up and ready"
	case copyForbidsTransfer(s, observed, to):
		return "and takes over when the new replica has been copied"
	case observed.Joint || observed.Epoch != g.Epoch:
		return "and takes over when the change of members has ended"
	case observed.Hold:
		return fmt.Sprintf("but a group keeps its leader for up to %v after a transfer or an election", TransferHold)
	}
	return "and takes over when its replica has caught up and is undamaged"
}
