package planner

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// planWorld is a cluster in which nodes die and come back, and groups carry out operations as long as they have a
// quorum.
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
	w := &planWorld{T: t, Cluster: *topologytest.NewCluster(), dead: make(map[raft.NodeID]bool), leaders: make(map[raft.GroupID]raft.NodeID),
		members: make(map[raft.GroupID][]shardmap.Member), lastReplicaIDs: make(map[raft.GroupID]raft.ReplicaID),
		loads: make(map[shardmap.ShardID]topology.ShardLoad), zones: rapid.IntRange(1, 3).Draw(t, "zones")}
	initCmd := topologytest.InitCommand(32, rapid.Uint64Range(1, 4).Draw(t, "replicas"), rapid.Uint64Range(1, 6).Draw(t, "groups"))
	initCmd.First.Zone = "z1"
	w.Apply(initCmd)
	return w
}

func (w *planWorld) alive(id raft.NodeID) bool {
	n, ok := topology.NodeOf(w.State, id)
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
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true})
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
	default:
		return
	}
	if after.Num != before.Num+1 {
		w.Fatalf("%T makes config %d after config %d", c, after.Num, before.Num)
	}
	groups := topology.ServingGroups(w.State)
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

// check checks the conditions that must hold once nothing is left to plan.
func (w *planWorld) check() {
	s := w.State
	p := newPlanner(s, w.observe())
	for i, assignment := range s.Shards {
		if len(s.Configs) > 0 && s.Config().Owners[i] != assignment.Group {
			w.Fatalf("shard %d is in group %d, but assigned to group %d", i, assignment.Group, s.Config().Owners[i])
		}
	}
	var err error
	if w.lastExplained, err = CheckExplained(w.State, w.observe(), w.lastExplained); err != nil {
		w.Fatal(err)
	}
	allComplete := true
	for _, g := range s.Groups {
		isUnborn := !g.Born && g.ID != raft.ConfigGroup
		if g.Leaving || isUnborn {
			w.Fatalf("group %+v is still being removed or created", g)
		}
		voters, kept := 0, 0
		for _, m := range g.Members {
			if m.Learner && len(p.liveCandidates) > 0 && !p.tooManyDown {
				w.Fatalf("group %d still has a learner: %s", g.ID, topology.MembersText(g.Members))
			}
			if !m.Learner {
				voters++
			}
			if p.keepsReplicas(m.Node) {
				kept++
			}
		}
		want := int(s.Policy.Replicas)
		if g.ID == raft.ConfigGroup {
			want = voters
		}
		if liveNodes := len(p.liveCandidates); kept < want && kept < liveNodes && !(g.ID == raft.ConfigGroup) {
			hasFreeNode := slices.ContainsFunc(p.liveCandidates, func(candidate CandidateNode) bool {
				return !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == candidate.ID })
			})
			if hasFreeNode {
				w.Fatalf("group %d has %d of %d good replicas: %s; live %v", g.ID, kept, want, topology.MembersText(g.Members), p.liveCandidates)
			}
		}
		if kept < want {
			allComplete = false
		}
		leavingVoters := 0
		for _, m := range g.Members {
			if n, _ := topology.NodeOf(s, m.Node); n.State == shardmap.NodeRemoved || n.Drain {
				leavingVoters++
			}
		}
		anyDead := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return !w.alive(m.Node) })
		if g.ID == raft.ConfigGroup && leavingVoters > 0 && leavingVoters < voters && !anyDead {
			w.Fatalf("the config group has %d voters on nodes that are drained or removed: %s", leavingVoters, topology.MembersText(g.Members))
		}
		if g.ID != raft.ConfigGroup && voters > want {
			w.Fatalf("group %d has %d voters, which is more than the policy asks for: %s", g.ID, voters, topology.MembersText(g.Members))
		}
	}
	if !allComplete || p.tooManyDown {
		return
	}
	for _, g := range s.Groups {
		w.checkZones(p, g)
	}
	if w.zones == 1 && len(topology.DataGroups(s)) > 0 {
		w.checkSpread(p)
	}
}

