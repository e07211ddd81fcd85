package planner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// CheckExplained is for tests. It checks the explanations of all groups, nodes and shards in s, and of the decisions
// whose ID is higher than afterID. It returns the ID of the last decision.
//
// Each explanation must have facts, and each candidate must have a reason. The candidates that are marked as chosen
// must be the group that a shard is assigned to, or the nodes of a group's members. The explanation of a shard must
// name its group, and since when and why it is there. A decision must give reasons for its choice, and a replay must
// produce the same decision.
func CheckExplained(s *topology.State, o topology.Observed, afterID topology.DecisionID) (lastID topology.DecisionID, err error) {
	c := explainCheck{state: s, observed: o, plannedMembers: make(map[groupAndNode]bool)}
	for _, planned := range Plan(s, o) {
		if change, ok := planned.Body.(topology.ChangeMembership); ok {
			for _, m := range change.Members {
				c.plannedMembers[groupAndNode{change.Group, m.Node}] = true
			}
		}
	}
	for _, g := range s.Groups {
		c.checkGroup(g)
	}
	for _, n := range s.Nodes {
		c.checkExplanation(ExplainNode(s, o, n.ID))
	}
	for i, assignment := range s.Shards {
		c.checkShard(shardmap.ShardID(i), assignment)
	}
	for lastID = afterID; lastID < s.LastDecision; lastID++ {
		if _, isStored := findDecision(s, lastID+1); isStored {
			c.checkDecision(lastID + 1)
		}
	}
	return lastID, c.err
}

// explainCheck holds the state of one call of CheckExplained.
type explainCheck struct {
	state    *topology.State
	observed topology.Observed
	// plannedMembers holds the members of the planned memberships.
	plannedMembers map[groupAndNode]bool
	// err is the first failure.
	err error
}

type groupAndNode struct {
	group raft.GroupID
	node  raft.NodeID
}

func (c *explainCheck) fail(format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf(format, args...)
	}
}

// checkExplanation checks an explanation with its parts.
func (c *explainCheck) checkExplanation(x *Explanation, err error) *Explanation {
	if err != nil {
		c.fail("it is not explained: %w", err)
		return new(Explanation)
	}
	if len(x.Facts) == 0 {
		c.fail("%s: nothing is known", x.Subject)
	}
	for _, candidate := range x.Candidates {
		if len(candidate.For)+len(candidate.Against) == 0 {
			c.fail("%s: no reason for or against %d", x.Subject, candidate.ID)
		}
	}
	for _, part := range x.Parts {
		c.checkExplanation(part, nil)
	}
	return x
}

func (c *explainCheck) checkGroup(g topology.Group) {
	for _, candidate := range c.checkExplanation(ExplainGroup(c.state, c.observed, g.ID)).Candidates {
		isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return uint64(m.Node) == candidate.ID })
		if candidate.Chosen != isMember {
			c.fail("group %d has members %s; node %d: %+v", g.ID, topology.MembersText(g.Members), candidate.ID, candidate)
		}
		if !isMember && c.plannedMembers[groupAndNode{g.ID, raft.NodeID(candidate.ID)}] && len(candidate.For) == 0 {
			c.fail("group %d gets a replica on node %d next, and nothing speaks for it: %+v", g.ID, candidate.ID, candidate)
		}
	}
}

func (c *explainCheck) checkShard(id shardmap.ShardID, assignment shardmap.Assignment) {
	x := c.checkExplanation(ExplainShard(c.state, c.observed, id))
	if len(c.state.Configs) == 0 {
		return
	}
	assigned := c.state.Owners()[id]
	chosen := slices.IndexFunc(x.Candidates, func(c Candidate) bool { return c.Chosen })
	if chosen < 0 || raft.GroupID(x.Candidates[chosen].ID) != assigned {
		c.fail("shard %d is assigned at group %d: %+v", id, assigned, x.Candidates)
	}
	text := strings.Join(x.Facts, "\n")
	if !strings.Contains(text, topology.SubjectGroup(assignment.Group)) {
		c.fail("shard %d is at group %d:\n%s", id, assignment.Group, text)
	}
	if config := c.lastReassignment(id); config != nil && !strings.Contains(text,
		x.names.Sprintf("since config %d (%s): %s", config.Num, topology.TimeText(config.Created), storedtext.Reason(config.Reason))) {
		c.fail("shard %d came to group %d by config %d, %s:\n%s", id, assigned, config.Num, config.Reason, text)
	}
}

// lastReassignment returns the last stored config that assigned the shard to a different group, or nil.
func (c *explainCheck) lastReassignment(id shardmap.ShardID) (reassigning *topology.Config) {
	for i, config := range c.state.Configs {
		if i > 0 && config.Owner(id) != c.state.Configs[i-1].Owner(id) {
			reassigning = &c.state.Configs[i]
		}
	}
	return reassigning
}

func (c *explainCheck) checkDecision(id topology.DecisionID) {
	x := c.checkExplanation(ExplainDecision(c.state, id))
	text, hasAllEvents := strings.Join(x.Facts, "\n"), len(c.state.Events) < topology.EventsMax
	lacksEnd := hasAllEvents && strings.Contains(text, endUnknownText)
	if !strings.Contains(text, replaySameText) || lacksEnd {
		c.fail("decision %d:\n%s", id, text)
	}
	d, _ := findDecision(c.state, id)
	// chosen holds the group that the decision itself chose for each shard.
	chosen := make(map[string]raft.GroupID)
	for _, o := range slices.Backward(d.Planned) {
		switch b := o.Body.(type) {
		case topology.StartMove:
			chosen[topology.SubjectShard(b.Shard)] = b.To
		case topology.Reassign:
			for _, moved := range b.Shards {
				chosen[topology.SubjectShard(moved.Shard)] = moved.To
			}
		}
	}
	for _, part := range x.Parts {
		for _, candidate := range part.Candidates {
			to, ok := chosen[part.Subject]
			lacksReason := candidate.Chosen && len(candidate.For) == 0
			if ok && (candidate.Chosen != (candidate.ID == uint64(to)) || lacksReason) {
				c.fail("decision %d gives %s to group %d, and says of it %+v", id, part.Subject, to, candidate)
			}
		}
	}
}
