package planner

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These constants limit the length of a decision's explanation.
const (
	// explainedOperations limits the operations that are listed.
	explainedOperations = 64
	// explainedParts limits Explanation.Parts, the shards and groups that are explained in detail.
	explainedParts = 4
)

// CheckExplained looks for these texts.
const (
	replaySameText = "replayed with the same inputs, the decision is the same"
	endUnknownText = "ended; its outcome is no longer stored"
)

// ExplainDecision says what was decided, from which inputs, what the outcome was, and whether a replay gives the same
// result. A decision is the stored record of an operator's command (an order) or of the operations of one plan. A replay
// decides again from the stored inputs. A config is a numbered assignment of shards to groups.
func ExplainDecision(s *topology.State, id topology.DecisionID) (*Explanation, error) {
	d, known := findDecision(s, id)
	switch {
	case !known && id != 0 && id <= s.LastDecision:
		return nil, topology.Invalidf("decision %d is no longer stored; the stored ones are %s", id, storedDecisionsText(s))
	case !known:
		return nil, topology.Invalidf("there is no decision %d; the stored ones are %s", id, storedDecisionsText(s))
	}
	x := &Explanation{Subject: fmt.Sprintf("decision %d", id), names: s.Names()}
	if d.Order != nil {
		x.addFact("an operator ordered at %s: %s", topology.TimeText(d.Time), orderText(d.Order))
	} else {
		x.addFact("the planner decided it at %s; number of operations: %d", topology.TimeText(d.Time), len(d.Planned))
	}
	inputs, err := topology.DecodeInputs(d.Inputs)
	if err == nil {
		x.addInputs(inputs)
	}
	for i, o := range d.Planned {
		if i == explainedOperations {
			x.addFact("and %d more operations", len(d.Planned)-i)
			break
		}
		x.addFact("%s", outcomeText(s, o, d.Made[i]))
	}
	x.addOrderedMoves(s, id)
	if err == nil && d.Order != nil {
		x.addEffect(s, inputs, &d)
	}
	x.addReassignEffect(s, &d)
	switch difference, err := Replay(&d); {
	case err != nil:
		x.addFact("it cannot be replayed: %v", err)
	case difference != "":
		x.addFact("replayed with the same inputs, the decision would differ: %s", storedtext.Reason(difference))
		x.addFact("an earlier release may have made it, with other rules")
	default:
		x.addFact(replaySameText)
	}
	// The parts apply the rules of this release.
	if err == nil && inputs.State.Has(protocol.Serving) {
		inputs.State.Configs = configsUntil(s, inputs.State.Configs)
		x.addParts(inputs, &d)
	}
	for _, e := range s.Events {
		if e.Decision == id {
			x.Events = append(x.Events, e)
		}
	}
	x.Events = x.Events[max(0, len(x.Events)-explainedEvents):]
	return x, nil
}

func storedDecisionsText(s *topology.State) string {
	if len(s.Decisions) == 0 {
		return "none"
	}
	return fmt.Sprintf("%d to %d", s.Decisions[0].ID, s.LastDecision)
}

// orderText formats an encoded order as the command line that gives it.
func orderText(order []byte) string {
	c, err := topology.DecodeCommand(order)
	if err != nil {
		return err.Error()
	}
	if text, isGoal := topology.GoalText(c); isGoal {
		return text
	}
	switch c := c.(type) {
	case topology.OrderMove:
		if c.To == 0 {
			return fmt.Sprintf("shard unpin %d", c.Shard)
		}
		return fmt.Sprintf("shard move %d %d", c.Shard, c.To)
	case topology.FinishMove:
		return fmt.Sprintf("move finish %d", c.Move)
	case topology.CancelMove:
		return fmt.Sprintf("move cancel %d", c.Move)
	case topology.PauseMoves:
		return holdOrderText("move pause", c.For)
	case topology.ResumeMoves:
		return "move resume"
	case topology.CancelAllMoves:
		return holdOrderText("move cancel --all", c.For)
	case topology.AddGroups:
		return fmt.Sprintf("group add %d", len(c.Groups))
	case topology.RemoveGroup:
		return fmt.Sprintf("group remove %d", c.Group)
	case topology.DrainNode:
		if c.Back {
			return fmt.Sprintf("node drain %d --back", c.Node)
		}
		return fmt.Sprintf("node drain %d", c.Node)
	case topology.Prefer:
		return fmt.Sprintf("group transfer-leader %d %d", c.Group, c.Node)
	case topology.RemoveNode:
		return fmt.Sprintf("node remove %d", c.Node)
	case topology.RecoverGroup:
		return fmt.Sprintf("group recover %d --from %d", c.Group, c.Node)
	case topology.RemakeShard:
		return fmt.Sprintf("shard remake %d", c.Shard)
	case topology.RemakeShards:
		return "shard remake " + topology.Clip(phrase.IDs(c.Shards))
	case topology.Set:
		policy, _ := (topology.Policy{}).With(c)
		return fmt.Sprintf("settings set %s %s", c.Name, policy.Setting(c.Name))
	case topology.RaiseLevel:
		return "upgrade finish"
	}
	return fmt.Sprintf("%T", c)
}

