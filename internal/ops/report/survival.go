package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

// Survival describes the fault tolerance that a cluster has left.
type Survival struct {
	// Failures is how many arbitrary nodes may fail while each group keeps a majority of its replicas. It is negative
	// if a group has already lost its majority.
	Failures int
	// PlannedFailures is the value that Failures would have if no replica were missing.
	PlannedFailures int
	// ShortGroups lists the groups that lack copies, in ascending order.
	ShortGroups []ShortGroup
	// Zones is the number of zones. WeakZones lists the zones whose failure might stop a group.
	Zones     int
	WeakZones []string

	// usableZones is the number of zones with a node that is up and not draining.
	usableZones int
	// nodesWithoutZone names the nodes without a zone, if other nodes have one. They are assumed to fail with any zone.
	nodesWithoutZone []string
	// certainlyWeak has the zones that are weak by themselves, even if all nodes without a zone keep running.
	certainlyWeak []string
	// repairable is true if the loss of a zone in certainlyWeak would stop a group, and the planner can prevent that
	// by moving the group's replicas to other zones.
	repairable bool
}

// ShortGroup is a group that tolerates fewer failures than configured, has a damaged replica, or lacks a node for a
// missing replica.
type ShortGroup struct {
	ID uint64
	// Copies is the actual number of copies, and Replicas is the wanted number.
	Copies, Replicas int
	// Failures is Survival.Failures for this group alone.
	Failures int
	// Remedy says what the operator should do or wait for.
	Remedy string
}

// configReplicas is the minimum size of the config group, provided that the cluster has enough nodes.
const configReplicas = 3

// SurvivalOf counts the copies of each group. A replica is a copy if it votes, is not damaged, has caught up with its
// leader, and is on a node that is up. Replicas on a draining node still serve, so they count for Failures. They do
// not count for ShortGroup.Copies, because they must move to another node. See also shrunkConfigGroup.
func SurvivalOf(s *flotillav1.ClusterStatus) Survival { return newStatusIndex(s).survival() }

func (c *statusIndex) survival() (v Survival) {
	s := c.status
	weak, certainlyWeak := make(map[string]bool), make(map[string]bool)
	for i, g := range s.GetGroups() {
		counts := c.countReplicas(g)
		toleratedFailures, weakZones := c.tolerance(g, counts)
		if i == 0 || toleratedFailures < v.Failures {
			v.Failures = toleratedFailures
		}
		if planned := (counts.wanted - 1) / 2; i == 0 || planned < v.PlannedFailures {
			v.PlannedFailures = planned
		}
		if counts.failures >= 0 && len(c.zones) > 1 {
			mayShrink := g.Id == uint64(raft.ConfigGroup) && s.GetReplicas() <= configReplicas
			fitsIfShrunk := mayShrink && zones.CanSurviveZoneLoss(configReplicas, c.upByZone)
			fits := zones.CanSurviveZoneLoss(counts.voters, c.upByZone) || fitsIfShrunk
			for _, z := range weakZones {
				weak[z.name] = true
				if z.certain {
					certainlyWeak[z.name] = true
					v.repairable = v.repairable || fits
				}
			}
		}
		if counts.copies >= counts.wanted {
			continue
		}
		missingNodes := max(0, counts.wanted-c.upCount)
		if counts.failures < (counts.wanted-1)/2 || missingNodes > 0 || counts.damaged > 0 {
			v.ShortGroups = append(v.ShortGroups, ShortGroup{ID: g.Id, Copies: counts.copies, Replicas: counts.wanted, Failures: counts.failures, Remedy: c.remedy(g, missingNodes)})
		}
	}
	v.Zones = len(c.zones)
	v.usableZones = len(c.upByZone)
	for _, id := range NodesIn(s, "") {
		if v.Zones > 0 && (c.hasVoter[id] || c.nodes[id].GetState() == "up") {
			v.nodesWithoutZone = append(v.nodesWithoutZone, c.name(id))
		}
	}
	v.WeakZones = slices.Sorted(maps.Keys(weak))
	v.certainlyWeak = slices.Sorted(maps.Keys(certainlyWeak))
	v.repairable = v.repairable && !c.plannerWaitsForZones()
	return v
}

