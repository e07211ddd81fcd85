package rsm

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// AddMember gives a node a replica of the group, and returns when that replica has caught up and votes. The node must
// be running, and must have opened the group. Any node may call AddMember, including the new one. It does nothing if
// the node is already a member.
//
// If ctx ends first, the node may remain in Status.Joining: it gets the log, but does not vote. Call AddMember again,
// or RemoveMember.
func (g *Group) AddMember(ctx context.Context, node raft.NodeID) error {
	if err := g.changeMembers(ctx, node, g.stepToAdd); err != nil {
		return fmt.Errorf("rsm: add node %d to group %d: %w", node, g.id, err)
	}
	return nil
}

// RemoveMember takes a node out of the group. The node deletes its replica, now or when it is back. Any
// node may call it. It does nothing if the node is not a member, and refuses to remove the last one.
// It makes the change only when a majority of the remaining members is up, and waits for that.
//
// If ctx ends first, the node may still be removed.
func (g *Group) RemoveMember(ctx context.Context, node raft.NodeID) error {
	if err := g.changeMembers(ctx, node, g.stepToRemove); err != nil {
		return fmt.Errorf("rsm: remove node %d from group %d: %w", node, g.id, err)
	}
	return nil
}

// memberStep performs the next step of a membership change, starting from the committed membership m. It returns the
// response to that step, or sets done to true if no step is left.
type memberStep func(ctx context.Context, m raft.Membership, node raft.NodeID) (a answer, done bool)

// changeMembers takes steps until none is left. Each change names the epoch that it was planned for, so
// one that is repeated or late has no effect.
func (g *Group) changeMembers(ctx context.Context, node raft.NodeID, step memberStep) error {
	if err := checkNode(node); err != nil {
		return err
	}
	var reason error
	for retry := g.retries(ctx); ; retry.pause(nil) {
		if err := retry.checkEnded(reason); err != nil {
			return err
		}
		a, _, err := g.askLeader(ctx, opMembership, nil)
		if err != nil && reason != nil && retry.checkEnded(nil) != nil {
			// The previous failure is more informative than the canceled query.
			return retry.checkEnded(reason)
		} else if err != nil {
			return err
		}
		m, err := raft.DecodeMembership(a.body)
		if err != nil {
			return err
		}
		if m.Joint() {
			reason = raft.ErrMembershipPending
			continue
		}
		a, done := step(ctx, m, node)
		switch {
		case done:
			return nil
		case a.status == statusRefused:
			return a.err()
		case a.status == statusOK:
			retry = g.retries(ctx)
			reason = nil
		case a.status == statusRetry || reason == nil:
			reason = a.err()
		}
	}
}

// stepToAdd adds the node as a learner. If it already is one, stepToAdd starts its replica and promotes it to a voter.
func (g *Group) stepToAdd(ctx context.Context, m raft.Membership, node raft.NodeID) (a answer, done bool) {
	if slices.ContainsFunc(m.Voters, isOnNode(node)) {
		return answer{}, true
	}
	// With the replica ID 0, opJoin only checks that the node is ready. So a wrong node ID changes nothing.
	var learner raft.Member
	if i := slices.IndexFunc(m.Learners, isOnNode(node)); i >= 0 {
		learner = m.Learners[i]
	}
	joinRequest := g.request(opJoin, binary.BigEndian.AppendUint64(nil, uint64(learner.Replica)))
	if a := g.callWithin(ctx, searchWaitFirst, node, joinRequest); a.status != statusOK {
		return a, false
	}
	if learner.Replica == 0 {
		m.Learners = append(m.Learners, g.founders.member(m.Epoch+1, node))
	} else {
		m.Voters = append(m.Voters, learner)
		m.Learners = slices.DeleteFunc(m.Learners, isOnNode(node))
	}
	return g.tryChange(ctx, m), false
}

func (g *Group) stepToRemove(ctx context.Context, m raft.Membership, node raft.NodeID) (a answer, done bool) {
	if !slices.ContainsFunc(m.All(), isOnNode(node)) {
		return answer{}, true
	}
	m.Voters = slices.DeleteFunc(m.Voters, isOnNode(node))
	m.Learners = slices.DeleteFunc(m.Learners, isOnNode(node))
	if len(m.Voters) == 0 {
		return failure(statusRefused, errors.New("it is the last member")), false
	}
	return g.tryChange(ctx, m), false
}

// tryChange makes one attempt to change the membership to m. It succeeds only if m.Epoch is still the current epoch.
func (g *Group) tryChange(ctx context.Context, m raft.Membership) answer {
	if m.Epoch >= epochMax {
		return failure(statusRefused, errors.New("the group has had too many changes of members"))
	}
	slices.SortFunc(m.Voters, byReplica)
	slices.SortFunc(m.Learners, byReplica)
	a, _ := g.tryLeader(ctx, g.local.Load(), searchWaitFirst, g.request(opChange, m.Encode()))
	return a
}

func byReplica(a, b raft.Member) int { return cmp.Compare(a.Replica, b.Replica) }

// isOnNode returns a function that reports whether a member is on the node.
func isOnNode(node raft.NodeID) func(raft.Member) bool {
	return func(m raft.Member) bool { return m.Node == node }
}

// nodesOf returns the nodes of members, ascending and each once.
func nodesOf(lists ...[]raft.Member) (nodes []raft.NodeID) {
	for _, m := range slices.Concat(lists...) {
		nodes = append(nodes, m.Node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}