// addInputs describes the inputs of the decision.
func (x *Explanation) addInputs(inputs topology.DecisionInputs) {
	var nodes []string
	for _, n := range inputs.State.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		text := fmt.Sprintf("%d %v", n.ID, n.State)
		if observedNode := observedNodeOf(&inputs.Observed, n.ID); observedNode.Silent > 0 {
			text += fmt.Sprintf(" (silent for %v)", observedNode.Silent.Round(time.Second))
		}
		nodes = append(nodes, text)
	}
	groups := phrase.Count(len(inputs.State.Groups), "group")
	if len(inputs.Observed.Nodes) > 0 {
		groups += fmt.Sprintf(", %d of them with a report", len(inputs.Observed.Groups))
	}
	x.addFact("inputs: nodes %s; %s; config %d; %s and %s under way", strings.Join(nodes, ", "), groups,
		inputs.State.Config().Num, phrase.Count(len(inputs.State.MovingShards()), "move"), phrase.Count(len(inputs.State.Operations), "operation"))
	var loads []string
	for _, g := range inputs.Observed.Groups {
		if g.Measured > 0 {
			loads = append(loads, fmt.Sprintf("group %d %d", g.ID, servedLoad(inputs.State, g)))
		}
	}
	if len(loads) > 0 {
		x.addFact("loads (1 is one operation or 4 KiB a second): %s", strings.Join(loads, ", "))
	}
}

// OperationText says what an operation does.
func OperationText(o topology.Operation) phrase.Text {
	switch b := o.Body.(type) {
	case topology.StartMove:
		return phrase.New("move of shard %d from group %d to group %d", b.Shard, b.From, b.To)
	case topology.BeginMoves, topology.YieldMoves:
		return phrase.New("%v", b)
	case topology.SetNodeState:
		return phrase.New("node %d is %v", phrase.Node(b.Node), b.State)
	case topology.SetPreferred:
		return phrase.New("preference of node %d as leader of group %d", phrase.Node(b.Node), b.Group)
	case topology.DestroyGroup:
		return phrase.New("removal of group %d", b.Group)
	}
	if g, onGroup := topology.GroupOfBody(o.Body); onGroup {
		return phrase.New("%s of group %d", o.Body.Kind(), g)
	}
	return phrase.New("%s", o.Body.Kind())
}

// outcomeText describes an operation and its outcome.
func outcomeText(s *topology.State, o topology.Operation, id topology.OperationID) phrase.Text {
	description := OperationText(o)
	if id == 0 {
		return phrase.New("%s: %s: refused, because the state had changed", description, storedtext.Reason(o.Reason))
	}
	return phrase.New("operation %d: %s: %s: %s", id, description, storedtext.Reason(o.Reason), endText(s, o, id))
}

// endText says how an operation ended.
func endText(s *topology.State, o topology.Operation, id topology.OperationID) string {
	if m, ok := s.Move(id); ok {
		return moveText(m)
	}
	if _, pending := s.Operation(id); pending {
		return "under way"
	}
	i := slices.IndexFunc(s.Events, func(e topology.Event) bool {
		return e.Operation == id && (e.Kind == o.Body.Kind()+"-done" || e.Kind == o.Body.Kind()+"-refused")
	})
	_, isMove := o.Body.(topology.StartMove)
	if _, onGroup := topology.GroupOfBody(o.Body); !onGroup && !isMove {
		return "took effect at once"
	} else if i < 0 {
		return endUnknownText
	}
	outcome := "done"
	if strings.HasSuffix(s.Events[i].Kind, "-refused") {
		outcome = "not done"
	}
	reason := storedtext.Reason(storedtext.WithoutOperation(s.Events[i].Reason, uint64(id)))
	return s.Names().Sprintf("%s at %s (%s)", outcome, topology.TimeText(s.Events[i].Time), reason)
}

func moveText(m topology.Move) string {
	switch {
	case m.State == topology.MoveDone && m.Pause == 0:
		return fmt.Sprintf("done in %v", time.Duration(m.Ended-m.Started)*time.Millisecond)
	case m.State == topology.MoveDone:
		return fmt.Sprintf("done in %v, with a pause of %v", time.Duration(m.Ended-m.Started)*time.Millisecond, time.Duration(m.Pause)*time.Microsecond)
	case m.Active():
		return fmt.Sprintf("under way (%v)", m.State)
	}
	return m.State.String()
}

