package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/raft"
)

// Survival says how many more nodes may fail until a group stops.
type Survival struct {
	// Failures is how many nodes may fail, whichever they are, while each group keeps a majority of its replicas. It is
	// negative if a group has lost its majority.
	Failures int
	// Planned is what Failures is when each group has all its replicas.
	Planned int
	// Short are the groups that need more copies, ascending.
	Short []ShortGroup
	// Zones is how many zones the nodes are in, and Weak are those whose failure would stop a group.
	Zones int
	Weak  []string

	// unzoned names the nodes without a zone, if others have one. They count as a part of every zone.
	unzoned  []string
	mendable bool // there are nodes to spread one of the groups better that a zone would stop
}

// ShortGroup survives fewer failures than it was set up for, or has fewer copies and no node for the others.
type ShortGroup struct {
	ID       uint64
	Copies   int    // that it has
	Replicas int    // that it should have
	Failures int    // as in Survival
	Remedy   string // what to do, or what will end this
}

// laggingMin is how many entries a replica may be behind its leader and still count as a copy. Under load, a healthy
// one is some entries behind at any time.
const laggingMin = 1000

// configReplicas is how many replicas the config group has if there are enough nodes for groups of that size.
const configReplicas = 3

// SurvivalOf counts the copies of each group. A replica is a copy if it votes, is not damaged, has caught up with its leader, and is on a
// node that is up. While a node is being drained its replicas still serve, so they count for Failures, but they need
// a place on another node.
func SurvivalOf(s *flotillav1.ClusterStatus) Survival { return newCounting(s).survival() }

func (c *counting) survival() (v Survival) {
	s := c.status
	weak := make(map[string]bool)
	for i, g := range s.GetGroups() {
		n := c.count(g)
		spare, stoppers := c.tolerance(g, n)
		if i == 0 || spare < v.Failures {
			v.Failures = spare
		}
		if planned := (n.wanted - 1) / 2; i == 0 || planned < v.Planned {
			v.Planned = planned
		}
		if n.failures >= 0 && len(c.zones) > 1 {
			for _, zone := range stoppers {
				weak[zone] = true
			}
			mayShrink := i == 0 && s.GetReplicas() <= configReplicas // the config group
			fits := zones.Fit(n.voters, c.upIn) || mayShrink && zones.Fit(configReplicas, c.upIn)
			v.mendable = v.mendable || len(stoppers) > 0 && fits
		}
		if n.copies >= n.wanted {
			continue
		}
		places := max(0, n.wanted-c.up) // nodes that are missing: each takes one replica
		if n.failures < (n.wanted-1)/2 || places > 0 || n.damaged > 0 {
			v.Short = append(v.Short, ShortGroup{ID: g.Id, Copies: n.copies, Replicas: n.wanted, Failures: n.failures, Remedy: c.remedy(g, places)})
		}
	}
	v.Zones = len(c.zones)
	for _, id := range NodesIn(s, "") {
		if v.Zones > 0 && (c.votes[id] || c.nodes[id].GetState() == "up") {
			v.unzoned = append(v.unzoned, c.name(id))
		}
	}
	for zone := range weak {
		v.Weak = append(v.Weak, zone)
	}
	slices.Sort(v.Weak)
	return v
}

// counting is what SurvivalOf knows about the nodes.
type counting struct {
	status *flotillav1.ClusterStatus
	nodes  map[uint64]*flotillav1.Node
	zones  map[string]bool
	up     int            // nodes that keep their replicas, and may get more
	upIn   map[string]int // these, by zone
	// votes has the nodes with a voter, and led has the groups with a leader.
	votes, led map[uint64]bool
	// waits says why a node is not ready, or has "".
	waits map[uint64]string
}

func newCounting(s *flotillav1.ClusterStatus) *counting {
	c := &counting{status: s, nodes: make(map[uint64]*flotillav1.Node, len(s.GetNodes())), zones: make(map[string]bool)}
	c.upIn = make(map[string]int)
	c.votes = make(map[uint64]bool)
	c.led = make(map[uint64]bool, len(s.GetGroups()))
	c.waits = make(map[uint64]string)
	for _, g := range s.GetGroups() {
		c.led[g.Id] = g.LeaderNode != 0
		for _, r := range g.Replicas {
			if r.Role != "learner" {
				c.votes[r.NodeId] = true
			}
		}
	}
	for _, n := range s.GetNodes() {
		c.nodes[n.Node.GetId()] = n.Node
		c.waits[n.Node.GetId()] = c.ownWait(n)
		if n.Node.GetState() != "removed" && n.Node.GetZone() != "" {
			c.zones[n.Node.GetZone()] = true
		}
		if n.Node.GetState() == "up" {
			c.up++
			c.upIn[n.Node.GetZone()]++
		}
	}
	return c
}

// counted are the replicas of a group.
type counted struct {
	voters  int
	holding int // voters that answer and have everything
	// damaged voters answer and acknowledge, but are not among holding.
	damaged  int
	staying  int // voters on nodes that are not being drained
	copies   int // voters of both kinds
	wanted   int // copies that it should have
	failures int // as in Survival
}

