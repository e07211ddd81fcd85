package shardctrler

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// learnerPatience is how long a learner may make no progress until it is given up. A copy that
// makes progress may take any time.
const learnerPatience = time.Minute

// learning is the progress of a learner.
type learning struct {
	lag      int64     // at the last progress; -1: unknown
	received int64     // the most bytes that one attempt of its snapshot has brought
	at       time.Time // of the last progress
}

// copying is what the nodes report about the snapshot for a learner.
type copying struct {
	received int64
	queued   bool
}

// advances reports whether the learner has made progress, or waits for other copies. An attempt that
// gets no further than an earlier one makes none, so a copy that fails again and again is given up.
func (l learning) advances(lag int64, c copying) bool {
	closer := lag >= 0 && (lag < l.lag || l.lag < 0 || lag <= topology.LearnerLagMax)
	return closer || c.queued || c.received > l.received
}

// markStalled marks the learners that have made no progress for a long time.
func (r *Reconciler) markStalled(now time.Time, groups []topology.ObservedGroup, reports []*flotillav1.NodeReport) {
	copies := reportedCopies(reports)
	seen := make(map[raft.ReplicaKey]learning)
	for _, g := range groups {
		for i, m := range g.Members {
			if !m.Learner {
				continue
			}
			key := raft.ReplicaKey{Group: g.ID, Replica: m.Replica}
			l, known := r.learners[key]
			if c := copies[key]; !known || l.advances(m.Lag, c) {
				l = learning{lag: m.Lag, received: max(l.received, c.received), at: now}
			}
			seen[key] = l
			g.Members[i].Stalled = now.Sub(l.at) >= learnerPatience
		}
	}
	r.learners = seen
}

// reportedCopies joins what senders and receivers say. Receivers count the bytes, because a snapshot
// goes on when its sender no longer leads.
func reportedCopies(reports []*flotillav1.NodeReport) map[raft.ReplicaKey]copying {
	copies := make(map[raft.ReplicaKey]copying)
	for _, report := range reports {
		for _, s := range report.GetSnapshots() {
			key := raft.ReplicaKey{Group: raft.GroupID(s.GetGroup()), Replica: raft.ReplicaID(s.GetReplicaId())}
			c := copies[key]
			copies[key] = copying{received: max(c.received, s.GetReceivedBytes()), queued: c.queued || s.GetQueued()}
		}
	}
	return copies
}