// checkSpread checks that the nodes hold about the same. A replica weighs 1, or more if its group has more shards than
// the average. With equal groups, the numbers of replicas differ by at most one.
func (w *planWorld) checkSpread(p *planner) {
	held := make(map[raft.NodeID]float64)
	heaviest := 0.0
	for _, g := range w.State.Groups {
		weight := p.groupUse(g.ID).replicaWeight
		heaviest = max(heaviest, weight)
		for _, m := range g.Members {
			held[m.Node] += weight
		}
	}
	least, most := math.Inf(1), 0.0
	for _, candidate := range p.liveCandidates {
		least = min(least, held[candidate.ID])
		most = max(most, held[candidate.ID])
	}
	if most-least >= 1.5*heaviest && most > (1+deadBand)*least {
		w.Fatalf("the replicas of the nodes weigh %v, although none weighs more than %v", held, heaviest)
	}
}

// checkZones checks that no replica of a group could move to a zone that has two fewer.
func (w *planWorld) checkZones(p *planner, g topology.Group) {
	inZone, isMember := make(map[string]int), make(map[raft.NodeID]bool)
	for _, m := range g.Members {
		n, _ := topology.NodeOf(w.State, m.Node)
		inZone[n.Zone]++
		isMember[m.Node] = true
	}
	for _, candidate := range p.liveCandidates {
		for zone, n := range inZone {
			if !isMember[candidate.ID] && n >= inZone[candidate.Zone]+2 {
				w.Fatalf("group %d has %d replicas in zone %q and %d in zone %q, where node %d has none: %s",
					g.ID, n, zone, inZone[candidate.Zone], candidate.Zone, candidate.ID, topology.MembersText(g.Members))
			}
		}
	}
}

// For any sequence of node failures and orders, planning converges, and the replicas and shards end up where they
// should be. No plan costs a group its quorum, and no replica ID is used twice.
func TestPlansEndEven(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newPlanWorld(t)
		for i := range rapid.IntRange(1, 40).Draw(t, "events") {
			w.randomEvent(i)
			if rapid.IntRange(0, 2).Draw(t, "the next event comes before the plan is carried out") == 0 {
				w.commitPlan()
				continue
			}
			w.settle()
			w.check()
		}
	})
}

