package planner

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Explanation says why something is where it is, and why it is not elsewhere.
type Explanation struct {
	Subject string
	// Facts are sentences that say where the subject is, since when and why, and what is under way for it.
	Facts []string
	// Candidates are the possible locations, sorted by ID.
	Candidates []Candidate
	// Events are the subject's events, oldest first.
	Events []topology.Event
	// Parts is set for a decision. It explains the shards and groups that the decision concerns, as they were at that
	// time.
	Parts []*Explanation

	// names has the names that the facts give to nodes.
	names phrase.Names
}

// Candidate is a group that could have a shard, or a node that could have a replica.
type Candidate struct {
	ID     uint64
	Name   string
	Chosen bool
	// For and Against list the reasons for and against choosing this candidate.
	For     []string
	Against []string
}

// explainedEvents limits the number of events in an explanation.
const explainedEvents = 20

func (x *Explanation) addFact(format string, args ...any) {
	x.Facts = append(x.Facts, x.names.Sprintf(format, args...))
}

// pro adds a reason for the candidate.
func (c *Candidate) pro(format string, args ...any) {
	c.For = append(c.For, phrase.New(format, args...).Show(nil))
}

// con adds a reason against the candidate.
func (c *Candidate) con(format string, args ...any) {
	c.Against = append(c.Against, phrase.New(format, args...).Show(nil))
}

// addEvents adds the latest events of the subject.
func (x *Explanation) addEvents(s *topology.State) {
	for _, e := range s.Events {
		if e.Subject == x.Subject {
			x.Events = append(x.Events, e)
		}
	}
	x.Events = x.Events[max(0, len(x.Events)-explainedEvents):]
}

// ExplainShard says why a shard is in its group. A config is a numbered assignment of shards to groups. The assigned group
// differs from the serving one until the shard has moved. A group's quota is its fair share of the shards.
func ExplainShard(s *topology.State, o topology.Observed, shard shardmap.ShardID) (*Explanation, error) {
	if uint64(shard) >= uint64(len(s.Shards)) {
		return nil, topology.Invalidf("there is no shard %d: the shards are 0 to %d", shard, len(s.Shards)-1)
	}
	x := &Explanation{Subject: topology.SubjectShard(shard), names: s.Names()}
	assignment := s.Shards[shard]
	if len(s.Configs) == 0 {
		x.addFact("no group serves it yet: groups are created when %s up", phrase.Plural(s.Policy.Replicas, "node is", "nodes are"))
		return x, nil
	}
	config := s.Config()
	config.Owners = s.Owners()
	assignedGroup := config.Owners[shard]
	assigningConfig, known := assignedSince(s, shard)
	x.addFact("it is in group %d (generation %d)", assignment.Group, assignment.Generation)
	if known {
		x.addFact("it has been assigned to group %d since config %d (%s): %s", assignedGroup,
			assigningConfig.Num, topology.TimeText(assigningConfig.Created), storedtext.Reason(assigningConfig.Reason))
	} else {
		x.addFact("it has been assigned to group %d since config %d or earlier; the reason is no longer stored", assignedGroup, assigningConfig.Num)
	}
	_, pinned := slices.BinarySearch(config.Pinned, shard)
	if pinned {
		x.addFact("an operator pinned it to group %d: it stays there until it is unpinned or the group is removed", assignedGroup)
	}
	if m, moving := s.MoveOfShard(shard); moving {
		x.addFact("move %d from group %d to group %d is under way (%v): %s", m.ID, m.From, m.To, m.State, storedtext.Reason(m.Reason))
		if m.Stalled {
			x.addFact("the move has made no progress for %v: see `flotilla move list` for what it waits for", topology.StalledAfter)
		}
	} else if stalled := stalledGroups(s); assignment.Group != assignedGroup && (stalled[assignment.Group] || stalled[assignedGroup]) {
		x.addFact("its move waits, because another move from or to one of its groups makes no progress: see `flotilla move list`")
	} else if assignment.Group != assignedGroup {
		x.addFact("its move is not planned yet: at most %d moves are planned at a time", topology.MovesMax)
	}
	p := newPlanner(s, o)
	if bytes := p.sizes.bytes[shard]; bytes > 0 {
		x.addFact("it takes about %s on each disk, and the usual shard %s", bytesize.Text(bytes), bytesize.Text(p.sizes.usualBytes))
	}
	x.addLoad(s, p, shard)
	x.addGroupRelief(p, assignment.Group)
	shardCounts := make(map[raft.GroupID]int)
	for _, g := range config.Owners {
		shardCounts[g]++
	}
	quota := topology.ShardQuotas(config.Owners, config.Pinned, s.ServingGroups())
	for _, g := range s.DataGroups() {
		c := Candidate{ID: uint64(g.ID), Chosen: g.ID == assignedGroup}
		n := shardCounts[g.ID]
		switch {
		case g.Leaving:
			c.con("it is being removed")
		case !g.Born:
			c.con("it is being created, and takes shards when it has a leader")
		case c.Chosen && pinned:
			c.pro("an operator pinned the shard to it")
		case c.Chosen && known && assigningConfig.Expected.Group != 0:
			c.pro("it had the lowest load when config %d balanced the loads", assigningConfig.Num)
		case c.Chosen && n <= quota[g.ID]:
			c.pro("it has %s, no more than its share of %d", phrase.Count(n, "shard"), quota[g.ID])
		case c.Chosen:
			c.pro("shards have not been rebalanced since it got this one; it has %s, and its share would be %d", phrase.Count(n, "shard"), quota[g.ID])
		case pinned:
			c.con("the shard is pinned to group %d", assignedGroup)
		case n >= quota[g.ID]:
			c.con("it has %s, and its share is %d", phrase.Count(n, "shard"), quota[g.ID])
		default:
			c.pro("it has %s, and its share would be %d", phrase.Count(n, "shard"), quota[g.ID])
			c.con("shards move only when groups are added or removed, when sizes differ clearly, or to relieve an overload")
		}
		x.Candidates = append(x.Candidates, c)
	}
	x.addEvents(s)
	return x, nil
}

