package multiraft

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// trimmer compacts the Raft logs of a node, in one background goroutine. An entry may be deleted only after the state store
// has flushed its effects, so the trimmer also starts flushes. Within limits, it keeps entries for lagging members and for
// archives (continuous backups).
type trimmer struct {
	h *Host
	// unflushedSince is the start of the oldest unflushed batch in Unix nanoseconds, or 0 if there is none.
	unflushedSince atomic.Int64
	// flushed is true if the state store has flushed since the last call to the method trim.
	flushed atomic.Bool
	// diskFull is true while the disk is nearly full; see Host.SpareRoom.
	diskFull atomic.Bool

	// archiveNeeds describes the entries that archives need. It is nil until Host.KeepLogs is called.
	archiveNeeds atomic.Pointer[keptLogs]
	// archiveMax is the limit set by Host.ArchiveLogMax.
	archiveMax atomic.Int64

	wake    chan struct{}
	stop    chan struct{}
	stopped chan struct{}

	// Only the method trim uses the fields from lastScan to durable.

	lastScan time.Time
	// scanPause is the pause before the next scan of all logs. A flush ends it early.
	scanPause time.Duration
	// retaining is true if the last scan retained entries that only a member or an archive needs.
	retaining bool
	// durable maps each replica to the last entry whose effects the state store has flushed.
	durable map[raft.ReplicaKey]raft.Index

	// mu guards caughtUp, which lists the replicas that had lost log entries (were suspect), and that a leader has repaired.
	// Their mark in the log store is still to be cleared.
	mu       sync.Mutex
	caughtUp []raft.ReplicaKey
}

func newTrimmer(h *Host) *trimmer {
	t := &trimmer{
		h:       h,
		wake:    make(chan struct{}, 1),
		stop:    make(chan struct{}),
		stopped: make(chan struct{}),
		durable: make(map[raft.ReplicaKey]raft.Index),
	}
	t.archiveMax.Store(h.opts.Limits.LogKeepBytes)
	return t
}

// Flushed must be called when the state store has made something durable. It does not block.
func (h *Host) Flushed() {
	h.trimmer.flushed.Store(true)
	wakeup.Send(h.trimmer.wake)
}

// keepBytesFull replaces Limits.LogKeepBytes while the disk is nearly full.
const keepBytesFull = 32 << 20

// SpareRoom tells the host whether it must save space because the disk is nearly full. If so, the host keeps no log
// for archives, and less for lagging members, which may then need a snapshot.
func (h *Host) SpareRoom(full bool) { h.trimmer.diskFull.Store(full) }

// noteApply records that a batch was applied and is not flushed yet.
func (t *trimmer) noteApply(start time.Time) {
	if t.unflushedSince.Load() == 0 {
		t.unflushedSince.CompareAndSwap(0, start.UnixNano())
	}
}

// noteLogRepaired records that a suspect replica has been caught up.
func (t *trimmer) noteLogRepaired(key raft.ReplicaKey) {
	t.mu.Lock()
	t.caughtUp = append(t.caughtUp, key)
	t.mu.Unlock()
	wakeup.Send(t.wake)
}

func (t *trimmer) start() { go t.loop() }

func (t *trimmer) loop() {
	defer close(t.stopped)
	ticker := time.NewTicker(t.h.opts.Timing.TrimEvery)
	defer ticker.Stop()
	for {
		select {
		case <-t.wake:
		case <-ticker.C:
		case <-t.stop:
			return
		}
		t.trim()
		t.h.snapshotSender.startDue()
	}
}

func (t *trimmer) close() {
	close(t.stop)
	if !t.h.opts.Manual {
		<-t.stopped
	}
}

// The pause between two scans of all logs is scanPauseFactor times the duration of the last scan, but at most
// scanPauseMax. Without the pause, ten thousand idle logs would keep a node busy.
const (
	scanPauseFactor = 2000
	scanPauseMax    = time.Minute
)

// trim flushes the state store if that is due, and compacts the logs as far as possible.
func (t *trimmer) trim() {
	now := t.h.now()
	t.clearSuspects()
	// A full disk alone is no reason, or a cluster that grows because it is full could confirm no large snapshot.
	t.h.views.dropIdle(now, t.diskFull.Load() && t.h.pinsTooMuch())
	t.flushIfOld(now)
	flushed := t.flushed.Swap(false)
	if flushed {
		t.learnDurable()
	}
	if !flushed && now.Sub(t.lastScan) < max(t.h.opts.Timing.TrimEvery, t.scanPause) {
		return
	}
	t.lastScan = now
	defer func() { t.scanPause = min(scanPauseFactor*t.h.now().Sub(now), scanPauseMax) }()
	sizes := t.h.opts.Log.Sizes()
	t.h.limitHaltedLogs(sizes)
	t.h.snapshotSender.limitParkedLogs(sizes, t.diskFull.Load())
	keepBytes := t.h.opts.Limits.LogKeepBytes
	archiveBytes := t.archiveMax.Load()
	if t.diskFull.Load() {
		keepBytes = min(keepBytes, keepBytesFull)
		archiveBytes = 0
	}
	overBudget := totalBytes(sizes) > keepBytes
	if !flushed && !overBudget && !t.retaining {
		return
	}
	uses := t.collect(sizes)
	compactions, overBudget := planCompactions(uses, keepBytes, archiveBytes)
	t.retaining = retainsFlushedEntries(uses)
	t.compactAll(compactions)
	if overBudget {
		t.flush()
	}
}

func totalBytes(sizes map[raft.ReplicaKey]int64) (sum int64) {
	for _, size := range sizes {
		sum += size
	}
	return sum
}

