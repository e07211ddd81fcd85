package multiraft

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// trimmer deletes the part of the log that is not needed any more, and flushes the state store. One
// goroutine runs its turns.
type trimmer struct {
	h        *Host
	unsynced atomic.Int64 // start of the first batch since the last flush, unix ns; 0: none
	flushed  atomic.Bool  // the state store has made something durable since the last turn
	full     atomic.Bool  // see Host.SpareRoom

	kept       atomic.Pointer[keptLogs] // for archives; nil: nothing
	archiveMax atomic.Int64             // see Host.ArchiveLogMax

	wake    chan struct{}
	stop    chan struct{}
	stopped chan struct{}

	// Only trim uses these.
	looked  time.Time
	rest    time.Duration // pause before the next look, unless the state store has flushed
	held    bool          // the last look has kept log that only a member or an archive needs
	durable map[raft.ReplicaKey]raft.Index

	mu      sync.Mutex // guards all below
	trusted []raft.ReplicaKey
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
	signal(h.trimmer.wake)
}

// keepBytesFull replaces Limits.LogKeepBytes while the disk is nearly full.
const keepBytesFull = 32 << 20

// SpareRoom tells the host whether the disk is nearly full. The host then keeps less log for
// lagging members, which may need a snapshot instead.
func (h *Host) SpareRoom(full bool) { h.trimmer.full.Store(full) }

// noteApply records that a batch was applied and is not flushed yet.
func (t *trimmer) noteApply(at time.Time) {
	if t.unsynced.Load() == 0 {
		t.unsynced.CompareAndSwap(0, at.UnixNano())
	}
}

// noteTrusted records that a suspect replica has been caught up.
func (t *trimmer) noteTrusted(key raft.ReplicaKey) {
	t.mu.Lock()
	t.trusted = append(t.trusted, key)
	t.mu.Unlock()
	signal(t.wake)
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
		t.h.sends.startDue()
	}
}

func (t *trimmer) close() {
	close(t.stop)
	if !t.h.opts.Manual {
		<-t.stopped
	}
}

// trimRest is the pause between two looks at all logs, as a multiple of the time that the last one
// took. trimRestMax is its limit. Without the pause, ten thousand idle logs would keep a node busy.
const (
	trimRest    = 2000
	trimRestMax = time.Minute
)

// trim flushes the state store if it is time, and checks which logs can be cut.
func (t *trimmer) trim() {
	now := t.h.now()
	t.clearSuspects()
	t.h.views.dropIdle(now)
	t.flushIfOld(now)
	flushed := t.flushed.Swap(false)
	if flushed {
		t.learnDurable()
	}
	if !flushed && now.Sub(t.looked) < max(t.h.opts.Timing.TrimEvery, t.rest) {
		return
	}
	t.looked = now
	defer func() { t.rest = min(trimRest*t.h.now().Sub(now), trimRestMax) }()
	sizes := t.h.opts.Log.Sizes()
	t.h.limitHaltedLogs(sizes)
	keep, archives := t.h.opts.Limits.LogKeepBytes, t.archiveMax.Load()
	if t.full.Load() {
		keep, archives = min(keep, keepBytesFull), 0
	}
	over := total(sizes) > keep
	if !flushed && !over && !t.held {
		return
	}
	uses := t.collect(sizes)
	cuts, over := planCuts(uses, keep, archives)
	t.held = holdsBack(uses)
	t.cut(cuts)
	if over {
		t.flush()
	}
}

func total(sizes map[raft.ReplicaKey]int64) (sum int64) {
	for _, size := range sizes {
		sum += size
	}
	return sum
}

// holdsBack reports whether any log is kept only because a member or an archive needs it.
func holdsBack(uses []logUse) bool {
	for _, u := range uses {
		if min(u.needed, u.pinned) <= u.durable || u.archive != 0 && u.archive <= u.durable {
			return true
		}
	}
	return false
}

func (t *trimmer) clearSuspects() {
	t.mu.Lock()
	trusted := t.trusted
	t.trusted = nil
	t.mu.Unlock()
	for _, key := range trusted {
		if err := t.h.opts.Log.ClearSuspect(key); err != nil {
			t.h.log.Warn("could not clear the suspect mark of a replica", "group", key.Group, "replica", key.Replica, "err", err)
			continue
		}
		t.h.log.Info("replica has been caught up and is no longer suspect", "group", key.Group, "replica", key.Replica)
	}
}