// addOrderedMoves adds the moves that an order has started.
func (x *Explanation) addOrderedMoves(s *topology.State, id topology.DecisionID) {
	d, _ := findDecision(s, id)
	for _, m := range s.Moves {
		if m.Decision == id && d.Order != nil {
			x.addFact("move %d of shard %d from group %d to group %d: %s", m.ID, m.Shard, m.From, m.To, moveText(m))
		}
	}
}

// addEffect adds what an order should achieve, and how much of that is done.
func (x *Explanation) addEffect(s *topology.State, inputs topology.DecisionInputs, d *topology.Decision) {
	order, err := topology.DecodeCommand(d.Order)
	if err != nil {
		return
	}
	var emptied []raft.NodeID
	switch c := order.(type) {
	case topology.DrainNode:
		if !c.Back {
			emptied = append(emptied, c.Node)
		}
	case topology.DrainNodes:
		if !c.Back {
			emptied = c.Nodes
		}
	case topology.RemoveNode:
		emptied = append(emptied, c.Node)
	}
	for _, node := range emptied {
		if replicas := topology.ReplicasAt(inputs.State, node); replicas > 0 {
			x.addFact("expected: the %s of node %d move to other nodes; %d are left", phrase.Count(replicas, "replica"), phrase.Node(node), topology.ReplicasAt(s, node))
		}
	}
	stateAfter, _ := topology.Apply(inputs.State, inputs.State.Applied+1, d.Time, []topology.Command{order})
	oldOwners, newOwners := inputs.State.Owners(), stateAfter.Owners()
	targets := make(map[shardmap.ShardID]raft.GroupID)
	for i := range oldOwners {
		if oldOwners[i] != newOwners[i] {
			targets[shardmap.ShardID(i)] = newOwners[i]
		}
	}
	if len(targets) == 0 {
		return
	}
	arrived := 0
	for shard, to := range targets {
		if s.Shards[shard].Group == to {
			arrived++
		}
	}
	x.addFact("expected: config %d assigns %s to other groups; %d have arrived", stateAfter.Config().Num, phrase.Count(len(targets), "shard"), arrived)
	var decisions []string
	for _, m := range s.Moves {
		if text := fmt.Sprint(m.Decision); m.Decision > d.ID && targets[m.Shard] == m.To && !slices.Contains(decisions, text) {
			decisions = append(decisions, text)
		}
	}
	if len(decisions) > 0 {
		x.addFact("their moves were planned by decisions %s", strings.Join(decisions, ", "))
	}
}

// addReassignEffect adds the expected and the measured effect of each Reassign in a decision.
func (x *Explanation) addReassignEffect(s *topology.State, d *topology.Decision) {
	for i, o := range d.Planned {
		r, ok := o.Body.(topology.Reassign)
		if !ok || d.Made[i] == 0 {
			continue
		}
		x.addFact("expected: group %d is left with a load of %d", r.Expected.Group, r.Expected.Weight)
		configNum := r.Config + 1
		for _, later := range s.Decisions {
			for _, o := range later.Planned {
				if n, ok := o.Body.(topology.NoteEffect); ok && n.Config == configNum {
					x.addFact("measured: it has %d, and no other group has more than %d (decision %d)", n.Has, n.Others, later.ID)
					return
				}
			}
		}
		if s.Config().Num > configNum {
			x.addFact("its effect was not measured, because config %d came before the loads had settled", configNum+1)
		} else {
			x.addFact("its effect is measured when no shard of group %d has moved for %v", r.Expected.Group, topology.LoadSettleTime)
		}
	}
}

// configsUntil restores the history of configs for a decision, whose inputs hold only the config that was current then.
// It returns the stored configs that are older than the given ones, followed by the given ones.
func configsUntil(s *topology.State, latest []topology.Config) []topology.Config {
	if len(latest) == 0 {
		return nil
	}
	olderCount := slices.IndexFunc(s.Configs, func(c topology.Config) bool { return c.Num >= latest[0].Num })
	if olderCount < 0 {
		olderCount = len(s.Configs)
	}
	return append(slices.Clone(s.Configs[:olderCount]), latest...)
}