func (c *counting) count(g *flotillav1.GroupStatus) (n counted) {
	for _, r := range g.Replicas {
		if r.Role == "learner" {
			continue
		}
		n.voters++
		if c.nodes[r.NodeId].GetState() != "draining" {
			n.staying++
		}
		if r.Damaged && Serves(c.nodes[r.NodeId]) {
			n.damaged++
		}
		if c.holds(g, r) {
			n.holding++
			if c.nodes[r.NodeId].GetState() == "up" {
				n.copies++
			}
		}
	}
	switch {
	case g.Id != uint64(raft.ConfigGroup):
		n.wanted = cmp.Or(int(c.status.Replicas), n.staying)
	case max(c.up, int(c.status.Replicas)) >= configReplicas:
		n.wanted = max(n.staying, configReplicas)
	default:
		n.wanted = n.staying
	}
	n.failures = n.holding - n.voters/2 - 1
	if n.failures < 0 {
		n.failures = min(0, n.failures+n.damaged) // Damage does not cost a group its majority.
	}
	return n
}

// holds reports whether a replica answers and has everything. Without a leader it is not known how far it is.
func (c *counting) holds(g *flotillav1.GroupStatus, r *flotillav1.ReplicaStatus) bool {
	return Serves(c.nodes[r.NodeId]) && !r.Suspect && !r.Damaged &&
		(g.LeaderNode == 0 || c.isEmpty(g) || isCaughtUp(r))
}

func isCaughtUp(r *flotillav1.ReplicaStatus) bool { return r.MatchLag >= 0 && r.MatchLag <= laggingMin }

// isEmpty reports whether a group for data has no shards. It is just being created or removed, and no client needs it.
func (c *counting) isEmpty(g *flotillav1.GroupStatus) bool {
	return g.Shards == 0 && c.status.ShardsTotal > 0 && g.Id != uint64(raft.ConfigGroup)
}

// Serves reports whether a node of a status is up. It also is while it is being drained.
func Serves(n *flotillav1.Node) bool { return n.GetState() == "up" || n.GetState() == "draining" }

// remedy says how a group gets its missing copies.
func (c *counting) remedy(g *flotillav1.GroupStatus, places int) string {
	var down, behind, damaged []string
	for _, r := range g.Replicas {
		switch node := c.nodes[r.NodeId]; {
		case r.Role == "learner" || c.holds(g, r):
		case node.GetState() == "down":
			down = append(down, NodeText(c.status, r.NodeId))
		case r.Damaged:
			damaged = append(damaged, NodeText(c.status, r.NodeId))
		case Serves(node):
			behind = append(behind, NodeText(c.status, r.NodeId))
		}
	}
	switch {
	case slices.ContainsFunc(c.status.GetVerification().GetLosses(), func(l *flotillav1.Loss) bool { return l.Group == g.Id }):
		return "the damage cannot be repaired, so keep all data directories"
	case len(damaged) > 0 && len(damaged) == len(g.Replicas):
		return "every replica is damaged: keep all data directories, and wait until they have repaired each other"
	case places > 0 && len(down) > 0:
		return fmt.Sprintf("start %s again, or %s", strings.Join(down, " and "), Counted(places, "new node"))
	case places > 0:
		return "start " + Counted(places, "new node")
	case len(down) > 0:
		return fmt.Sprintf("start %s again, or wait until other nodes have the copies", strings.Join(down, " and "))
	case len(damaged) > 0:
		return fmt.Sprintf("wait until the damaged data on %s is repaired", strings.Join(damaged, " and "))
	case len(behind) > 0:
		return fmt.Sprintf("wait until the replica on %s has caught up", strings.Join(behind, " and "))
	}
	return "wait until other nodes have the copies"
}

// tolerance returns how many more nodes of a group may fail, and the zones whose failure would stop it. It does not rely
// on nodes that are not ready.
func (c *counting) tolerance(g *flotillav1.GroupStatus, n counted) (spare int, weak []string) {
	sure, byZone := 0, make(map[string]int)
	for _, r := range g.Replicas {
		if r.Role != "learner" && c.holds(g, r) && c.waits[r.NodeId] == "" {
			sure++
			byZone[c.nodes[r.NodeId].GetZone()]++
		}
	}
	spare = min(n.failures, max(0, sure-n.voters/2-1))
	for zone := range c.zones {
		if byZone[zone]+byZone[""] > spare {
			weak = append(weak, zone)
		}
	}
	if len(g.Outgoing) > 0 {
		former := &flotillav1.GroupStatus{Id: g.Id, LeaderNode: g.LeaderNode, Shards: g.Shards, Replicas: g.Outgoing}
		formerSpare, formerWeak := c.tolerance(former, c.count(former))
		return min(spare, formerSpare), append(weak, formerWeak...)
	}
	return spare, weak
}