// plannerWaitsForZones mirrors a rule of the planner. If a node without a zone holds data, the planner does not
// repair weak zones while a rolling restart introduces zones, or while too few nodes have one.
func (c *statusIndex) plannerWaitsForZones() bool {
	if !slices.ContainsFunc(NodesIn(c.status, ""), func(id uint64) bool { return c.hasVoter[id] }) {
		return false
	}
	zoned := 0
	for _, n := range c.upByZone {
		zoned += n
	}
	return c.status.Health.GetZonesArriving() || 2*zoned <= c.upCount || !zones.CanSurviveZoneLoss(int(c.status.Replicas), c.upByZone)
}

// statusIndex is a cluster status with lookup tables for its nodes and groups.
type statusIndex struct {
	status *flotillav1.ClusterStatus
	nodes  map[uint64]*flotillav1.Node
	zones  map[string]bool
	// upCount counts the nodes that are up and not draining. upByZone counts them for each named zone.
	upCount  int
	upByZone map[string]int
	// hasVoter contains the nodes that host a voter, and hasLeader contains the groups that have a leader.
	hasVoter, hasLeader map[uint64]bool
	// notReady has the reason why each node is not ready, or "" if it is ready.
	notReady map[uint64]string
	// inMaintenance contains the nodes in maintenance.
	inMaintenance map[uint64]bool
	// hasDiverged contains the nodes that have stopped for another history.
	hasDiverged map[uint64]bool
	// repairAt has the result of RepairBegin for the nodes whose repair has yet to begin.
	repairAt map[uint64]string
}

func newStatusIndex(s *flotillav1.ClusterStatus) *statusIndex {
	c := &statusIndex{status: s, nodes: make(map[uint64]*flotillav1.Node, len(s.GetNodes())), zones: make(map[string]bool)}
	c.upByZone = make(map[string]int)
	c.hasVoter = make(map[uint64]bool)
	c.hasLeader = make(map[uint64]bool, len(s.GetGroups()))
	c.notReady = make(map[uint64]string)
	c.inMaintenance = make(map[uint64]bool)
	c.hasDiverged = make(map[uint64]bool)
	c.repairAt = make(map[uint64]string)
	for _, g := range s.GetGroups() {
		c.hasLeader[g.Id] = g.LeaderNode != 0
		for _, r := range g.Replicas {
			if r.Role != "learner" {
				c.hasVoter[r.NodeId] = true
			}
		}
	}
	for _, n := range s.GetNodes() {
		c.nodes[n.Node.GetId()] = n.Node
		c.notReady[n.Node.GetId()] = c.notReadyReason(n)
		c.inMaintenance[n.Node.GetId()] = n.MaintenanceUntilMs != 0
		c.hasDiverged[n.Node.GetId()] = n.StopCause == flotillav1.StopCause_STOP_CAUSE_DIVERGED
		if begin := RepairBegin(s, n); begin != "" {
			c.repairAt[n.Node.GetId()] = begin
		}
		if n.Node.GetState() != "removed" && n.Node.GetZone() != "" {
			c.zones[n.Node.GetZone()] = true
		}
		if n.Node.GetState() == "up" {
			c.upCount++
			c.upByZone[n.Node.GetZone()]++
		}
	}
	delete(c.upByZone, "")
	return c
}

// replicaCounts summarizes the replicas of a group.
type replicaCounts struct {
	voters int
	// healthy counts the voters for which isHealthy is true.
	healthy int
	// damaged counts the voters that acknowledge writes, but have damaged data. They are not included in healthy.
	damaged int
	// staying counts the voters on nodes that are not draining.
	staying int
	// copies counts the voters that are both healthy and staying.
	copies int
	// wanted is the number of copies that the group should have.
	wanted int
	// failures is Survival.Failures for this group alone.
	failures int
}

func (c *statusIndex) countReplicas(g *flotillav1.GroupStatus) (n replicaCounts) {
	for _, r := range g.Replicas {
		if r.Role == "learner" {
			continue
		}
		n.voters++
		if c.nodes[r.NodeId].GetState() != "draining" {
			n.staying++
		}
		if r.Damaged && IsServing(c.nodes[r.NodeId]) {
			n.damaged++
		}
		if c.isHealthy(g, r) {
			n.healthy++
			if c.nodes[r.NodeId].GetState() == "up" {
				n.copies++
			}
		}
	}
	switch {
	case g.Id != uint64(raft.ConfigGroup):
		n.wanted = cmp.Or(int(c.status.Replicas), n.staying)
	case max(c.upCount, int(c.status.Replicas)) >= configReplicas:
		n.wanted = max(n.staying, configReplicas)
	default:
		n.wanted = n.staying
	}
	n.failures = n.healthy - n.voters/2 - 1
	if n.failures < 0 {
		// Damaged voters still count toward the majority.
		n.failures = min(0, n.failures+n.damaged)
	}
	return n
}

