package multiraft

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Leader returns the group's leader as the replica on this node knows it. It does not wait. ok is
// false if there is no replica here, or it knows no leader.
func (h *Host) Leader(g raft.GroupID) (leader raft.Member, term raft.Term, ok bool) {
	r, ok := h.find(g)
	if !ok {
		return raft.Member{}, 0, false
	}
	v := r.published.Load()
	return v.Leader, v.Term, v.Leader.Replica != 0
}

// Transfer transfers the leadership of a group from this node to another voter. If the target is 0, it picks the live
// voter with the longest log. It returns as soon as the transfer has started, or ErrNoTarget if this node cannot reach
// the voter. OnLeader reports the new leader. If the transfer does not succeed in time, the core gives up; see
// raft.Raft.TransferLeadership.
func (h *Host) Transfer(g raft.GroupID, to raft.ReplicaID) error {
	r, ok := h.find(g)
	if !ok {
		return ErrNoGroup
	}
	var err error
	if !r.worker.run(func() { err = r.transfer(to) }) {
		return ErrStopped
	}
	return err
}

func (r *replica) transfer(to raft.ReplicaID) error {
	switch {
	case r.phase == gone:
		return ErrStopped
	case r.core.Role() != raft.Leader || r.phase == frozen:
		return r.notLeader()
	}
	if to == 0 {
		to = r.successor()
	}
	if to == 0 || !r.canReach(to) {
		return ErrNoTarget
	}
	r.idleTicks = 0
	err := r.core.TransferLeadership(to)
	if err == nil {
		r.transferredAt = r.worker.now
	}
	r.worker.touch(r)
	return err
}

// canReach reports whether this node can reach a voter's node. The node that requested the transfer may have different
// connectivity. A transfer to an unreachable voter would block proposals and then fail.
func (r *replica) canReach(voter raft.ReplicaID) bool {
	for _, m := range r.core.Membership().Voters {
		if m.Replica == voter {
			return m.Node == r.worker.h.opts.Self || r.worker.h.opts.Transport.Alive(m.Node)
		}
	}
	// The replica is not a voter. Let the core return the error.
	return true
}

// successorWait limits how long requests wait for the successor after a transfer has begun.
const successorWait = 150 * time.Millisecond

// awaitsSuccessor reports whether this replica has just transferred its leadership and does not know
// the new leader yet. Requests then wait briefly, so that their callers learn who leads. Otherwise the callers would
// try the other members, one of which may be starting and keep them waiting.
func (r *replica) awaitsSuccessor() bool {
	return r.core.Leader() == 0 && r.core.Role() == raft.Follower && !r.transferredAt.IsZero() && r.worker.now.Sub(r.transferredAt) < successorWait
}

// successor returns the voter with the longest log, among those on live nodes that are not about to stop. It returns 0
// if there is none. If several have equally long logs, it prefers the one on the preferred node. It leaves out voters
// with more damage than this replica.
func (r *replica) successor() raft.ReplicaID {
	return r.successorAmong(func(p raft.ProgressStatus) bool { return p.Damage <= r.core.Damage() })
}

// successorAmong is like successor, but considers the voters for which the function isEligible returns true.
func (r *replica) successorAmong(isEligible func(raft.ProgressStatus) bool) raft.ReplicaID {
	var best raft.ReplicaID
	var bestMatch raft.Index
	m := r.core.Membership()
	transport := r.worker.h.opts.Transport
	status := r.core.Status()
	for _, p := range status.Progress {
		if !m.IsVoter(p.Member.Replica) || p.Member.Replica == r.key.Replica || p.Suspect || !transport.Alive(p.Member.Node) || transport.Leaving(p.Member.Node) {
			continue
		}
		if !isEligible(p) {
			continue
		}
		if p.Member.Replica == status.Transfer && p.Match == status.Last {
			// It is campaigning already, and a second candidate would split the vote.
			return status.Transfer
		}
		winsTie := p.Match == bestMatch && p.Member.Node == r.spec.Preferred
		if best == 0 || p.Match > bestMatch || winsTie {
			best = p.Member.Replica
			bestMatch = p.Match
		}
	}
	return best
}

// drainRetry is how often Drain checks which groups this node still leads.
const drainRetry = 20 * time.Millisecond

// Drain transfers the leaderships that another node can take over. It returns when none of them is
// left, or when ctx is done. It is the first step of a graceful stop.
func (h *Host) Drain(ctx context.Context) error {
	ticker := time.NewTicker(drainRetry)
	defer ticker.Stop()
	for {
		if remaining, err := h.drainOnce(ctx); remaining == 0 || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
	}
}

// DrainOnce is one step of Drain. It begins the transfers that are possible now, and returns how
// many leaderships are still to be transferred.
func (h *Host) DrainOnce() (remaining int, err error) { return h.drainOnce(context.Background()) }

func (h *Host) drainOnce(ctx context.Context) (remaining int, err error) {
	for _, w := range h.workers {
		count, ok := askWithin(ctx, w, w.drain)
		if !ok {
			return 0, cmp.Or(ctx.Err(), fmt.Errorf("a worker is stuck or %w", ErrStopped))
		}
		remaining += count
	}
	return remaining, nil
}

// drain begins to transfer the leaderships of this worker's groups, and returns how many are left.
func (w *worker) drain() (remaining int) {
	for _, r := range w.sorted() {
		if r.core.Role() != raft.Leader || r.successor() == 0 {
			continue
		}
		remaining++
		// An earlier transfer may still be in progress. Drain retries, so errors can be ignored.
		_ = r.transfer(0)
	}
	return remaining
}