// Text says in one line what the cluster survives, and which groups have fewer copies than they should. It returns "" if
// there are no groups with data yet.
func (v Survival) Text(s *flotillav1.ClusterStatus) string {
	if len(s.GetGroups()) < 2 {
		return ""
	}
	text := v.Phrase()
	switch {
	case v.SurvivesZone():
		text += ", or the failure of a whole zone"
	case v.Failures > 0 && len(v.unzoned) > 0:
		text += ", but perhaps not the loss of a zone, because " + v.unzonedText()
	case v.Failures > 0 && v.Zones > 1 && len(v.Weak) == v.Zones:
		text += ", but not the loss of a zone"
	case v.Failures > 0 && v.Zones > 1:
		text += ", but not the loss of zone " + strings.Join(v.Weak, " or ")
	case v.Failures == 0 && v.Planned == 0 && len(v.Short) == 0:
		text += fmt.Sprintf(", because each group has %s", Counted(int(max(1, s.Replicas)), "replica"))
	}
	separator := ": "
	for _, short := range v.shortages(func(ShortGroup) string { return "" }) {
		text += separator + short.Text
		separator = ", "
	}
	return text
}

// SurvivesZone reports whether all groups keep a majority if any one zone fails.
func (v Survival) SurvivesZone() bool { return v.Failures > 0 && v.Zones > 1 && len(v.Weak) == 0 }

func (v Survival) unzonedText() string {
	if len(v.unzoned) == 1 {
		return v.unzoned[0] + " has no zone"
	}
	return listed(v.unzoned) + " have no zone"
}

// Phrase says only how many failures the cluster survives.
func (v Survival) Phrase() string {
	switch {
	case v.Failures < 0:
		return "at least one group has lost its majority"
	case v.Failures == 0 && v.Planned > 0:
		return "survives no further node failure"
	case v.Failures == 0:
		return "survives no node failure"
	}
	return "survives " + Counted(v.Failures, "more node failure")
}

// Problems lists the groups that need more copies, and how they get them. Groups without a majority are listed elsewhere.
func (v Survival) Problems() []Shortage {
	return v.shortages(func(g ShortGroup) string {
		switch {
		case g.Failures < 0:
			return "-"
		case g.Copies <= 1:
			return ", and another node failure may lose data: " + g.Remedy
		case g.Failures == 0:
			return ", and another node failure may stop requests: " + g.Remedy
		}
		return ": " + g.Remedy
	})
}

// zonesMin is how many zones, and replicas, a group needs to survive the loss of any zone.
const zonesMin = 3

// ZoneWarning names the zones whose loss would stop a group, although the cluster has enough zones and
// replicas to survive it. It returns "" if there are none, or if missing copies are the cause.
func (v Survival) ZoneWarning(s *flotillav1.ClusterStatus) string {
	if v.Zones < zonesMin || s.GetReplicas() < zonesMin || len(v.Weak) == 0 || v.Failures < v.Planned || len(v.unzoned) > 0 {
		return ""
	}
	return fmt.Sprintf("the loss of zone %s would stop a group: wait until its replicas have moved, or add nodes or disk space to the other zones", strings.Join(v.Weak, " or "))
}

// zonesFail reports whether the ZoneWarning is a problem. It is not if the cluster cannot mend it, because
// restarts and upgrades wait until there are no problems. Below level 4 a planner of 0.3.0 may lead.
func (v Survival) zonesFail(s *flotillav1.ClusterStatus) bool {
	return v.mendable && s.GetLevel() >= protocol.Level4 && v.ZoneWarning(s) != ""
}

// Shortage says which groups have how many copies too few.
type Shortage struct {
	Text   string
	Copies int // that each of them has
}

// shortages joins the short groups with the same numbers and the same end of the line. It leaves out those with the end "-".
func (v Survival) shortages(end func(ShortGroup) string) (lines []Shortage) {
	type kind struct {
		copies, replicas int
		end              string
	}
	groups := make(map[kind][]uint64)
	var kinds []kind
	for _, g := range v.Short {
		k := kind{g.Copies, g.Replicas, end(g)}
		if groups[k] == nil && k.end != "-" {
			kinds = append(kinds, k)
		}
		groups[k] = append(groups[k], g.ID)
	}
	for _, k := range kinds {
		lines = append(lines, Shortage{fmt.Sprintf("%s %d of %d copies%s", groupsHave(groups[k]), k.copies, k.replicas, k.end), k.copies})
	}
	return lines
}

// NodeText names a node of a status by its number and its name.
func NodeText(s *flotillav1.ClusterStatus, id uint64) string {
	for _, n := range s.GetNodes() {
		if n.Node.GetId() == id && n.Node.GetName() != "" {
			return nameOf(n.Node)
		}
	}
	return fmt.Sprintf("node %d", id)
}

func nameOf(n *flotillav1.Node) string { return fmt.Sprintf("node %d (%s)", n.GetId(), n.GetName()) }

// name is NodeText for a node that may have been removed.
func (c *counting) name(id uint64) string {
	if n := c.nodes[id]; n != nil {
		return nameOf(n)
	}
	return fmt.Sprintf("node %d (removed)", id)
}