// Nothing is replaced while more than a third of the nodes are down, because the cause is probably a common one,
// such as the network.
func TestNothingIsReplacedInALargeFailure(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(64 /* shards */, 3 /* replicas */, 4 /* groups */))
	for i := range 8 {
		r.Apply(topology.Register{Registration: topologytest.RegistrationOf(fmt.Sprint("n", i))})
	}
	for range 6 {
		r.Apply(topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
		for _, o := range r.State.Operations {
			if b, ok := o.Body.(topology.ChangeMembership); ok {
				r.Apply(topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			} else {
				r.Apply(topology.Finish{Operation: o.ID, Done: true})
			}
		}
	}
	replaces := func(down int, silent time.Duration) bool {
		o := topologytest.AllUp(r.State)
		for i := range down {
			o.Nodes[len(o.Nodes)-1-i] = topology.ObservedNode{ID: o.Nodes[len(o.Nodes)-1-i].ID, Silent: silent}
		}
		s, _ := topology.Apply(r.State, r.Index+1, 0, []topology.Command{topology.Commit{Operations: Plan(r.State, o)}})
		return slices.ContainsFunc(Plan(s, o), func(o topology.Operation) bool { _, ok := o.Body.(topology.ChangeMembership); return ok })
	}
	for _, x := range []struct {
		down   int
		silent time.Duration
		want   bool
	}{
		{down: 1, silent: topology.ReplaceAfterDefault, want: true},
		{down: 1, silent: topology.ReplaceAfterDefault - time.Second, want: false},
		{down: 3, silent: topology.ReplaceAfterDefault, want: true},
		{down: 4, silent: topology.ReplaceAfterDefault, want: false},
	} {
		if got := replaces(x.down, x.silent); got != x.want {
			t.Errorf("with %d of 9 nodes down for %v, got replaced = %v, want the opposite", x.down, x.silent, got)
		}
	}
}

// A dry run predicts what really happens.
func TestForesee(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newPlanWorld(t)
		for i := range rapid.IntRange(3, 7).Draw(t, "nodes") {
			reg := topologytest.RegistrationOf(fmt.Sprint("n", i))
			reg.Zone = fmt.Sprint("z", rapid.IntRange(1, w.zones).Draw(t, "zone"))
			w.Apply(topology.Register{Registration: reg})
		}
		w.settle()
		if len(w.State.Configs) == 0 {
			return
		}
		node := raft.NodeID(rapid.IntRange(1, len(w.State.Nodes)).Draw(t, "node"))
		whatIf := WhatIf{}
		switch rapid.IntRange(0, 3).Draw(t, "what") {
		case 0:
			whatIf.Command = topology.DrainNode{Node: node}
		case 1:
			whatIf.Lose = []raft.NodeID{node}
		case 2:
			whatIf.Add = []string{"z1"}
		default:
			whatIf.Command = topology.RemoveGroup{Group: raft.GroupID(rapid.IntRange(2, 7).Draw(t, "group"))}
		}
		before := w.State
		forecast, err := Foresee(t.Context().Err, before, w.observe(), whatIf)
		if w.State != before {
			t.Fatal("Foresee changed the state")
		}
		if err != nil {
			if answer := w.Apply(whatIf.Command); answer == nil {
				t.Fatalf("%+v is refused in the dry run (%v), but then accepted", whatIf, err)
			}
			return
		}
		for _, id := range whatIf.Lose {
			w.dead[id] = true
			if w.leader(raft.ConfigGroup) == 0 {
				return
			}
		}
		for _, zone := range whatIf.Add {
			w.Apply(topology.Register{Registration: topology.Registration{RandomID: "what-if-new-1", Name: "new-1", Zone: zone, Addr: "new-1:0"}})
		}
		if whatIf.Command != nil {
			w.Apply(whatIf.Command)
		}
		w.settle()
		var shards []ShardChange
		for i, assignment := range before.Shards {
			if to := w.State.Shards[i]; to.Group != assignment.Group {
				shards = append(shards, ShardChange{Shard: shardmap.ShardID(i), From: assignment.Group, To: to.Group})
			}
		}
		if !reflect.DeepEqual(shards, forecast.Shards) {
			t.Fatalf("%+v: the dry run predicted the moves %v, but the real ones were %v", whatIf, forecast.Shards, shards)
		}
		for _, l := range forecast.Leaders {
			if slices.Contains(forecast.Waits, fmt.Sprintf("group %d would have no majority", l.Group)) {
				t.Fatalf("%+v: node %d is foreseen to lead group %d, which has no majority", whatIf, l.To, l.Group)
			}
		}
		for _, r := range forecast.Replicas {
			g, _ := w.State.Group(r.Group)
			if after := nodesOf(g.Members); !slices.Equal(after, r.After) && len(after)+len(r.After) > 0 {
				t.Fatalf("%+v: group %d was predicted on %v, but is on %v", whatIf, r.Group, r.After, after)
			}
		}
	})
}

// Whichever group finishes first, no replica goes to a node that another replica has just left.
func TestAddingANodeCopiesNothingTwice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &planWorld{T: t, Cluster: *topologytest.NewCluster(), dead: make(map[raft.NodeID]bool), leaders: make(map[raft.GroupID]raft.NodeID),
			members: make(map[raft.GroupID][]shardmap.Member), lastReplicaIDs: make(map[raft.GroupID]raft.ReplicaID)}
		w.Apply(topologytest.InitCommand(32, 3, rapid.Uint64Range(1, 8).Draw(t, "groups")))
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")})
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("c")})
		w.settle()
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("d")})
		fairShare := (len(w.State.Groups) - 1) * 3 / 4
		for round := 0; ; round++ {
			w.commitPlan()
			if len(w.State.Operations) == 0 {
				break
			}
			if round > 400 {
				t.Fatalf("after 400 rounds, operations are still pending: %+v", w.State.Operations)
			}
			for i, o := range slices.Clone(w.State.Operations) {
				if (i == 0 && round%8 == 7) || rapid.Bool().Draw(t, "done") {
					w.carryOutOne(o)
				}
			}
		}
		copied := 0
		for id, last := range w.lastReplicaIDs {
			if id != raft.ConfigGroup {
				copied += max(0, int(last)-3)
			}
		}
		if copied != fairShare {
			t.Fatalf("%d replicas were copied, but %d would be enough", copied, fairShare)
		}
	})
}