// assignedSince returns the config that assigned a shard to its current group. If that config is no longer stored, it
// returns the oldest stored one and false.
func assignedSince(s *topology.State, shard shardmap.ShardID) (since topology.Config, known bool) {
	i := len(s.Configs) - 1
	for i > 0 && s.Configs[i-1].Owner(shard) == s.Configs[i].Owner(shard) {
		i--
	}
	return s.Configs[i], i > 0 || s.Configs[0].Num == 1
}

// addLoad adds a fact about the load of the shard and of its group, if they are known.
func (x *Explanation) addLoad(s *topology.State, p *planner, shard shardmap.ShardID) {
	observed, known := p.observedGroup(s.Shards[shard].Group)
	if !known || observed.Measured == 0 {
		return
	}
	thisShard := topology.ShardLoad{Shard: shard}
	for _, l := range observed.Loads {
		if l.Shard == shard {
			thisShard = l
		}
	}
	groupLoad := servedLoad(s, observed)
	x.addFact("its load is %s; the %s of group %d have %d together (1 is one operation or 4 KiB a second; less than a half counts as 0)", loadText(thisShard), phrase.Count(len(s.ShardsOf(observed.ID)), "shard"), observed.ID, groupLoad)
	x.addFact("its requests use %s of a core", fmt.Sprintf("%.1f %%", 100*float64(thisShard.Cost())/topology.Core))
}

// ExplainGroup says why a group's replicas are on their nodes, and who leads it.
func ExplainGroup(s *topology.State, o topology.Observed, id raft.GroupID) (*Explanation, error) {
	g, ok := s.Group(id)
	if !ok {
		if id != 0 && id <= s.LastGroup {
			x := &Explanation{Subject: topology.SubjectGroup(id), names: s.Names()}
			x.addFact("it was removed")
			x.addEvents(s)
			return x, nil
		}
		return nil, topology.Invalidf("there is no group %d; the groups are %s", id, topology.GroupsText(s.Groups))
	}
	x := &Explanation{Subject: topology.SubjectGroup(id), names: s.Names()}
	p := newPlanner(s, o)
	want := int(s.Policy.Replicas)
	if id == raft.ConfigGroup {
		x.addFact("it is the config group: it has 3 replicas if there are 3 nodes, and 5 if there are 5")
		want = len(g.Members)
	}
	x.addFact("its members (replica@node) are %s (membership epoch %d); it should have %s", topology.MembersText(g.Members), g.Epoch, phrase.Count(want, "replica"))
	if use := p.groupUse(id); use.servedBytes > 0 {
		x.addFact("its %s about %s on each disk, of %s in the cluster", phrase.Plural(use.shardCount, "shard takes", "shards take"), bytesize.Text(use.servedBytes), bytesize.Text(p.bytes))
	}
	if g.Leaving {
		x.addFact("it is being removed; it still has %s", phrase.Count(len(s.ShardsOf(id)), "shard"))
	}
	observed, known := p.observedGroup(id)
	switch {
	case !known || observed.Leader == 0:
		x.addFact("its leader is not known")
	case g.Preferred == 0 || observed.Leader == g.Preferred:
		x.addFact("node %d leads it", phrase.Node(observed.Leader))
	default:
		x.addFact("node %d leads it; node %d is preferred, %s", phrase.Node(observed.Leader), phrase.Node(g.Preferred), p.takeoverText(g, observed))
	}
	x.addGroupRelief(p, id)
	x.addDamage(p, observed)
	x.addPins(s.Placement(id))
	if op, pending := s.PendingFor(id); pending {
		x.addFact("operation %d (%s) has been under way since %s: %s", op.ID, op.Body.Kind(), topology.TimeText(op.At), storedtext.Reason(op.Reason))
	}
	picked := make(map[raft.NodeID]bool)
	for _, planned := range Plan(s, o) {
		if group, onGroup := planned.Group(); onGroup && group == id {
			x.addFact("next: %s: %s", planned.Body.Kind(), storedtext.Reason(planned.Reason))
			if change, ok := planned.Body.(topology.ChangeMembership); ok {
				for _, m := range change.Members {
					picked[m.Node] = true
				}
			}
		}
	}
	replicasByZone := make(map[string]int)
	for _, m := range g.Members {
		n, _ := s.Node(m.Node)
		replicasByZone[n.Zone]++
	}
	for _, n := range s.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		x.Candidates = append(x.Candidates, p.explainNode(g, n, replicasByZone, picked[n.ID]))
	}
	x.addEvents(s)
	return x, nil
}

