package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file begins and ends the maintenance of nodes, which needs feature level 7. The rules that protect majorities
// are in maintenance_quorum.go, and those of the planner in planner/plan_maintenance.go.
//
// Maintenance is stored in the log, because a check alone reserves nothing: two scripts could stop a majority. It is no
// state of a node, because such a node is also up, down or draining.

// ErrMaintenanceNeedsLevel7 refuses a MaintainNode below feature level 7.
var ErrMaintenanceNeedsLevel7 = Stalef("maintenance needs feature level 7: upgrade all nodes, and run flotilla upgrade finish")

// Maintenance is a time in which an operator may stop a node at any moment. It lasts until a log entry ends it.
type Maintenance struct {
	Node raft.NodeID
	// Until is in Unix milliseconds.
	Until int64
}

func (m Maintenance) key() recordKey { return recordKey{recordMaintenance, uint64(m.Node)} }

func (c *codec) maintenance(m *Maintenance) { c.fields(&m.Node, &m.Until) }

// Text is stored in events, so it must not change.
func (m Maintenance) Text() string { return "in maintenance until " + TimeText(m.Until/1000*1000) }

// Maintenances is sorted by node.
type Maintenances []Maintenance

// Has reports whether a node is in maintenance.
func (all Maintenances) Has(node raft.NodeID) bool {
	_, found := Find(all, node)
	return found
}

// MaintenanceEnds maps the ID of each node in maintenance to the time of the end, in Unix milliseconds.
func MaintenanceEnds(s *State) map[uint64]int64 {
	ends := make(map[uint64]int64, len(s.Maintenances))
	for _, m := range s.Maintenances {
		ends[uint64(m.Node)] = m.Until
	}
	return ends
}

// NextExpiry returns the earliest time at which an ExpireHolds ends a hold or a maintenance, or 0 if there is none.
func (s *State) NextExpiry() int64 {
	earliest := s.Holds.NextExpiry()
	for _, m := range s.Maintenances {
		earliest = min(cmp.Or(earliest, m.Until), m.Until)
	}
	return earliest
}

// MaintainNode puts a node in maintenance, or gives its maintenance another end. It is refused unless all groups of the
// node keep a majority without the nodes that are down or in maintenance. Its result is nil.
type MaintainNode struct {
	Node raft.NodeID
	For  time.Duration
	// End ends the maintenance instead, if there is one. The field For must then be 0.
	End bool
}

func (MaintainNode) tag() byte { return tagMaintainNode }

func (c MaintainNode) text() string {
	if c.End {
		return fmt.Sprintf("node maintain %d --end", c.Node)
	}
	return fmt.Sprintf("node maintain %d --for %v", c.Node, c.For)
}

// Check returns the reason to refuse the order, or nil. The leader passes what it observes, so that replicas that are
// damaged or behind do not count. The state machine checks again without an observation.
func (c MaintainNode) Check(s *State, o Observed) error {
	switch n, known := s.Node(c.Node); {
	case !s.Has(protocol.Level7):
		return ErrMaintenanceNeedsLevel7
	case !known || n.State == shardmap.NodeRemoved:
		return Invalidf("there is no node %d", phrase.Node(c.Node))
	case c.End && c.For != 0:
		return Invalidf("the end of a maintenance takes no duration")
	case c.End:
		return nil
	case c.For < limits.MaintenanceMin || c.For > limits.MaintenanceMax:
		return Invalidf("a maintenance of %v: want %v to %.0fh", c.For, limits.MaintenanceMin, limits.MaintenanceMax.Hours())
	case n.State == shardmap.NodeDown && s.Maintenances.Has(n.ID):
		// A renewal is checked only while the node runs, because a script would then go on to stop it.
		return nil
	}
	return QuorumCheck{State: s, Observed: o}.checkStop(c.Node)
}

func (c MaintainNode) applyTo(d *draft) any {
	if err := c.Check(&d.State, Observed{}); err != nil {
		return err
	}
	if c.End {
		endMaintenance(d, c.Node, "an operator ends it")
		return nil
	}
	m := Maintenance{Node: c.Node, Until: d.Time + c.For.Milliseconds()}
	put(d, (*[]Maintenance)(&d.Maintenances), m)
	d.mapChanged()
	d.addEvent("maintenance", SubjectNode(c.Node), "an operator puts it "+m.Text())
	return nil
}

// endMaintenance does nothing if the node is not in maintenance.
func endMaintenance(d *draft, node raft.NodeID, reason string) {
	if !d.Maintenances.Has(node) {
		return
	}
	if n, _ := d.Node(node); n.State == shardmap.NodeDown {
		reason += "; the node is still down, so replace-after applies again"
	}
	remove(d, (*[]Maintenance)(&d.Maintenances), node)
	d.mapChanged()
	d.addEvent("maintenance-ended", SubjectNode(node), reason)
}

func expireMaintenances(d *draft, now int64) {
	for _, m := range slices.Clone(d.Maintenances) {
		if m.Until <= now {
			endMaintenance(d, m.Node, "its time is up")
		}
	}
}

// setMaintenancesBack keeps the remaining times after the clocks were corrected by the given amount.
func setMaintenancesBack(d *draft, aheadMs int64) {
	for _, m := range d.Maintenances {
		m.Until = max(1, m.Until-aheadMs)
		put(d, (*[]Maintenance)(&d.Maintenances), m)
		d.mapChanged()
	}
}