// isHealthy reports whether a replica is up, undamaged and caught up. It ignores the lag in a group without a leader,
// where it is unknown, and in a group without shards.
func (c *statusIndex) isHealthy(g *flotillav1.GroupStatus, r *flotillav1.ReplicaStatus) bool {
	return IsServing(c.nodes[r.NodeId]) && !r.Suspect && !r.Damaged &&
		(g.LeaderNode == 0 || c.isEmpty(g) || isCaughtUp(r))
}

func isCaughtUp(r *flotillav1.ReplicaStatus) bool {
	return r.MatchLag >= 0 && r.MatchLag <= limits.CaughtUpLagMax
}

// isEmpty reports whether a data group has no shards. Such a group is being created or removed, and no client needs
// it.
func (c *statusIndex) isEmpty(g *flotillav1.GroupStatus) bool {
	return g.Shards == 0 && c.status.ShardsTotal > 0 && g.Id != uint64(raft.ConfigGroup)
}

// IsServing reports whether a node is up or draining.
func IsServing(n *flotillav1.Node) bool { return n.GetState() == "up" || n.GetState() == "draining" }

// isDependable reports whether the planner counts on a node for replicas. It may give up one on probation at any moment.
func isDependable(n *flotillav1.Node) bool { return n.GetState() == "up" && !n.GetOnProbation() }

// RepairBegin returns when the cluster will begin to replace a node that is down, in RFC 3339 format. It returns "" if that
// time has passed, or if no repair is planned.
func RepairBegin(s *flotillav1.ClusterStatus, n *flotillav1.NodeStatus) string {
	if now := s.GetHealth().GetNowMs(); now == 0 || n.GetReplacedAtMs() <= now {
		return ""
	}
	return timeText(n.ReplacedAtMs)
}

// remedy tells the operator how a group gets its missing copies.
func (c *statusIndex) remedy(g *flotillav1.GroupStatus, missingNodes int) string {
	for _, r := range g.Replicas {
		if c.hasDiverged[r.NodeId] {
			return "follow docs/runbooks/diverged.md" // The node refuses to start again.
		}
	}
	var down, maintained, behind, damaged, draining, repairTimes []string
	for _, r := range g.Replicas {
		switch node := c.nodes[r.NodeId]; {
		case r.Role == "learner":
		case c.isHealthy(g, r):
			if node.GetState() == "draining" {
				draining = append(draining, NodeText(c.status, r.NodeId))
			}
		case node.GetState() == "down" && c.inMaintenance[r.NodeId]:
			maintained = append(maintained, NodeText(c.status, r.NodeId))
		case node.GetState() == "down":
			down = append(down, NodeText(c.status, r.NodeId))
			repairTimes = append(repairTimes, c.repairAt[r.NodeId])
		case r.Damaged:
			damaged = append(damaged, NodeText(c.status, r.NodeId))
		case IsServing(node):
			behind = append(behind, NodeText(c.status, r.NodeId))
		}
	}
	switch {
	case slices.ContainsFunc(c.status.GetVerification().GetLosses(), func(l *flotillav1.Loss) bool { return l.Group == g.Id }):
		return "the damage cannot be repaired, so keep all data directories"
	case len(damaged) > 0 && len(damaged) == len(g.Replicas):
		return "every replica is damaged: keep all data directories, and wait until they have repaired each other"
	case len(maintained) > 0:
		return fmt.Sprintf("start %s again; a node in maintenance is not replaced", joinNames(slices.Concat(maintained, down)))
	case missingNodes > 0 && len(down) > 0 && c.shrinksByRemoval(g):
		return fmt.Sprintf("start %s again, or %s; `flotilla node remove` takes a node that is lost for good out of the group",
			joinNames(down), phrase.Count(missingNodes, "new node"))
	case missingNodes > 0 && len(down) > 0:
		return fmt.Sprintf("start %s again, or %s", joinNames(down), phrase.Count(missingNodes, "new node"))
	case missingNodes > 0 && len(draining) > 0:
		return fmt.Sprintf("start %s, or undrain %s; a replica that has to move still serves, but is not counted",
			phrase.Count(missingNodes, "new node"), joinNames(draining))
	case missingNodes > 0:
		return "start " + phrase.Count(missingNodes, "new node")
	case len(down) > 0 && !c.hasLeader[uint64(raft.ConfigGroup)]:
		return fmt.Sprintf("start %s again; nothing is repaired while the config group has no leader", joinNames(down))
	case len(down) > 0 && slices.Min(repairTimes) != "":
		return fmt.Sprintf("start %s again, or wait for the repair, which begins at %s", joinNames(down), slices.Min(repairTimes))
	case len(down) > 0:
		return fmt.Sprintf("start %s again, or wait until other nodes have the copies", joinNames(down))
	case len(damaged) > 0:
		return fmt.Sprintf("wait until the damaged data on %s is repaired", joinNames(damaged))
	case len(behind) > 0:
		return fmt.Sprintf("wait until the replica on %s has caught up", joinNames(behind))
	}
	return "wait until other nodes have the copies"
}

