package rsm

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// A node counts as lost if it answers none of lossInspections inspections, which are lossPause apart. An inspection asks all
	// nodes about their replicas of the group. Together the inspections take long enough for a host that has just started
	// to connect, and for an election.
	lossInspections = 4
	lossPause       = 1500 * time.Millisecond
	// recoveryEpochs is the amount by which a recovery raises the epoch. It must exceed the number of membership
	// changes that the survivor has missed.
	recoveryEpochs = 1 << 14
)

// Loss describes what a recovery gives up.
type Loss struct {
	// Nodes are the members that do not answer or have no usable replica, ascending.
	Nodes []raft.NodeID
	// Last is the last log entry that is kept. No surviving node can tell how many entries came after it.
	Last raft.Index
	// Token is passed to [Group.Recover] to accept this loss. It is valid for one recovery of this group at this node,
	// even after a restart. So it does no harm if it is left in a program's flags.
	Token string
}

// PlanRecovery checks whether the group has lost its majority, and whether this node has the best replica
// that is left. It queries all known nodes, which takes 5 to 13 seconds, and changes nothing. If a recovery is not
// needed or belongs on another node, the error says so.
func (g *Group) PlanRecovery(ctx context.Context) (Loss, error) {
	loss, _, err := g.planRecovery(ctx)
	if err != nil {
		return Loss{}, fmt.Errorf("rsm: recover group %d: %w", g.id, err)
	}
	return loss, nil
}

// Recover makes this node the only member of a group that has permanently lost its majority. Commands that
// this replica lacks are lost, even if they were acknowledged. acceptLoss must be the token from
// [Group.PlanRecovery], whose checks Recover repeats. Afterwards, call [Group.AddMember] for the other nodes.
//
// Shut down the lost nodes first. Their replicas stop serving as soon as they reach any node that knows of the
// recovery. If a majority of them keeps running without reaching such a node, it accepts commands that will be lost.
//
// If ctx or the process ends first, the recovery may have begun. Plan it again.
func (g *Group) Recover(ctx context.Context, acceptLoss string) error {
	loss, recovery, err := g.planRecovery(ctx)
	if err == nil && acceptLoss != loss.Token {
		err = fmt.Errorf("the token %q does not accept the loss of the nodes %v: get one from PlanRecovery", acceptLoss, loss.Nodes)
	}
	if err == nil {
		err = g.applyRecovery(ctx, recovery)
	}
	if err != nil {
		return fmt.Errorf("rsm: recover group %d: %w", g.id, err)
	}
	return nil
}

// applyRecovery records a recovery in the ledger, a file that nodes forward to each other, and then changes the replica. In
// this order, the old replicas stop serving (are fenced) even if the node crashes in between. Old replicas are those with an
// ID below recovery.floor, except for this one, the survivor.
func (g *Group) applyRecovery(ctx context.Context, recovery decision) error {
	h := g.host
	if err := h.lifetime.enter(); err != nil {
		return err
	}
	defer h.lifetime.leave()
	if err := h.ledger.add(recovery); err != nil {
		h.lifetime.fail(err)
		return err
	}
	if err := h.raft.Recover(g.key(recovery.survivor), epochOf(recovery.floor), recovery.floor); err != nil {
		return err
	}
	_, _, err := g.askLeader(ctx, opMembership, nil)
	return err
}

func (g *Group) planRecovery(ctx context.Context) (Loss, decision, error) {
	e, err := g.gatherEvidence(ctx)
	if err == nil {
		err = e.check()
	}
	if err != nil {
		return Loss{}, decision{}, err
	}
	epoch := max(e.membership.Epoch, epochOf(e.fate.latest.floor)) + recoveryEpochs
	if epoch >= epochMax {
		return Loss{}, decision{}, errors.New("the group has had too many recoveries and changes of members")
	}
	ownReport := e.reports[e.self]
	recovery := decision{group: g.name(), floor: raft.ReplicaID(epoch << epochShift), survivor: ownReport.Replica, earlierRecoveries: e.fate.recoveries}
	loss := Loss{Nodes: e.lostNodes(), Last: ownReport.Last}
	facts := fmt.Append(encodeDecisions([]decision{recovery}), loss.Nodes, loss.Last, g.host.stores.randomID)
	sum := sha256.Sum256(facts)
	loss.Token = fmt.Sprintf("%d-%x", g.id, sum[:4])
	return loss, recovery, nil
}

