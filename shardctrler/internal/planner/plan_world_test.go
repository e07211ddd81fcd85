package planner

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// planWorld is a cluster in which nodes die and come back, and groups carry out operations at once as
// long as they have a quorum. For the present levels, see wideWorld.
type planWorld struct {
	*rapid.T
	topologytest.Cluster
	dead    map[raft.NodeID]bool
	leaders map[raft.GroupID]raft.NodeID
	// members holds the membership of each group according to its own log.
	members map[raft.GroupID][]shardmap.Member
	// lastReplicaIDs holds the highest replica ID that each group has used.
	lastReplicaIDs map[raft.GroupID]raft.ReplicaID
	loads          map[shardmap.ShardID]topology.ShardLoad
	zones          int

	// lastExplained is the last decision whose explanation has been checked.
	lastExplained topology.DecisionID
}

func newPlanWorld(t *rapid.T) *planWorld {
	w := &planWorld{T: t, Cluster: *topologytest.NewServingCluster(), dead: make(map[raft.NodeID]bool), leaders: make(map[raft.GroupID]raft.NodeID),
		members: make(map[raft.GroupID][]shardmap.Member), lastReplicaIDs: make(map[raft.GroupID]raft.ReplicaID),
		loads: make(map[shardmap.ShardID]topology.ShardLoad), zones: rapid.IntRange(1, 3).Draw(t, "zones")}
	initCmd := topologytest.InitCommand(32, rapid.Uint64Range(1, 4).Draw(t, "replicas"), rapid.Uint64Range(1, 6).Draw(t, "groups"))
	initCmd.First.Zone = "z1"
	w.Apply(initCmd)
	return w
}

func (w *planWorld) alive(id raft.NodeID) bool {
	n, ok := w.State.Node(id)
	return ok && !w.dead[id] && n.State != shardmap.NodeRemoved
}

// leader returns the node that leads a group, or 0 if the group has no quorum.
func (w *planWorld) leader(g raft.GroupID) raft.NodeID {
	liveVoters, leader := 0, raft.NodeID(0)
	voters := 0
	for _, m := range w.members[g] {
		if m.Learner {
			continue
		}
		voters++
		if w.alive(m.Node) {
			liveVoters++
			if leader == 0 || m.Node == w.leaders[g] {
				leader = m.Node
			}
		}
	}
	if liveVoters <= voters/2 {
		return 0
	}
	w.leaders[g] = leader
	return leader
}

func (w *planWorld) observe() topology.Observed {
	o := topology.Observed{Quiet: topology.LoadSettleTime}
	for _, n := range w.State.Nodes {
		if w.alive(n.ID) {
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true, Cores: 1})
		} else {
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Silent: 2 * topology.ReplaceAfterDefault})
		}
	}
	for _, g := range w.State.Groups {
		if w.members[g.ID] == nil {
			w.members[g.ID] = slices.Clone(g.Members)
		}
		leader := w.leader(g.ID)
		if leader == 0 {
			continue
		}
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: leader}
		for _, m := range w.members[g.ID] {
			lag := int64(0)
			if !w.alive(m.Node) {
				lag = 1_000_000
			}
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m, Lag: lag})
		}
		observed.Measured, observed.Over, observed.Loads = topology.LoadSettleTime, topology.LoadSettleTime, loadsAt(w.State, g.ID, w.loads)
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// settle makes and carries out plans until nothing is left to do.
func (w *planWorld) settle() {
	for round := 0; ; round++ {
		o := w.observe()
		planned := Plan(w.State, o)
		if !reflect.DeepEqual(planned, Plan(w.State, o)) {
			w.Fatal("the same input gave two different results")
		}
		if len(planned) == 0 && len(w.State.Operations) == 0 && len(w.State.MovesUnderWay()) == 0 {
			return
		}
		if round > 400 {
			w.Fatalf("planning does not converge: round %d still plans %+v, and %+v are pending", round, planned, w.State.Operations)
		}
		if len(planned) > 0 {
			for i, err := range w.Cluster.Apply(topology.CommitPlan(w.State, o, planned)).(topology.Committed).Refused {
				if err != nil {
					w.Fatalf("the plan's own operation %+v was refused: %v", planned[i], err)
				}
			}
			for _, again := range Plan(w.State, o) {
				if id, onGroup := again.Group(); onGroup && slices.ContainsFunc(planned, func(p topology.Operation) bool { g, _ := p.Group(); return g == id }) {
					w.Fatalf("planned again though it is pending: %+v", again)
				}
			}
		}
		w.carryOut()
	}
}