// shrinksByRemoval reports whether a group is the config group, and the nodes that are up would be enough for it and for
// all other groups. It keeps its dead voters until their nodes are removed.
func (c *statusIndex) shrinksByRemoval(g *flotillav1.GroupStatus) bool {
	return g.Id == uint64(raft.ConfigGroup) && g.LeaderNode != 0 && c.upCount >= max(configReplicas, int(c.status.Replicas))
}

// weakZone is a zone whose loss may stop a group.
type weakZone struct {
	name string
	// certain is true if the loss of the zone alone stops the group. Otherwise nodes without a zone must fail too, or
	// the group's voters must change first.
	certain bool
}

// tolerance returns how many more node failures a group tolerates, and the zones whose failure might stop it. Nodes
// that are not ready count as failed.
func (c *statusIndex) tolerance(g *flotillav1.GroupStatus, n replicaCounts) (toleratedFailures int, weak []weakZone) {
	reliable, byZone := 0, make(map[string]int)
	for _, r := range g.Replicas {
		if r.Role != "learner" && c.isHealthy(g, r) && c.notReady[r.NodeId] == "" {
			reliable++
			byZone[c.nodes[r.NodeId].GetZone()]++
		}
	}
	toleratedNow := min(n.failures, max(0, reliable-n.voters/2-1))
	toleratedFailures = toleratedNow
	if g.Id != uint64(raft.ConfigGroup) && c.status.Replicas > 0 && n.voters > n.wanted {
		// The planner can remove surplus voters at any moment.
		toleratedFailures = min(toleratedNow, (n.wanted-1)/2)
	}
	for zone := range c.zones {
		if c.votesGained(g, zone)+byZone[zone]+byZone[""] > toleratedFailures {
			weak = append(weak, weakZone{name: zone, certain: byZone[zone] > toleratedNow})
		}
	}
	if len(g.Outgoing) > 0 {
		outgoing := &flotillav1.GroupStatus{Id: g.Id, LeaderNode: g.LeaderNode, Shards: g.Shards, Replicas: g.Outgoing}
		outgoingSpare, outgoingWeak := c.tolerance(outgoing, c.countReplicas(outgoing))
		toleratedFailures = min(toleratedFailures, outgoingSpare)
		weak = append(weak, outgoingWeak...)
	}
	if shrunk := c.shrunkConfigGroup(g); shrunk != nil {
		shrunkSpare, shrunkWeak := c.tolerance(shrunk, c.countReplicas(shrunk))
		// The planner does not shrink the group to voters that have no majority.
		toleratedFailures = min(toleratedFailures, max(0, shrunkSpare))
		weak = append(weak, shrunkWeak...)
	}
	if grown := c.grownGroup(g, n); grown != nil {
		_, grownWeak := c.tolerance(grown, c.countReplicas(grown))
		for _, z := range grownWeak {
			weak = append(weak, weakZone{name: z.name})
		}
	}
	return toleratedFailures, weak
}

// votesGained returns how many votes a zone may gain when the learners of a group replace voters, which can happen at
// any moment. A move for balance keeps the zones even, but the replica of a node that drains or keeps failing goes to
// another zone if its own has no available node. A learner without a zone may be in any zone, whichever voter it replaces.
func (c *statusIndex) votesGained(g *flotillav1.GroupStatus, zone string) int {
	var learnersInZone, learnersWithoutZone, leavingElsewhere int
	for _, r := range g.Replicas {
		switch node := c.nodes[r.NodeId]; {
		case !IsServing(node):
		case r.Role != "learner":
			if mayLeave := node.GetState() == "draining" || node.GetOnProbation(); mayLeave && node.GetZone() != zone {
				leavingElsewhere++
			}
		case node.GetZone() == zone:
			learnersInZone++
		case node.GetZone() == "":
			learnersWithoutZone++
		}
	}
	return min(learnersInZone, leavingElsewhere) + learnersWithoutZone
}

