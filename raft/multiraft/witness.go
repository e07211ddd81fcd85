package multiraft

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// A snapshot for a damaged follower replaces all its good records too. If the leader had a wrong record with a right
// checksum, two replicas would then have it, and would outvote the third. So the leader first compares its whole state
// with the other replicas.

const (
	// witnessLife is how long after its last use such a comparison counts. A repair often takes several offers.
	witnessLife = 5 * time.Minute
	// disputePause is the pause before a disputed range is compared again.
	disputePause = 30 * time.Second
)

// witnessed says how far the leader has compared its state for the repair of one follower.
type witnessed struct {
	term raft.Term
	used time.Time
	// next is where the comparison continues, unless it is done.
	next []byte
	done bool
	// disputed is true if the last step has ended without a majority.
	disputed bool
}

// mayOverwrite reports whether the leader may send its state to a follower. If no other replica can be read, the
// leader's state is the best that there is.
func (r *replica) mayOverwrite(ctx context.Context, s send) bool {
	h := r.worker.h
	if h.opts.Peers == nil {
		return true
	}
	for {
		var w witnessed
		var damaged bool
		r.worker.run(func() { w, damaged = r.witnessFor(s.to) })
		switch {
		case !damaged:
			return !s.repairs
		case w.done:
			return true
		}
		c, err := h.Compare(ctx, r.key.Group, w.next)
		own := slices.IndexFunc(c.Replicas, func(v Verdict) bool { return v.Member.Replica == r.key.Replica })
		if own < 0 {
			// The log may be full because it cannot commit without this follower.
			return !s.repairs && r.published.Load().Role == raft.Leader
		}
		finding := c.Replicas[own].Finding
		w.disputed = finding == Disputed
		w.done = finding == NotChecked || finding == Equal && c.Next == nil
		if err == nil && finding == Equal {
			w.next = c.Next
		}
		r.worker.run(func() { r.repair.witnessed[s.to.Replica] = w })
		if finding != Equal && finding != NotChecked {
			return false
		}
	}
}

// witnessFor returns the state of the comparison for a follower, and whether that follower is damaged.
func (r *replica) witnessFor(to raft.Member) (w witnessed, damaged bool) {
	isDamaged := func(p raft.ProgressStatus) bool { return p.Member == to && p.Damage != raft.Whole }
	if r.phase != running || !slices.ContainsFunc(r.core.Status().Progress, isDamaged) {
		delete(r.repair.witnessed, to.Replica)
		return w, false
	}
	w = r.repair.witnessed[to.Replica]
	now := r.worker.h.now()
	if w.term != r.core.Term() || now.Sub(w.used) > witnessLife {
		w = witnessed{term: r.core.Term()}
	}
	w.used = now
	if r.repair.witnessed == nil {
		r.repair.witnessed = make(map[raft.ReplicaID]witnessed)
	}
	r.repair.witnessed[to.Replica] = w
	return w, true
}

// nextOffer returns the earliest time for another snapshot to a follower. Only the worker may call it.
func (r *replica) nextOffer(to raft.Member) time.Time {
	w, ok := r.repair.witnessed[to.Replica]
	switch {
	case !ok:
		return time.Time{}
	case w.disputed:
		return w.used.Add(disputePause)
	}
	return w.used.Add(sendPause / 2)
}
