package rsm

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// inspectWait limits how long an inspection waits for a node. An inspection asks all nodes about their replicas of a group,
// so that Group.PlanRecovery can tell whether the majority is really lost, and which replica is the best one to continue
// from.
const inspectWait = 2 * time.Second

// report describes a node's replica of a group. It is the JSON response to opInspect.
type report struct {
	// Obstacle, if not empty, says why the node cannot report on a replica that it may have. It rules out a recovery.
	Obstacle string
	// Reaches lists the members named in the request that answer the node's pings.
	Reaches []raft.NodeID
	// Usable is true if the group could be recovered from the node's replica.
	Usable bool
	// Fenced is true if a recorded recovery or deletion forbids the replica to serve.
	Fenced bool
	// Leads is true if the replica is the leader, and reaches a majority.
	Leads bool
	// Suspect is true if the replica does not vote, because its log has lost entries.
	Suspect bool
	// Replica is 0 if the node has none.
	Replica  raft.ReplicaID
	Last     raft.Index
	LastTerm raft.Term
	// Floor and Survivor come from the replica's membership. Two logs are comparable only if both fields match.
	Floor, Survivor raft.ReplicaID
}

// serveInspect reports on a group, which need not be open.
func (h *Host) serveInspect(r request) answer {
	m, err := raft.DecodeMembership(r.body)
	if err != nil {
		return failure(statusRefused, err)
	}
	result := h.inspect(groupName{r.group, r.foundersHash})
	for _, node := range nodesOf(m.All()) {
		h.transport.Ask(node) // Ping the node. The next inspection sees the result.
		if h.transport.Alive(node) {
			result.Reaches = append(result.Reaches, node)
		}
	}
	body, err := json.Marshal(result)
	return answerTo(err, body)
}

func (h *Host) inspect(name groupName) report {
	g, isOpen := h.find(name.id)
	s, isRunning := h.raft.Status(name.id)
	if !isOpen || !isRunning || g.name() != name {
		for _, record := range h.raft.Recorded() {
			if nameOf(record.ID) == name && !record.Lost {
				return report{Obstacle: "has a replica that does not run: open the group there"}
			}
		}
		return report{}
	}
	if err := h.raft.Suspended(name.id); err != nil { // Its log may have commands that no other survivor has.
		return report{Obstacle: fmt.Sprintf("has a replica that applies no commands: correct its program first (%v)", err)}
	}
	_, isMember := s.Membership.Member(s.Key.Replica)
	return report{
		Usable:  isMember && s.Last > 0 && s.Damage == raft.Whole,
		Fenced:  g.checkNotFenced(s.Key.Replica) != nil,
		Leads:   s.Role == raft.Leader && s.HasQuorum,
		Suspect: s.Suspect,
		Replica: s.Key.Replica, Last: s.Last, LastTerm: s.LastTerm,
		Floor: s.Membership.Floor, Survivor: s.Membership.Survivor,
	}
}

// reports has an element for each node that has answered an inspection.
type reports map[raft.NodeID]report

func (rs reports) nodes() []raft.NodeID { return slices.Sorted(maps.Keys(rs)) }

// inspectAll asks all of the nodes at once about their replicas of the group, and about which members of m they can reach.
func (g *Group) inspectAll(ctx context.Context, nodes []raft.NodeID, m raft.Membership) reports {
	ctx, cancel := context.WithTimeout(ctx, inspectWait)
	defer cancel()
	question := g.request(opInspect, m.Encode())
	answers := make([]*report, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { answers[i] = g.askForReport(ctx, node, question) })
	}
	calls.Wait()
	result := make(reports)
	for i, node := range nodes {
		if answers[i] != nil {
			result[node] = *answers[i]
		}
	}
	return result
}

// askForReport returns nil if the node does not answer.
func (g *Group) askForReport(ctx context.Context, node raft.NodeID, question request) *report {
	for retry := g.retries(ctx); retry.checkEnded(nil) == nil && !g.host.transport.Silent(node); retry.pause(nil) {
		switch a := g.call(ctx, nil /* abandon */, node, question); a.status {
		case statusRefused:
			return &report{Obstacle: "has refused to report on its replica"}
		case statusOK:
			result := new(report)
			if err := json.Unmarshal(a.body, result); err != nil {
				result.Obstacle = "has sent an answer that cannot be decoded"
			}
			return result
		}
	}
	return nil
}