// explainNode lists the reasons for and against placing a replica of the group on a node. The argument isPicked is
// true if the next plan places one there.
func (view *clusterView) explainNode(g topology.Group, n topology.Node, replicasByZone map[string]int, isPicked bool) Candidate {
	c := Candidate{ID: uint64(n.ID), Name: n.Name}
	i := slices.IndexFunc(g.Members, func(m shardmap.Member) bool { return m.Node == n.ID })
	c.Chosen = i >= 0
	switch m, inMaintenance := topology.Find(view.state.Maintenances, n.ID); {
	case n.State == shardmap.NodeDraining:
		c.con("it is being drained")
	case inMaintenance:
		c.con("it is %s: it keeps its replicas, but gets no new ones and does not lead", m.Text())
	case n.State == shardmap.NodeDown:
		c.con("it is down; its replicas are replaced when it has been silent for %v", allowedSilence(view, n))
	case !view.observedNode(n.ID).Alive:
		c.con("it does not respond")
	}
	if r, onProbation := view.state.Probation(n.ID); onProbation {
		c.con("it is %s", r.ProbationText())
	}
	if n.State == shardmap.NodeDown && view.tooManyDown && c.Chosen && view.keepsReplicas(n.ID) {
		c.pro("%s", outageText(view.state, n.ID))
	}
	switch zoneReplicas := replicasByZone[n.Zone]; {
	case view.zoning.isUnknown(n.Zone):
		c.con("it has no zone, so it may fail together with any zone: restart it with --zone")
	case n.Zone == "":
		// The cluster has no zones, or the node is leaving.
	case c.Chosen && zoneReplicas == 1:
		c.pro("no other node in zone %q has a replica of the group", n.Zone)
	case c.Chosen:
		c.con("zone %q has %s of the group", n.Zone, phrase.Count(zoneReplicas, "replica"))
	case zoneReplicas > 0:
		c.con("zone %q has %s of the group", n.Zone, phrase.Count(zoneReplicas, "replica"))
	default:
		c.pro("zone %q has no replica of the group", n.Zone)
	}
	holdings := view.holdingsText(n.ID)
	const placementRule = "zones with the fewest replicas of the group come first, then nodes with the fewest replicas for the size of their disks"
	fullest := slices.MaxFunc(g.Members, func(a, b shardmap.Member) int { return view.compareFullness(a.Node, b.Node) }).Node
	switch {
	case c.Chosen:
		c.pro("it has a replica of the group, and %s in all; replicas move only to nodes that are clearly emptier", holdings)
		if g.Members[i].Learner {
			c.pro("the replica is a learner, and votes when it has caught up")
		}
	case isPicked:
		c.pro("it gets the next replica: %s; this node has %s", placementRule, holdings)
	case view.isLive(n.ID) && view.hasReported(n.ID) && !view.hasRoom(n.ID, g.ID):
		c.con("the group needs %s, and the disk has room for %s until it is %.0f %% full",
			bytesize.Text(view.bytesOf(g.ID)), bytesize.Text(max(0, view.nodeUse(n.ID).room())), 100*fillMax)
	case view.missingReplicas(g) > 0:
		c.con("another node gets the next replica: %s; this node has %s", placementRule, holdings)
	case makesMoreEven(view.nodeUse(fullest), view.nodeUse(n.ID), max(1, view.groupUse(g.ID).replicaWeight)):
		c.pro("it has %s, and a node of the group has %s", holdings, view.holdingsText(fullest))
	default:
		c.con("it has %s; replicas move only from nodes that are clearly fuller, and the fullest of the group has %s", holdings, view.holdingsText(fullest))
	}
	return c
}