// commitPlan commits one plan without carrying it out.
func (w *planWorld) commitPlan() {
	o := w.observe()
	if planned := Plan(w.State, o); len(planned) > 0 {
		w.Cluster.Apply(topology.CommitPlan(w.State, o, planned))
	}
	for _, m := range w.State.Moves {
		if assignedGroup := w.State.Config().Owners[m.Shard]; m.Active() && !m.Begun && assignedGroup != m.To {
			w.Fatalf("move %d waits for its turn, and shard %d is wanted at group %d: %+v", m.ID, m.Shard, assignedGroup, m)
		}
	}
	// Call observe for its side effect: it records the members of the new groups.
	w.observe()
}

// carryOut completes the pending operations and the running moves.
func (w *planWorld) carryOut() {
	for _, o := range slices.Clone(w.State.Operations) {
		w.carryOutOne(o)
	}
	for _, m := range w.State.MovesUnderWay() {
		if w.leader(m.From) != 0 && w.leader(m.To) != 0 {
			state := topology.MoveDone
			if m.Cancel {
				state = topology.MoveCancelled
			}
			w.Cluster.Apply(topology.ReportMove{Move: m.ID, State: state, Bytes: -1})
		}
	}
}

func (w *planWorld) carryOutOne(o topology.Operation) {
	id, _ := o.Group()
	if g, ok := w.State.Group(id); ok && w.members[id] == nil {
		w.members[id] = slices.Clone(g.Members)
	}
	if w.leader(id) == 0 {
		w.Cluster.Apply(topology.Finish{Operation: o.ID, Detail: "no quorum"})
		return
	}
	switch b := o.Body.(type) {
	case topology.ChangeMembership:
		w.changeMembership(b)
	case topology.TransferLeader:
		w.leaders[id] = b.To
		w.Cluster.Apply(topology.Finish{Operation: o.ID, Done: true})
	default:
		w.Cluster.Apply(topology.Finish{Operation: o.ID, Done: true})
	}
}

