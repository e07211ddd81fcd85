package shardctrler

import (
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// damageRecord tracks a damaged replica until it is repaired.
type damageRecord struct {
	// term is the term of the last leader that reported the damage.
	term raft.Term
	// since is when the damage was first reported.
	since time.Time
	// received is the most bytes that any snapshot has delivered, and grewAt is when that number last rose. Only a new
	// maximum counts, so attempts that keep failing at the same point, as on a full disk, do not count as progress.
	received int64
	grewAt   time.Time
}

// markUnrepaired tells the planner how long each damaged replica has waited for its repair, which is a snapshot from its
// leader. It sets Unrepaired only if no snapshot has advanced for learnerTimeout. A group's new leader does not know yet
// which members are damaged. So after an election, they stay marked as damaged until they have caught up with it.
func (r *Reconciler) markUnrepaired(in TurnInput, groups []topology.ObservedGroup) {
	copies := reportedCopies(in.Reports)
	for _, g := range groups {
		for i := range g.Members {
			m := &g.Members[i]
			key := raft.ReplicaKey{Group: g.ID, Replica: m.Replica}
			d, known := r.damaged[key]
			switch {
			case m.Damaged:
				d.term = g.Term
			case !known:
				continue
			case d.term == g.Term, m.Lag >= 0 && m.Lag <= planner.LearnerLagMax:
				delete(r.damaged, key)
				continue
			}
			if !known {
				d.since = in.Now
			}
			if received := copies[key].received; received > d.received {
				d.received, d.grewAt = received, in.Now
			}
			r.damaged[key] = d
			m.Damaged = true
			if in.Now.Sub(d.grewAt) >= learnerTimeout {
				m.Unrepaired = in.Now.Sub(d.since)
			}
		}
	}
	maps.DeleteFunc(r.damaged, func(key raft.ReplicaKey, _ damageRecord) bool {
		g, _ := in.State.Group(key.Group)
		return !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Replica == key.Replica })
	})
}