// grownGroup returns a data group with its learners as further voters, which they can become at any moment if it has
// too few. A fourth voter can give one zone half of the votes. For any other group it returns nil.
func (c *statusIndex) grownGroup(g *flotillav1.GroupStatus, n replicaCounts) *flotillav1.GroupStatus {
	if g.Id == uint64(raft.ConfigGroup) || n.voters >= n.wanted || n.voters == len(g.Replicas) {
		return nil
	}
	grown := &flotillav1.GroupStatus{Id: g.Id, LeaderNode: g.LeaderNode, Shards: g.Shards}
	for _, r := range g.Replicas {
		switch {
		case r.Role != "learner":
			grown.Replicas = append(grown.Replicas, r)
		case IsServing(c.nodes[r.NodeId]):
			grown.Replicas = append(grown.Replicas, &flotillav1.ReplicaStatus{NodeId: r.NodeId, Role: "follower"})
		}
	}
	return grown
}

// shrunkConfigGroup returns the config group without its replicas on draining nodes, if there may be no nodes to take
// them. The planner can then remove them at any moment, because nothing has to be copied first. For any other group, and
// if there are enough nodes, it returns nil.
func (c *statusIndex) shrunkConfigGroup(g *flotillav1.GroupStatus) *flotillav1.GroupStatus {
	n := c.countReplicas(g)
	if g.Id != uint64(raft.ConfigGroup) || n.staying == n.voters || n.staying == 0 {
		return nil
	}
	places := 0
	for id, node := range c.nodes {
		isVoter := slices.ContainsFunc(g.Replicas, func(r *flotillav1.ReplicaStatus) bool { return r.NodeId == id && r.Role != "learner" })
		if isDependable(node) || (isVoter && node.GetState() == "up") {
			places++
		}
	}
	if places >= n.voters {
		return nil
	}
	isDraining := func(r *flotillav1.ReplicaStatus) bool { return c.nodes[r.NodeId].GetState() == "draining" }
	return &flotillav1.GroupStatus{Id: g.Id, LeaderNode: g.LeaderNode, Replicas: slices.DeleteFunc(slices.Clone(g.Replicas), isDraining)}
}

// Text describes in one line which failures the cluster survives, and which groups lack copies. It returns "" if
// there are no data groups yet.
func (v Survival) Text(s *flotillav1.ClusterStatus) string {
	if len(s.GetGroups()) < 2 {
		return ""
	}
	text := v.Phrase()
	switch {
	case v.SurvivesZone():
		text += ", or the failure of a whole zone"
	case v.Failures > 0 && len(v.nodesWithoutZone) > 0 && len(v.certainlyWeak) > 0:
		text += ", but not the loss of zone " + strings.Join(v.certainlyWeak, " or ")
	case v.Failures > 0 && len(v.nodesWithoutZone) > 0:
		text += ", but perhaps not the loss of a zone, because " + v.unzonedText()
	case v.Failures > 0 && v.Zones > 1 && len(v.WeakZones) == v.Zones:
		text += ", but not the loss of a zone"
	case v.Failures > 0 && v.Zones > 1:
		text += ", but not the loss of zone " + strings.Join(v.WeakZones, " or ")
	case v.Failures == 0 && v.PlannedFailures == 0 && len(v.ShortGroups) == 0:
		text += fmt.Sprintf(", because each group has %s", phrase.Count(int(max(1, s.Replicas)), "replica"))
	}
	separator := ": "
	for _, short := range v.shortages(func(ShortGroup) string { return "" }) {
		text += separator + short.Text
		separator = ", "
	}
	return text
}

// SurvivesZone reports whether all groups keep a majority if any one zone fails.
func (v Survival) SurvivesZone() bool { return v.Failures > 0 && v.Zones > 1 && len(v.WeakZones) == 0 }

func (v Survival) unzonedText() string {
	if len(v.nodesWithoutZone) == 1 {
		return v.nodesWithoutZone[0] + " has no zone"
	}
	return joinNames(v.nodesWithoutZone) + " have no zone"
}