// evidence is what a node has found out about a group that it is asked to recover.
type evidence struct {
	self raft.NodeID
	// membership is the latest membership in this node's log.
	membership raft.Membership
	fate       fate
	// reports has the latest report of each node, including this one.
	reports reports
}

func (g *Group) gatherEvidence(ctx context.Context) (evidence, error) {
	h := g.host
	e := evidence{self: h.options.Self, reports: make(reports)}
	for round := 1; ; round++ {
		s, exists := h.raft.Status(g.id)
		switch {
		case g.fate().isDeleted:
			return e, ErrDeleted
		case !exists:
			return e, cmp.Or(h.Err(), ErrNotMember)
		}
		e.membership = s.Membership
		e.fate = g.fate()
		maps.Copy(e.reports, g.inspectAll(ctx, append(h.peers.nodes(), e.self), e.membership))
		if err := cmp.Or(h.Err(), ctx.Err()); err != nil || round == lossInspections {
			return e, err
		}
		if err := tick.Sleep(ctx, lossPause); err != nil {
			return e, err
		}
	}
}

// check returns why the group must not be recovered at this node, or nil.
func (e evidence) check() error {
	ownReport := e.reports[e.self]
	for _, node := range e.reports.nodes() {
		if err := e.checkNode(node); err != nil {
			return err
		}
	}
	if !ownReport.Fenced && e.hasMajority(e.membership.Voters) && (!e.membership.Joint() || e.hasMajority(e.membership.Outgoing)) {
		return errors.New("a majority of the members is up, so it needs no recovery")
	}
	if !ownReport.Usable {
		return errors.New("the replica on this node is empty or damaged")
	}
	if best := e.bestNode(); best != e.self {
		return fmt.Errorf("node %d has the best replica that is left: recover the group there", best)
	}
	return nil
}

// checkNode returns an error if a node's report rules out the recovery.
func (e evidence) checkNode(node raft.NodeID) error {
	r := e.reports[node]
	switch {
	case r.Obstacle != "":
		return fmt.Errorf("node %d %s", node, r.Obstacle)
	case r.Leads && !r.Fenced:
		return fmt.Errorf("node %d leads the group, so it needs no recovery", node)
	case r.Usable && !r.Fenced && e.reports[e.self].Fenced:
		return fmt.Errorf("node %d has a replica from after the latest recovery: recover the group there", node)
	}
	for _, reached := range r.Reaches {
		if _, answered := e.reports[reached]; !answered {
			return fmt.Errorf("node %d is not lost: it answers the pings of node %d", reached, node)
		}
	}
	return nil
}

func (e evidence) hasMajority(voters []raft.Member) bool {
	liveVoters := 0
	for _, voter := range voters {
		if r := e.reports[voter.Node]; r.Replica == voter.Replica && !r.Suspect {
			liveVoters++
		}
	}
	return liveVoters > len(voters)/2
}

// bestNode returns the node with the most up-to-date log among the replicas that share this one's history. Ties go to the
// lowest ID, so that only one survivor succeeds if all of them try.
func (e evidence) bestNode() raft.NodeID {
	ownReport := e.reports[e.self]
	candidates := slices.DeleteFunc(e.reports.nodes(), func(node raft.NodeID) bool {
		r := e.reports[node]
		return !r.Usable || r.Floor != ownReport.Floor || r.Survivor != ownReport.Survivor
	})
	return slices.MaxFunc(candidates, func(a, b raft.NodeID) int {
		reportA, reportB := e.reports[a], e.reports[b]
		return cmp.Or(cmp.Compare(reportA.LastTerm, reportB.LastTerm), cmp.Compare(reportA.Last, reportB.Last), cmp.Compare(b, a))
	})
}

func (e evidence) lostNodes() []raft.NodeID {
	return slices.DeleteFunc(nodesOf(e.membership.All()), func(node raft.NodeID) bool { return e.reports[node].Usable })
}
