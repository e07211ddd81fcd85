package planner

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the planner's rules for nodes on probation: nodes that have recently crashed or failed several times, or
// once severely. All other nodes are trusted. A node on probation is the last choice for replicas and leaders, but is not
// ruled out, because an unreliable replica or leader is better than none.

func (view *clusterView) isTrusted(id raft.NodeID) bool { return view.state.IsTrusted(id) }

// trustedCandidates returns the candidates that are not on probation. If those are fewer than the needed number, it
// adds candidates on probation until there are enough.
func (view *clusterView) trustedCandidates(candidates []CandidateNode, needed int) []CandidateNode {
	chosen := slices.DeleteFunc(slices.Clone(candidates), func(s CandidateNode) bool { return !view.isTrusted(s.ID) })
	for _, s := range candidates {
		if len(chosen) < needed && !view.isTrusted(s.ID) {
			chosen = append(chosen, s)
		}
	}
	return chosen
}

// findUnfit returns the nodes on probation that have kept failing for as long as the setting replace-after. Their
// replicas are replaced even while they run. It returns none if the other nodes are too few to hold all replicas
// of a group.
func (view *clusterView) findUnfit() map[raft.NodeID]bool {
	unfit, reliableNodes := make(map[raft.NodeID]bool), uint64(0)
	for _, n := range view.state.Nodes {
		switch record, onProbation := view.state.Probation(n.ID); {
		case !onProbation && view.keepsReplicas(n.ID):
			reliableNodes++
		case view.state.Maintenances.Has(n.ID):
		case onProbation && record.LastFailureAt()-record.Since >= topology.ReplaceAfter(view.state.Policy).Milliseconds():
			unfit[n.ID] = true
		}
	}
	if view.tooManyDown || reliableNodes < view.state.Policy.Replicas {
		return nil
	}
	return unfit
}

// replacementLeader returns the node that should take over a group now, because its leader is on probation.
func (view *clusterView) replacementLeader(g topology.Group, observed topology.ObservedGroup) (raft.NodeID, bool) {
	if view.isTrusted(observed.Leader) || observed.Joint || observed.Hold || observed.Epoch != g.Epoch {
		return 0, false
	}
	to, ok := view.successor(observed.Members)
	return to, ok && view.isTrusted(to)
}

// warnOfProbations lists the nodes on probation for the status.
func (p *planner) warnOfProbations() {
	for _, record := range p.state.Failures {
		if n, _ := p.state.Node(record.Node); record.OnProbation() {
			p.notes.Probations = append(p.notes.Probations, NodeWarning{n.ID, fmt.Sprintf("node %d (%s) is %s", n.ID, n.Name, record.ProbationText())})
		}
	}
}

// addProbation adds why a node is on probation, and what follows from that.
func (x *Explanation) addProbation(p *planner, n topology.Node) {
	record, onProbation := p.state.Probation(n.ID)
	if !onProbation {
		return
	}
	x.addFact("it is %s", record.ProbationText())
	x.addFact("until then it leads groups and gets new replicas only if no other node can; each failure prolongs the probation")
	switch replaceAfter := topology.ReplaceAfter(p.state.Policy); {
	case p.unfit[n.ID]:
		x.addFact("it has kept failing for at least %v, so its replicas move to other nodes", replaceAfter)
	case n.State == shardmap.NodeUp:
		x.addFact("if it keeps failing for %v and there are enough other nodes, its replicas move to them", replaceAfter)
	}
}