func TestTopologyRefusals(t *testing.T) {
	r := topologytest.AfterBringUp(t, Plan)
	r.WantRefusal(t, topology.RemoveGroup{Group: 1}, "config group")
	r.WantRefusal(t, topology.RemoveGroup{Group: 9}, "the groups are 2-5")
	r.WantRefusal(t, topology.DrainNode{Node: 9}, "no node 9")
	r.WantRefusal(t, topology.DrainNode{Node: 1, Back: true}, "not being drained")
	r.WantRefusal(t, topology.RemoveNode{Node: 1}, "drain it first")
	r.WantRefusal(t, topology.RemoveNode{Node: 9}, "no node 9")
	r.WantRefusal(t, topology.AddGroups{}, "1 to 256")
	r.WantRefusal(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2}}}}, "the policy is 3")
	r.WantRefusal(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 2}}}}, "twice")
	addGroups := topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}}, Config: 1}
	r.MustApply(t, addGroups)
	r.WantRefusal(t, addGroups, "may exist already")
	r.MustApply(t, topology.RemoveGroup{Group: r.State.LastGroup})
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.DestroyGroup{Group: r.State.LastGroup}}}})
	r.MustApply(t, topology.DrainNode{Node: 1})
	events := len(r.State.Events)
	// Repeat the order.
	r.MustApply(t, topology.DrainNode{Node: 1})
	if len(r.State.Events) != events {
		t.Errorf("a repeated order produced the events %+v", r.State.Events[events:])
	}
	r.WantRefusal(t, topology.DrainNode{Node: 2}, "add a node first")
	r.MustApply(t, topology.DrainNode{Node: 1, Back: true})
	for _, g := range []raft.GroupID{2, 3, 4} {
		num := r.State.Config().Num + 1
		if result := r.MustApply(t, topology.RemoveGroup{Group: g}).(topology.Left); result.Config != num {
			t.Errorf("RemoveGroup returned %+v, want the next config number", result)
		}
		if again := r.MustApply(t, topology.RemoveGroup{Group: g}).(topology.Left); again.Config != r.State.Config().Num || r.State.Config().Num != num {
			t.Errorf("a repeated RemoveGroup returned %+v, want the current config and no new one", again)
		}
		r.WantRefusal(t, topology.OrderMove{Shard: 1, To: g}, "being removed")
	}
	r.WantRefusal(t, topology.RemoveGroup{Group: 5}, "the last")
	// Group 2 still has shards, and group 5 is not being removed.
	for _, g := range []raft.GroupID{2, 5} {
		if refused := r.Apply(topology.Commit{Operations: []topology.Operation{{Body: topology.DestroyGroup{Group: g}}}}).(topology.Committed).Refused[0]; refused == nil {
			t.Errorf("group %d was destroyed, want a refusal", g)
		}
	}
	markDown := func(id raft.NodeID) {
		r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: shardmap.NodeDown}}}})
	}
	markDown(1)
	markDown(2)
	r.WantRefusal(t, topology.RemoveNode{Node: 1}, "no majority")
	r.WantRefusal(t, topology.DrainNode{Node: 2}, "flotilla node remove")
	r.WantRefusal(t, topology.OrderMove{Shard: 1 << 63, To: 5}, "the shards are")
	r.WantRefusal(t, topology.Prefer{Group: 5, Node: 2}, "it is down")
}

// A removal can be repeated, because the node that handles it may be the removed one, and stop before it responds.
func TestARemovalIsRepeated(t *testing.T) {
	r := topologytest.AfterBringUp(t, Plan)
	r.Apply(topology.Register{Registration: topology.Registration{RandomID: "more", Name: "more", Addr: "more:0"}})
	id := r.State.Nodes[len(r.State.Nodes)-1].ID
	r.MustApply(t, topology.RemoveNode{Node: id})
	lastEvent := r.State.LastEvent
	r.MustApply(t, topology.RemoveNode{Node: id})
	if r.State.LastEvent != lastEvent {
		t.Error("a repeated removal produced an event")
	}
}