// Phrase is the part of Text that says how many node failures the cluster survives.
func (v Survival) Phrase() string {
	switch {
	case v.Failures < 0:
		return "at least one group has lost its majority"
	case v.Failures == 0 && v.PlannedFailures > 0:
		return "survives no further node failure"
	case v.Failures == 0:
		return "survives no node failure"
	}
	return "survives " + phrase.Count(v.Failures, "more node failure")
}

// Problems lists the groups that lack copies, with a remedy. It omits groups without a majority, which Judge reports
// separately.
func (v Survival) Problems() []Shortage {
	return v.shortages(func(g ShortGroup) string {
		switch {
		case g.Failures < 0:
			return omit
		case g.Copies <= 1:
			return ", and another node failure may lose data: " + g.Remedy
		case g.Failures == 0:
			return ", and another node failure may stop requests: " + g.Remedy
		}
		return ": " + g.Remedy
	})
}

// zonesMin is the number of zones and of replicas that a group needs to survive the loss of any zone.
const zonesMin = 3

// ZoneWarning names the zones whose loss would stop a group, although the cluster has several zones, and enough
// replicas to survive it. It returns "" if there are none, or if missing copies are the cause. It also returns "" while
// the nodes without a zone may yet form the third one.
func (v Survival) ZoneWarning(s *flotillav1.ClusterStatus) string {
	awaitsThirdZone := v.Zones < zonesMin && len(v.nodesWithoutZone) > 0
	if awaitsThirdZone || s.GetReplicas() < zonesMin || len(v.certainlyWeak) == 0 || v.Failures < v.PlannedFailures {
		return ""
	}
	var remedy string
	switch {
	case v.repairable:
		remedy = "wait until its replicas have moved, or add nodes or disk space to the other zones"
	case len(v.nodesWithoutZone) > 0:
		remedy = "give every node a zone, so that its replicas can move"
	case v.usableZones < zonesMin:
		remedy = "fewer than three zones have a usable node, so start or add one in another zone"
	default:
		remedy = "add nodes to the other zones"
	}
	return fmt.Sprintf("the loss of zone %s would stop a group: %s", strings.Join(v.certainlyWeak, " or "), remedy)
}

// weakZoneIsProblem reports whether ZoneWarning is a problem and not just a warning. That requires that the planner
// can repair the weak zone, because restarts and upgrades wait until there are no problems.
func (v Survival) weakZoneIsProblem(s *flotillav1.ClusterStatus) bool {
	return v.repairable && v.ZoneWarning(s) != ""
}

// Shortage describes groups that lack the same number of copies.
type Shortage struct {
	Text string
	// Copies is the number of copies that each of the groups has.
	Copies int
}

// omit is the special suffix that leaves a group out of the result of Survival.shortages.
const omit = "-"

// shortages merges the short groups that have the same counts and the same suffix into one line. It omits the groups
// for which the function suffix returns the constant omit.
func (v Survival) shortages(suffix func(ShortGroup) string) (lines []Shortage) {
	type kind struct {
		copies, replicas int
		suffix           string
	}
	groups := make(map[kind][]uint64)
	var kinds []kind
	for _, g := range v.ShortGroups {
		k := kind{g.Copies, g.Replicas, suffix(g)}
		if groups[k] == nil && k.suffix != omit {
			kinds = append(kinds, k)
		}
		groups[k] = append(groups[k], g.ID)
	}
	for _, k := range kinds {
		lines = append(lines, Shortage{fmt.Sprintf("%s %d of %d copies%s", groupsHave(groups[k]), k.copies, k.replicas, k.suffix), k.copies})
	}
	return lines
}

// NodeText formats a node as its ID and its name.
func NodeText(s *flotillav1.ClusterStatus, id uint64) string {
	for _, n := range s.GetNodes() {
		if n.Node.GetId() == id && n.Node.GetName() != "" {
			return nameOf(n.Node)
		}
	}
	return fmt.Sprintf("node %d", id)
}

func nameOf(n *flotillav1.Node) string { return fmt.Sprintf("node %d (%s)", n.GetId(), n.GetName()) }

// name is like NodeText, but also marks a node that was removed.
func (c *statusIndex) name(id uint64) string {
	if n := c.nodes[id]; n != nil {
		return nameOf(n)
	}
	return fmt.Sprintf("node %d (removed)", id)
}