// changeMembership applies a membership change, and checks that the group keeps its quorum.
func (w *planWorld) changeMembership(b topology.ChangeMembership) {
	before := w.members[b.Group]
	for _, m := range b.Members {
		known := slices.ContainsFunc(before, func(o shardmap.Member) bool { return o.Replica == m.Replica && o.Node == m.Node })
		if !known && (m.Replica <= w.lastReplicaIDs[b.Group] || !m.Learner) {
			w.Fatalf("group %d: replica %d of node %d is new and %+v; the highest ID so far was %d", b.Group, m.Replica, m.Node, m, w.lastReplicaIDs[b.Group])
		}
	}
	for _, m := range append(slices.Clone(before), b.Members...) {
		w.lastReplicaIDs[b.Group] = max(w.lastReplicaIDs[b.Group], m.Replica)
	}
	w.members[b.Group] = slices.Clone(b.Members)
	if w.leader(b.Group) == 0 {
		w.Fatalf("group %d went from %+v to %+v and has no quorum", b.Group, before, b.Members)
	}
	w.Cluster.Apply(topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
}

// randomEvent draws one event and applies it to the cluster. If a node joins, n makes its name unique.
func (w *planWorld) randomEvent(n int) {
	node := func() raft.NodeID {
		return raft.NodeID(rapid.IntRange(1, max(1, len(w.State.Nodes))).Draw(w.T, "node"))
	}
	group := func() raft.GroupID {
		return raft.GroupID(rapid.Uint64Range(1, uint64(w.State.LastGroup)+1).Draw(w.T, "group"))
	}
	var c topology.Command
	switch rapid.IntRange(0, 12).Draw(w.T, "event") {
	case 0, 1, 2:
		reg := topologytest.RegistrationOf(fmt.Sprint("n", n))
		reg.Zone = fmt.Sprint("z", rapid.IntRange(1, w.zones).Draw(w.T, "zone"))
		c = topology.Register{Registration: reg}
	case 3:
		id := node()
		w.dead[id] = true
		w.reviveIfFatal(id)
	case 4:
		clear(w.dead)
	case 5:
		c = topology.DrainNode{Node: node(), Back: rapid.Bool().Draw(w.T, "back")}
	case 6:
		c = topology.RemoveNode{Node: node()}
	case 7:
		c, _ = AddGroupsCommand(w.State, w.observe(), rapid.IntRange(1, 3).Draw(w.T, "groups"), 0)
	case 8:
		c = topology.RemoveGroup{Group: group()}
	case 9:
		c = topology.OrderMove{Shard: shardmap.ShardID(rapid.IntRange(0, 31).Draw(w.T, "shard")), To: group()}
	case 10:
		if len(w.State.Moves) > 0 {
			c = topology.CancelMove{Move: w.State.Moves[len(w.State.Moves)-1].ID}
		}
	case 11:
		w.loads = drawLoads(w.T, len(w.State.Shards))
	}
	if c == nil {
		return
	}
	before := w.State.Config()
	answer := w.Cluster.Apply(c)
	if _, refused := answer.(error); !refused {
		w.checkFewestMoves(c, before, w.State.Config())
	}
}

// reviveIfFatal revives a node if its death would cost a group its quorum, in the current or a pending membership.
// No group is ever lost in this world.
func (w *planWorld) reviveIfFatal(id raft.NodeID) {
	for _, o := range w.State.Operations {
		if b, ok := o.Body.(topology.ChangeMembership); ok {
			voters := slices.DeleteFunc(slices.Clone(b.Members), func(m shardmap.Member) bool { return m.Learner })
			liveVoters := slices.DeleteFunc(slices.Clone(voters), func(m shardmap.Member) bool { return !w.alive(m.Node) })
			if len(liveVoters) <= len(voters)/2 {
				delete(w.dead, id)
			}
		}
	}
	for g := range w.members {
		if _, exists := w.State.Group(g); exists && w.leader(g) == 0 {
			delete(w.dead, id)
		}
	}
}

// checkFewestMoves checks that adding or removing groups moves as few shards as possible, and leaves the groups within
// one shard of each other.
func (w *planWorld) checkFewestMoves(c topology.Command, before, after topology.Config) {
	switch c.(type) {
	case topology.AddGroups:
	case topology.RemoveGroup:
		if after.Num == before.Num {
			// The group was already being removed.
			return
		}
		if !w.isEvenAndInPlace(before) {
			// A removal moves no shard between the remaining groups, so it does not even them out.
			return
		}
	default:
		return
	}
	if after.Num != before.Num+1 {
		w.Fatalf("%T makes config %d after config %d", c, after.Num, before.Num)
	}
	groups := w.State.ServingGroups()
	countsBefore, countsAfter, moved := make(map[raft.GroupID]int), make(map[raft.GroupID]int), 0
	for shard, g := range after.Owners {
		countsBefore[before.Owners[shard]]++
		countsAfter[g]++
		if g != before.Owners[shard] {
			moved++
		}
	}
	if len(after.Pinned) > 0 {
		return
	}
	for _, g := range groups {
		if n := countsAfter[g]; n != len(after.Owners)/len(groups) && n != len(after.Owners)/len(groups)+1 {
			w.Fatalf("group %d has %d of %d shards among %d groups", g, n, len(after.Owners), len(groups))
		}
	}
	if fewest := len(after.Owners) - topologytest.MostKept(groups, countsBefore, len(after.Owners)); moved != fewest {
		w.Fatalf("%T moves %d shards, but %d would be enough", c, moved, fewest)
	}
}

// isEvenAndInPlace reports whether the groups of a config serve their shards, and are within one shard of each other.
func (w *planWorld) isEvenAndInPlace(config topology.Config) bool {
	counts := make(map[raft.GroupID]int)
	for shard, g := range config.Owners {
		if w.State.Shards[shard].Group != g {
			return false
		}
		counts[g]++
	}
	sizes := slices.Sorted(maps.Values(counts))
	return sizes[len(sizes)-1]-sizes[0] <= 1
}
