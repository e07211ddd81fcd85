package shardctrler

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// learnerTimeout is how long a learner may make no progress before it is abandoned. After a long copy, the
	// timeout is a tenth of the copy's duration, up to learnerTimeoutMax. There is no limit for a copy that keeps
	// making progress.
	learnerTimeout    = time.Minute
	learnerTimeoutMax = 10 * time.Minute
	// restartsMax is how many times a snapshot may start over, for example because its sender has restarted. After
	// that, starting over no longer counts as progress: an attempt must deliver more bytes than any attempt since the
	// last permitted restart.
	restartsMax = 3
)

// learnerProgress tracks how a learner catches up.
type learnerProgress struct {
	// lag is the learner's lag when it last made progress, or -1 if that is unknown.
	lag int64
	// received is the most bytes that the current attempt of the snapshot has delivered.
	received int64
	// written is the disk space that the snapshot took when it was last reported.
	written int64
	// restarts counts how many times the snapshot has started over.
	restarts int
	// began is when the learner was first seen.
	began time.Time
	// progressAt is when the learner last made progress.
	progressAt time.Time
}

// snapshotReport is what the nodes report about the snapshot for a learner.
type snapshotReport struct {
	received, written int64
	queued            bool
}

// withReport returns the progress after a report. A snapshot that is queued behind other copies counts as making
// progress.
func (l learnerProgress) withReport(now time.Time, lag int64, c snapshotReport) learnerProgress {
	if c.received > 0 && c.received < l.received && l.restarts < restartsMax {
		l.received = 0
		l.restarts++
	}
	if c.received > 0 {
		l.written = c.written
	}
	lagHasImproved := lag >= 0 && (lag < l.lag || l.lag < 0 || lag <= planner.LearnerLagMax)
	if lagHasImproved || c.queued || c.received > l.received {
		l.lag, l.received, l.progressAt = lag, max(l.received, c.received), now
	}
	return l
}

func (l learnerProgress) isStalled(now time.Time) bool {
	return now.Sub(l.progressAt) >= min(max(learnerTimeout, l.progressAt.Sub(l.began)/10), learnerTimeoutMax)
}

// markStalled notes how much each learner has written, and marks those that have made no progress for a long time. The
// record of a held learner begins anew, because its snapshot may have to start over.
func (r *Reconciler) markStalled(now time.Time, groups []topology.ObservedGroup, reports []*flotillav1.NodeReport, holds *topology.Holds) {
	copies := reportedCopies(reports)
	current := make(map[raft.ReplicaKey]learnerProgress)
	for _, g := range groups {
		for i, m := range g.Members {
			if !m.Learner {
				continue
			}
			key := raft.ReplicaKey{Group: g.ID, Replica: m.Replica}
			l, known := r.learners[key]
			if !known {
				l.began = now
			}
			if !known || holds.HasReplica(key) {
				l = learnerProgress{lag: m.Lag, began: l.began, progressAt: now}
			}
			current[key] = l.withReport(now, m.Lag, copies[key])
			g.Members[i].Stalled = current[key].isStalled(now)
			// A snapshot that is no longer reported was either installed or deleted.
			if copies[key].received > 0 || m.CatchingUp {
				g.Members[i].WrittenBytes = current[key].written
			}
		}
	}
	r.learners = current
}

// reportedCopies merges the reports of senders and receivers. The receivers count the bytes, because a snapshot
// continues after its sender has lost leadership.
func reportedCopies(reports []*flotillav1.NodeReport) map[raft.ReplicaKey]snapshotReport {
	copies := make(map[raft.ReplicaKey]snapshotReport)
	for _, report := range reports {
		for _, s := range report.GetSnapshots() {
			key := raft.ReplicaKey{Group: raft.GroupID(s.GetGroup()), Replica: raft.ReplicaID(s.GetReplicaId())}
			c := copies[key]
			copies[key] = snapshotReport{
				received: max(c.received, s.GetReceivedBytes()),
				written:  max(c.written, s.GetWrittenBytes()),
				queued:   c.queued || s.GetQueued(),
			}
		}
	}
	return copies
}