func (t *trimmer) flushIfOld(now time.Time) {
	since := t.unsynced.Load()
	if since != 0 && now.Sub(time.Unix(0, since)) >= flushAge(t.h.opts.Timing.FlushAfter, t.h.opts.Self) {
		t.flush()
	}
}

// flushAge is up to a quarter less than limit, and differs between nodes. Replicas get the same entries at the same
// time. If they also flushed together, no majority would be left that answers quickly.
func flushAge(limit time.Duration, node raft.NodeID) time.Duration {
	const steps, stride = 16, 5 // neighbouring IDs are far apart
	return limit - limit/4*time.Duration(node*stride%steps)/steps
}

// flush starts a flush of the state store, unless nothing was applied since the last one.
func (t *trimmer) flush() {
	if t.unsynced.Swap(0) == 0 {
		return
	}
	t.h.stats.flushes.Add(1)
	if err := t.h.opts.States.AsyncFlush(); err != nil {
		t.h.log.Warn("could not start a flush of the state store", "err", err) // the store calls its OnFatal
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
				if size := sizes[r.key]; size > 0 && !r.recordless {
					uses = append(uses, r.logUse(size, t.durable[r.key]))
				}
			}
		})
	}
	return uses
}

func (r *replica) logUse(size int64, durable raft.Index) logUse {
	core := r.core.Status()
	u := logUse{key: r.key, bytes: size, durable: durable, first: core.First, last: core.Last}
	u.needed, u.pinned = u.last+1, r.pinned(&core)
	if core.Role != raft.Leader && u.last >= u.first {
		entries := float64(u.last-u.first+1) * min(1, float64(r.worker.h.opts.Limits.FollowerKeepBytes)/float64(size))
		u.needed -= raft.Index(entries)
	}
	if core.NeededFrom != 0 {
		u.needed = min(u.needed, core.NeededFrom)
	}
	if r.worker.h.now().Before(r.keepAllUntil) {
		u.needed = min(u.needed, u.first)
	}
	u.needed = r.copied.first(r.worker.h.now(), u.needed)
	if first := r.worker.h.trimmer.kept.Load().needed(r.key.Group, u.first, r.worker.h.now()); first <= u.last {
		u.archive = first
	}
	return u
}

// cut deletes parts of the logs. The workers do it between steps of their cores.
func (t *trimmer) cut(cuts []cut) {
	memberships := make([]raft.Membership, len(cuts))
	for i, c := range cuts {
		_, _, memberships[i], _ = t.h.opts.States.Replica(c.key).Applied() // After an error, the log keeps none.
	}
	for _, w := range t.h.workers {
		w.run(func() {
			for i, c := range cuts {
				if r := w.groups[c.key.Group]; r != nil && r.key == c.key {
					t.compact(c, memberships[i])
					t.h.stats.logCuts.Add(1)
				}
			}
		})
	}
}

// membershipKeeper is implemented by both stores of package logstore.
type membershipKeeper interface {
	CompactKeeping(raft.ReplicaKey, raft.Index, raft.Membership)
}

// compact cuts a log, and leaves a copy of the applied membership there. A replica needs it to take part in elections if
// its applied record becomes unreadable. If the copy is newer than the cut, the log still has its entry.
func (t *trimmer) compact(c cut, applied raft.Membership) {
	if log, ok := t.h.opts.Log.(membershipKeeper); ok {
		log.CompactKeeping(c.key, c.through, applied)
	} else {
		t.h.opts.Log.Compact(c.key, c.through)
	}
}

// pinned returns the first entry that a member needs after a snapshot, whether the snapshot is
// being sent or has arrived. If there is none, it returns last+1. It also tells the core, and so the
// followers.
func (r *replica) pinned(core *raft.Status) raft.Index {
	const none = ^raft.Index(0)
	first := none
	if mark := r.worker.h.sends.lowestMark(r.key); mark != 0 {
		first = mark + 1
	}
	now := r.worker.h.now()
	kept := r.catchUps[:0]
	for _, c := range r.catchUps {
		has, ok := c.has(core)
		if !ok || !c.update(core.Last-has, now, r.worker.h.trimmer.full.Load()) {
			continue
		}
		kept = append(kept, c)
		first = min(first, has+1)
	}
	r.catchUps = kept
	if r.phase == running {
		r.core.KeepFrom(first)
	}
	return min(first, core.Last+1)
}
