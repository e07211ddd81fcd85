package store

// An etcd with Settings.KeepRevisions compacts itself. A write plans the compaction. A later write or a sweep (the
// background deletion of old history) carries it out, so an idle etcd needs no timer. The delay lets a client finish a
// read, and start a watch at its revision. If the etcd runs short of space, there is no delay, because a refused write
// does more harm than a repeated read.
//
// The plan is stored in the etcd's head, so it survives elections and moves. A timer of five minutes, as in etcd, would
// be too slow for a small etcd, and thousands of timers would keep idle groups awake.

const (
	// compactAfterMs is how long a revision can still be read after it has become too old.
	compactAfterMs = 5000
	// HoldMs is how long Hold protects a revision from automatic compactions.
	HoldMs = 30_000
	// A compaction is planned once the history exceeds KeepRevisions by 1/retentionSlack. This spares an etcd with few
	// writes a sweep for each of them.
	retentionSlack = 8
	// An etcd is short of space if it is more than tightPercent full, and has no room for tightRequests of the largest
	// requests. The percentage decides for small etcds, which a single request could fill.
	tightPercent  = 75
	tightRequests = 4
)

// retention is the state of automatic compaction.
type retention struct {
	// compactTo is the revision of the planned compaction, or 0 if none is planned.
	compactTo int64
	// compactAt is when the planned compaction is due, in Unix milliseconds.
	compactAt int64
	// heldUntil is the earliest time at which a newly planned compaction may be due; see runHold.
	heldUntil int64
}

// compactAutomatically plans or makes a compaction after a write or in a sweep. The write's revision must be complete.
func (e *etcd) compactAutomatically() {
	if e.KeepRevisions == 0 {
		e.retention = retention{}
		return
	}
	oldestKept := e.revision - e.KeepRevisions
	switch {
	case e.isShortOfSpace():
		e.compacted = max(e.compacted, oldestKept)
		e.compactTo = 0
	case e.compactAt <= e.now:
		// KeepRevisions may have been raised since the plan.
		e.compacted = max(e.compacted, min(e.compactTo, oldestKept))
		e.compactTo = 0
	}
	e.planSweep()
	if e.compactTo == 0 && oldestKept-e.compacted > e.KeepRevisions/retentionSlack {
		e.compactTo = oldestKept
		e.compactAt = max(e.heldUntil, e.now+compactAfterMs)
	}
}

// sweepAfterWrite lets a write remove more history than it has added. Sweeps alone usually run ten times a second, and
// could fall behind a busy writer. An etcd that is short of space does so even if only its clients compact it, because
// they expect to write again as soon as they have compacted.
func (e *etcd) sweepAfterWrite(changeCount, addedBytes int) {
	if e.isShortOfSpace() {
		e.hurrySweep()
	} else if e.KeepRevisions == 0 {
		return
	}
	e.sweepHistory(sweptChangesMax+2*changeCount, max(sweptBytesMax, 2*addedBytes))
}

func (e *etcd) isShortOfSpace() bool {
	return e.isFullerThan(tightPercent) && e.MaxBytes-int64(e.tables.Bytes()) < tightRequests*e.MaxRequestBytes
}

func (e *etcd) isFullerThan(percent float64) bool {
	return float64(e.tables.Bytes()) > percent/100*float64(e.MaxBytes)
}

// HeldRevision is the revision of a long read.
type HeldRevision struct{ Revision int64 }

// runHold keeps a revision readable for HoldMs, unless the etcd runs short of space. It lowers the planned compaction to
// that revision, and delays the next one until the reader has had time to lower it too. It does not postpone the planned
// compaction, because overlapping reads would do so forever.
func (e *etcd) runHold(q *HeldRevision) (*Nothing, error) {
	if e.KeepRevisions != 0 {
		e.compactTo = min(e.compactTo, q.Revision)
		e.heldUntil = e.now + HoldMs
	}
	return new(Nothing), nil
}