// addParts explains up to explainedParts of the shards and groups that the decision concerns, as they were when it was
// made.
func (x *Explanation) addParts(inputs topology.DecisionInputs, d *topology.Decision) {
	add := func(part *Explanation, err error) {
		hasSameSubject := func(p *Explanation) bool { return p.Subject == part.Subject }
		if err == nil && len(x.Parts) < explainedParts && !slices.ContainsFunc(x.Parts, hasSameSubject) {
			part.Events = nil
			x.Parts = append(x.Parts, part)
		}
	}
	for _, o := range d.Planned {
		switch b := o.Body.(type) {
		case topology.StartMove:
			add(ExplainShard(inputs.State, inputs.Observed, b.Shard))
		case topology.Reassign:
			for _, moved := range b.Shards[:min(len(b.Shards), explainedParts)] {
				add(explainReassigned(inputs.State, inputs.Observed, moved, o.Reason), nil)
			}
		case topology.Rebalance:
			if len(b.Add) > 0 {
				add(explainPlacement(inputs.State, topology.AddGroups{Groups: b.Add}), nil)
			}
		case topology.ChangeMembership, topology.TransferLeader, topology.SetPreferred:
			g := groupOf(b)
			add(ExplainGroup(inputs.State, inputs.Observed, g))
		}
	}
	switch order, _ := topology.DecodeCommand(d.Order); order := order.(type) {
	case topology.OrderMove:
		add(ExplainShard(inputs.State, inputs.Observed, order.Shard))
	case topology.MoveShards:
		for _, r := range order.Shards[:min(len(order.Shards), explainedParts)] {
			add(ExplainShard(inputs.State, inputs.Observed, r.Shard))
		}
	case topology.MoveReplica:
		add(ExplainGroup(inputs.State, inputs.Observed, order.Group))
	case topology.AddGroups:
		add(explainPlacement(inputs.State, order), nil)
	}
}

// explainReassigned says why the balancing of loads chose a group for a shard.
func explainReassigned(state *topology.State, o topology.Observed, moved topology.Reassigned, reason string) *Explanation {
	x := &Explanation{Subject: topology.SubjectShard(moved.Shard), names: state.Names()}
	p, from := newPlanner(state, o), state.Shards[moved.Shard].Group
	x.addFact("it was assigned from group %d to group %d: %s", from, moved.To, storedtext.Reason(reason))
	x.addLoad(state, p, moved.Shard)
	for _, g := range state.DataGroups() {
		c := Candidate{ID: uint64(g.ID), Chosen: g.ID == moved.To}
		if g.Leaving {
			c.con("it was being removed")
		} else {
			c.compareRoom(p.loads, g.ID, from)
		}
		x.Candidates = append(x.Candidates, c)
	}
	return x
}

// explainPlacement says why new groups were placed on their nodes.
func explainPlacement(state *topology.State, order topology.AddGroups) *Explanation {
	x := &Explanation{Subject: "the nodes of the new groups"}
	x.addFact("replicas go to the nodes with the fewest replicas for the size of their disks, and those of a group to different zones if possible")
	newReplicas := make(map[raft.NodeID]int)
	for i, g := range order.Groups {
		if i < explainedOperations {
			x.addFact("one group is placed on nodes %v", g.Nodes)
		}
		for _, id := range g.Nodes {
			newReplicas[id]++
		}
	}
	for _, n := range state.Nodes {
		c := Candidate{ID: uint64(n.ID), Name: n.Name, Chosen: newReplicas[n.ID] > 0}
		holdings := "it had " + phrase.Count(topology.ReplicasAt(state, n.ID), "replica")
		if n.Zone != "" {
			holdings += fmt.Sprintf(", in zone %q", n.Zone)
		}
		switch {
		case n.State == shardmap.NodeRemoved:
			continue
		case c.Chosen:
			c.For = append(c.For, fmt.Sprintf("%s, and gets %d", holdings, newReplicas[n.ID]))
		case n.State != shardmap.NodeUp:
			c.Against = append(c.Against, fmt.Sprintf("it was %v", n.State))
		default:
			c.Against = append(c.Against, holdings)
		}
		x.Candidates = append(x.Candidates, c)
	}
	return x
}

// groupOf returns the group of an operation.
func groupOf(b topology.Body) raft.GroupID {
	if p, ok := b.(topology.SetPreferred); ok {
		return p.Group
	}
	id, _ := topology.GroupOfBody(b)
	return id
}

// findDecision returns the decision with the given ID, or false if it is not stored.
func findDecision(s *topology.State, id topology.DecisionID) (topology.Decision, bool) {
	return topology.Find(s.Decisions, id)
}

// holdOrderText formats a PauseMoves or a CancelAllMoves as the command line that gives it.
func holdOrderText(command string, length time.Duration) string {
	if length == 0 {
		return command
	}
	return fmt.Sprintf("%s --for %v", command, length)
}