// A group whose report is briefly missing does not change the preferred leaders.
func TestAMissingReportChangesNoPreference(t *testing.T) {
	r := topologytest.AfterBringUp(t, Plan)
	o := topologytest.AllUp(r.State)
	if planned := Plan(r.State, o); len(planned) > 0 {
		t.Fatalf("with all reports, the plan is %+v, want no operation", planned)
	}
	for i := 1; i < len(o.Groups); i++ {
		partial := o
		partial.Groups = slices.Delete(slices.Clone(o.Groups), i, i+1)
		if planned := Plan(r.State, partial); len(planned) > 0 {
			t.Errorf("without the report of group %d, the plan is %+v, want no operation", o.Groups[i].ID, planned)
		}
	}
}

// A group whose nodes died before it had a leader can be removed.
func TestAGroupThatNeverStartedIsRemoved(t *testing.T) {
	r := topologytest.AfterBringUp(t, Plan)
	added := r.MustApply(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}, Preferred: 1}}}).(topology.Added)
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.Birth{Group: added.Groups[0], Generation: 1}}}})
	r.MustApply(t, topology.RemoveGroup{Group: added.Groups[0]})
	for range 3 {
		r.MustApply(t, topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
	}
	if _, exists := r.State.Group(added.Groups[0]); exists {
		t.Error("the group was not removed")
	}
}

// A leaving replica does not count in its zone, so its replacement goes to the same zone.
func TestReplicasStayInTheirZones(t *testing.T) {
	r := topologytest.NewCluster()
	initCmd := topologytest.InitCommand(16 /* shards */, 3 /* replicas */, 1 /* groups */)
	initCmd.First.Zone = "z1"
	r.Apply(initCmd)
	for i, zone := range []string{"z2", "z3", "z1", "z3"} {
		reg := topologytest.RegistrationOf(fmt.Sprint("n", i))
		reg.Zone = zone
		r.Apply(topology.Register{Registration: reg})
		// The loop count is positive only for i == 1. So plans run only when there are three nodes, and the group
		// is created in z1, z2 and z3.
		for range 2 * i * (2 - i) {
			r.Apply(topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
			for _, o := range r.State.Operations {
				r.Apply(topology.Finish{Operation: o.ID, Done: true})
			}
		}
	}
	r.MustApply(t, topology.DrainNode{Node: 3})
	for _, o := range Plan(r.State, topologytest.AllUp(r.State)) {
		if c, ok := o.Body.(topology.ChangeMembership); ok && c.Group == 2 {
			if to := c.Members[len(c.Members)-1]; to.Node != 5 {
				t.Errorf("a replica of zone z3 is to go to node %d: %+v", to.Node, c.Members)
			}
			return
		}
	}
	t.Error("nothing is planned")
}

// A dry run completes for a cluster with the maximum number of shards.
func TestForeseeManyShards(t *testing.T) {
	r := topologytest.NewCluster()
	r.MustApply(t, topologytest.InitCommand(shardmap.ShardsMax, 1, 4))
	for range 4 {
		r.MustApply(t, topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
		for _, o := range r.State.Operations {
			r.MustApply(t, topology.Finish{Operation: o.ID, Done: true})
		}
	}
	forecast, err := Foresee(t.Context().Err, r.State, topologytest.AllUp(r.State), WhatIf{Command: topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1}}}}})
	if want := shardmap.ShardsMax / 5; err != nil || len(forecast.Waits) > 0 || len(forecast.Shards) != want {
		t.Errorf("the dry run moves %d shards, want %d; remaining problems: %v; error: %v", len(forecast.Shards), want, forecast.Waits, err)
	}
}

// A node that a dry run adds supports the level of the cluster.
func TestForeseeANodeAtEachLevel(t *testing.T) {
	r := topologytest.AfterBringUp(t, Plan)
	for _, raise := range []topology.Command{nil, topology.RaiseLevel{Level: 2, Nodes: []raft.NodeID{1, 2, 3, 4}}} {
		if raise != nil {
			r.MustApply(t, raise)
		}
		if _, err := Foresee(t.Context().Err, r.State, topologytest.AllUp(r.State), WhatIf{Add: []string{"z"}}); err != nil {
			t.Errorf("at level %d, a dry run that adds a node failed: %v", r.State.FeatureLevel(), err)
		}
	}
}