// retainsFlushedEntries reports whether any log keeps entries that the state store has flushed, because a member or an
// archive needs them.
func retainsFlushedEntries(uses []logUse) bool {
	for _, u := range uses {
		forMember := min(u.needed, u.pinned) <= u.durable
		forArchive := u.archive != 0 && u.archive <= u.durable
		if forMember || forArchive {
			return true
		}
	}
	return false
}

func (t *trimmer) clearSuspects() {
	t.mu.Lock()
	caughtUp := t.caughtUp
	t.caughtUp = nil
	t.mu.Unlock()
	for _, key := range caughtUp {
		if err := t.h.opts.Log.ClearSuspect(key); err != nil {
			t.h.log.Warn("could not clear the suspect mark of a replica", "group", key.Group, "replica", key.Replica, "err", err)
			continue
		}
		t.h.log.Info("replica has been caught up and is no longer suspect", "group", key.Group, "replica", key.Replica)
	}
}

func (t *trimmer) flushIfOld(now time.Time) {
	since := t.unflushedSince.Load()
	if since != 0 && now.Sub(time.Unix(0, since)) >= flushAge(t.h.opts.Timing.FlushAfter, t.h.opts.Self) {
		t.flush()
	}
}

// flushAge returns the age of unflushed data at which a node flushes. It is between three quarters of the limit and the
// whole limit, and differs between nodes. Replicas get the same entries at the same time, and if they also flushed
// together, no majority would be left to respond quickly.
func flushAge(limit time.Duration, node raft.NodeID) time.Duration {
	// Multiplying by the stride gives consecutive node IDs very different ages.
	const steps, stride = 16, 5
	return limit - limit/4*time.Duration(node*stride%steps)/steps
}

// flush starts a flush of the state store, unless nothing was applied since the last one.
func (t *trimmer) flush() {
	if t.unflushedSince.Swap(0) == 0 {
		return
	}
	t.h.stats.flushes.Add(1)
	if err := t.h.opts.States.AsyncFlush(); err != nil {
		// A warning suffices, because the store reports a disk failure through its own OnFatal.
		t.h.log.Warn("could not start a flush of the state store", "err", err)
	}
}

func (t *trimmer) learnDurable() {
	err := t.h.opts.States.EachDurable(func(key raft.ReplicaKey, index raft.Index) { t.durable[key] = index })
	if err != nil {
		t.h.log.Warn("could not read the durable indexes of the state store", "err", err)
	}
}

// collect asks the workers which part of each log is needed.
func (t *trimmer) collect(sizes map[raft.ReplicaKey]int64) (uses []logUse) {
	for _, w := range t.h.workers {
		w.run(func() {
			for _, r := range w.sorted() {
				if size := sizes[r.key]; size > 0 && !r.appliedUnreadable {
					uses = append(uses, r.logUse(size, t.durable[r.key]))
				}
			}
		})
	}
	return uses
}

func (r *replica) logUse(size int64, durable raft.Index) logUse {
	status := r.core.Status()
	u := logUse{key: r.key, bytes: size, durable: durable, first: status.First, last: status.Last}
	u.needed = u.last + 1
	u.pinned = r.firstPinned(&status)
	if status.Role != raft.Leader && u.last >= u.first {
		marginEntries := float64(u.last-u.first+1) * min(1, float64(r.worker.h.opts.Limits.FollowerKeepBytes)/float64(size))
		u.needed -= raft.Index(marginEntries)
	}
	if status.NeededFrom != 0 {
		u.needed = min(u.needed, status.NeededFrom)
	}
	if r.worker.h.now().Before(r.keepAllUntil) {
		u.needed = min(u.needed, u.first)
	}
	u.needed = r.copied.firstNeeded(r.worker.h.now(), u.needed)
	if first := r.worker.h.trimmer.archiveNeeds.Load().firstNeeded(r.key.Group, u.first, r.worker.h.now()); first <= u.last {
		u.archive = first
	}
	return u
}

// compactAll carries out the planned compactions. It runs them on the workers, between steps of the cores.
func (t *trimmer) compactAll(compactions []compaction) {
	memberships := make([]raft.Membership, len(compactions))
	for i, c := range compactions {
		// On an error the membership is zero, and the log keeps no copy of it.
		_, _, memberships[i], _ = t.h.opts.States.Replica(c.key).Applied()
	}
	for _, w := range t.h.workers {
		w.run(func() {
			for i, c := range compactions {
				if r := w.groups[c.key.Group]; r != nil && r.key == c.key {
					t.compact(c, memberships[i])
					t.h.stats.logCuts.Add(1)
				}
			}
		})
	}
}

// compact compacts a log and stores the applied membership with it. The replica needs this copy for elections if the
// one in the state store becomes unreadable. The membership may be newer than c.through, in which case the log still
// has its entry.
func (t *trimmer) compact(c compaction, membership raft.Membership) {
	t.h.opts.Log.CompactKeeping(c.key, c.through, membership)
}

// firstPinned returns the first entry that a follower needs after a snapshot that it is receiving or has just received.
// If there is no such follower, it returns the last index of the log plus 1. It also passes the index to the core,
// which tells the followers.
func (r *replica) firstPinned(status *raft.Status) raft.Index {
	const none = ^raft.Index(0)
	first := none
	if mark := r.worker.h.snapshotSender.lowestMark(r.key); mark != 0 {
		first = mark + 1
	}
	first = r.catchUps.firstNeeded(first, status, r.worker.h.now(), r.worker.h.trimmer.diskFull.Load())
	if r.phase == running {
		r.core.KeepFrom(first)
	}
	return min(first, status.Last+1)
}