// ExplainNode says which replicas and leaderships a node has, and why not more or
// fewer.
func ExplainNode(s *topology.State, o topology.Observed, id raft.NodeID) (*Explanation, error) {
	n, ok := s.Node(id)
	if !ok {
		return nil, topology.Invalidf("there is no node %d", phrase.Node(id))
	}
	x := &Explanation{Subject: topology.SubjectNode(id), names: s.Names()}
	p := newPlanner(s, o)
	zone := ""
	if n.Zone != "" {
		zone = fmt.Sprintf(" in zone %q", n.Zone)
	}
	if n.State == shardmap.NodeUp && !p.observedNode(id).Alive {
		x.addFact("%s%s does not respond; it had been up since %s", n.Name, zone, topology.TimeText(n.Since))
	} else {
		x.addFact("%s%s has been %v since %s", n.Name, zone, n.State, topology.TimeText(n.Since))
	}
	x.addSpeed(p, id)
	x.addMaintenance(s, n)
	x.addProbation(p, n)
	var replicaGroups, ledGroups, preferredFor []string
	for _, g := range s.Groups {
		if slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id }) {
			replicaGroups = append(replicaGroups, fmt.Sprint(g.ID))
		}
		if observed, known := p.observedGroup(g.ID); known && observed.Leader == id {
			ledGroups = append(ledGroups, fmt.Sprint(g.ID))
		}
		if g.Preferred == id {
			preferredFor = append(preferredFor, fmt.Sprint(g.ID))
		}
	}
	x.addFact("it has replicas of these groups: %s", listText(replicaGroups))
	x.addFact("it leads these groups: %s; it is the preferred leader of: %s", listText(ledGroups), listText(preferredFor))
	if use := p.nodeUse(id); use.capacity > 0 {
		cores := phrase.Count(math.Round(10*use.cores)/10, "core")
		if p.observedNode(id).HostShareMillicores > 0 {
			cores += ", its share of a machine with other nodes"
		}
		x.addFact("it stores %s, and has room for %s more until its disk is %.0f %% full; it has %s",
			bytesize.Text(use.storedBytes), bytesize.Text(max(0, use.room())), 100*fillMax, cores)
	}
	x.addNodeRelief(p, id)
	if s.Policy.Paused {
		x.addFact("balancing is off, so replicas and leaders move only for repairs and orders")
	}
	switch observed := p.observedNode(id); {
	case n.State == shardmap.NodeDraining && len(replicaGroups) > 0:
		x.addFact("it is being drained: each replica leaves when one on another node has caught up")
	case n.State == shardmap.NodeDraining:
		x.addFact("it is drained: you can stop it, and remove it with `flotilla node remove %s`", n.Name)
	case s.Maintenances.Has(id) && !n.Drain:
	case n.State == shardmap.NodeDown && p.tooManyDown && p.keepsReplicas(id) && len(replicaGroups) > 0:
		x.addFact("it is down; %s", outageText(s, id))
		x.addFact("if it is lost for good, `flotilla node remove %s` ends the wait", n.Name)
	case n.State == shardmap.NodeDown && !p.unfit[id] && observed.Silent < topology.AllowedSilence(s, n):
		x.addFact("it has been down for %v; its replicas are replaced after %v", observed.Silent.Round(time.Second), topology.AllowedSilence(s, n))
	case n.State == shardmap.NodeDown && len(replicaGroups) > 0:
		x.addFact("its replicas are being replaced on other nodes, if there are enough")
	}
	for _, candidate := range p.liveCandidates {
		c := Candidate{ID: uint64(candidate.ID), Chosen: candidate.ID == id}
		other, _ := s.Node(candidate.ID)
		c.Name = other.Name
		c.pro("it has %s, not counting the config group", p.holdingsText(candidate.ID))
		x.Candidates = append(x.Candidates, c)
	}
	x.addEvents(s)
	return x, nil
}

func listText(items []string) string {
	if len(items) == 0 {
		return "none"
	}
	return strings.Join(items, " ")
}

// addPins adds the pinned replicas of a group.
func (x *Explanation) addPins(p topology.Placement) {
	for _, pin := range p.Pins {
		if pin.Pending {
			x.addFact("an operator wants its replica on node %d to move to node %d", phrase.Node(pin.From), phrase.Node(pin.Node))
		} else if isPinned(p, pin.Node) {
			x.addFact("an operator wants its replica on node %d instead of node %d: balancing leaves it there until `flotilla group unpin %d`",
				phrase.Node(pin.Node), phrase.Node(pin.From), p.Group)
		}
	}
}
