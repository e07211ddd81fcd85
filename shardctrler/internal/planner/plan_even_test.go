package planner

import (
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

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
			if n, _ := s.Node(m.Node); n.State == shardmap.NodeRemoved || n.Drain {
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
	if w.zones == 1 && len(s.DataGroups()) > 0 {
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
		n, _ := w.State.Node(m.Node)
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
