package topology

import (
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Plan returns the operations that bring the cluster nearer to its policy, with
// reasons. It depends on its arguments only. When everything planned has been committed
// and carried out, it returns nothing.
func Plan(s *State, o Observed) []Operation {
	operations, _ := PlanWithNotes(s, o)
	return operations
}

// Notes are what the planner cannot mend by itself, for operators.
type Notes struct {
	Warnings []string // what will do harm
	Advice   []string // what would make the cluster work better
}

// PlanWithNotes is Plan with the planner's notes.
func PlanWithNotes(s *State, o Observed) ([]Operation, Notes) {
	if !s.Initialised() {
		return nil, Notes{}
	}
	p := newPlanner(s, o)
	p.nodeStates()
	p.warnOfProbations()
	p.createGroups()
	p.births()
	if !p.regroup() { // all that follows depends on the groups
		p.moves()
		p.replicas()
		p.preferences()
		p.leaders()
		p.destroy()
		p.balanceLoad()
		p.balanceBytes()
		p.askDoubted()
	}
	return p.operations, p.notes
}

// nodeStates records which nodes went down or came back.
func (p *planner) nodeStates() {
	for _, n := range p.state.Nodes {
		switch heard := p.heard(n.ID); {
		case (n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining) && heard.Silent >= DownAfter:
			p.add(SetNodeState{n.ID, shardmap.NodeDown}, "no message from it for %v", heard.Silent.Round(time.Second))
		case n.State == shardmap.NodeDown && heard.Alive:
			p.add(SetNodeState{n.ID, shardmap.NodeUp}, "it responds again")
		}
	}
}

// askDoubted asks the groups in doubt for their shards, if nothing else is pending for
// them.
func (p *planner) askDoubted() {
	for _, u := range p.state.Doubts {
		g, exists := p.state.Group(u.Group)
		seen, known := p.group(u.Group)
		if _, pending := p.state.PendingFor(u.Group); u.Settled || !exists || !g.Born || pending || p.pending[g.ID] || !known || seen.Leader == 0 {
			continue
		}
		p.add(Settle{Group: g.ID}, "after a recovery, compare the shards of the group with the shard table")
	}
}
