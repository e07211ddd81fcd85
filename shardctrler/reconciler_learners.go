package shardctrler

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// learnerTimeout is how long a learner may make no progress until it is given up. After a long copy it
	// is a tenth of that time, up to learnerTimeoutMax. A copy that makes progress may take any time.
	learnerTimeout    = time.Minute
	learnerTimeoutMax = 10 * time.Minute
	// restartsMax is how often a snapshot may begin again, for example because its sender has restarted.
	// Later attempts make progress only when they get further than the last of these.
	restartsMax = 3
)

// learning is the progress of a learner.
type learning struct {
	lag      int64     // at the last progress; -1: unknown
	received int64     // the most bytes that the attempt of its snapshot has brought
	restarts int       // of its snapshot
	began    time.Time // when it was first seen
	at       time.Time // of the last progress
}

// copying is what the nodes report about the snapshot for a learner.
type copying struct {
	received int64
	queued   bool
}

// after returns the progress after a report. Waiting for other copies counts as progress too.
func (l learning) after(now time.Time, lag int64, c copying) learning {
	if c.received > 0 && c.received < l.received && l.restarts < restartsMax {
		l.received = 0
		l.restarts++
	}
	closer := lag >= 0 && (lag < l.lag || l.lag < 0 || lag <= topology.LearnerLagMax)
	if closer || c.queued || c.received > l.received {
		l.lag, l.received, l.at = lag, max(l.received, c.received), now
	}
	return l
}

func (l learning) stalled(now time.Time) bool {
	return now.Sub(l.at) >= min(max(learnerTimeout, l.at.Sub(l.began)/10), learnerTimeoutMax)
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
			if !known {
				l = learning{lag: m.Lag, began: now, at: now}
			}
			seen[key] = l.after(now, m.Lag, copies[key])
			g.Members[i].Stalled = seen[key].stalled(now)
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
