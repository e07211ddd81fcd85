package planner

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Plan returns the operations that bring the cluster nearer to its policy, with
// reasons. It depends on its arguments only. When everything planned has been committed
// and carried out, it returns nothing.
func Plan(s *topology.State, o topology.Observed) []topology.Operation {
	operations, _ := PlanWithNotes(s, o)
	return operations
}

// Notes tell operators about problems that the planner cannot fix by itself.
type Notes struct {
	// Probations has a warning for each node on probation.
	Probations []NodeWarning
	// SlowNodes has a warning for each slow node that is not down.
	SlowNodes []NodeWarning
	// Warnings describe data that the planner cannot place as it should.
	Warnings []string
	// Advice describes changes that would make the cluster work better.
	Advice []string
}

// NodeWarning is a warning about one node.
type NodeWarning struct {
	Node raft.NodeID
	Text string
}

// AllWarnings returns the texts of the warnings of all kinds.
func (n Notes) AllWarnings() (texts []string) {
	for _, w := range slices.Concat(n.Probations, n.SlowNodes) {
		texts = append(texts, w.Text)
	}
	return append(texts, n.Warnings...)
}

// PlanWithNotes is like Plan, and also returns the planner's notes.
func PlanWithNotes(s *topology.State, o topology.Observed) ([]topology.Operation, Notes) {
	if !s.Initialised() {
		return nil, Notes{}
	}
	p := newPlanner(s, o)
	p.planNodeStates()
	p.warnOfProbations()
	p.warnOfSlowNodes()
	p.planFirstGroups()
	p.planBirths()
	// All further steps depend on the set of groups, so they wait if it changes.
	if !p.regroup() {
		p.planCopies()
		p.planPreferredLeaders()
		p.relieveByLeaders()
		p.planLeaderTransfers()
		p.planDestroyGroups()
		p.balanceLoad()
		p.balanceGroups()
		p.balanceBytes()
		p.settleDoubts()
	}
	return p.operations, p.notes
}

// planNodeStates plans the state changes of nodes that went down, came back or were replaced.
func (p *planner) planNodeStates() {
	for _, n := range p.state.Nodes {
		switch observed := p.observedNode(n.ID); {
		case (n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining) && observed.Silent >= topology.DownAfter:
			p.add(topology.SetNodeState{Node: n.ID, State: shardmap.NodeDown}, "no message from it for %v", observed.Silent.Round(time.Second))
		case n.State == shardmap.NodeDown && observed.Alive:
			p.add(topology.SetNodeState{Node: n.ID, State: shardmap.NodeUp}, "it responds again")
		case topology.IsObsolete(p.state, n) && observed.Silent >= topology.ReplaceAfter(p.state.Policy):
			p.add(topology.SetNodeState{Node: n.ID, State: shardmap.NodeRemoved}, "another node has taken its name, and no group has a replica on it")
		}
	}
}

// settleDoubts asks the groups in doubt for their shards, if no other operation is pending for them. A group is in
// doubt after a recovery, when its shards may differ from the shard table.
func (p *planner) settleDoubts() {
	for _, doubt := range p.state.Doubts {
		g, exists := p.state.Group(doubt.Group)
		observed, known := p.observedGroup(doubt.Group)
		if _, pending := p.state.PendingFor(doubt.Group); doubt.Settled || !exists || !g.Born || pending || p.pending[g.ID] || !known || observed.Leader == 0 {
			continue
		}
		if slices.ContainsFunc(p.operations, func(o topology.Operation) bool { b, ok := o.Body.(topology.DestroyGroup); return ok && b.Group == g.ID }) {
			continue
		}
		p.add(topology.Settle{Group: g.ID}, "after a recovery, compare the shards of the group with the shard table")
	}
}
