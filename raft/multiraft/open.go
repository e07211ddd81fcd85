package multiraft

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Open starts the host without replicas; Start adds them. It removes the state of replicas that the
// log store does not know any more.
func Open(opts Options) (*Host, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	h := &Host{opts: opts, log: opts.Logger, lifecycle: newLifecycle(), patches: newPatches()}
	h.ForNode = nodeHost{h}
	h.rand.rand = opts.Rand
	if err := h.reconcileStores(); err != nil {
		return nil, err
	}
	h.appliers = newAppliers(h, opts.Appliers)
	h.snapshotSender = newSnapshotSender(h)
	h.trimmer = newTrimmer(h)
	h.watchdog = newWatchdog(h)
	h.watchdog.watchLog(&h.logActivity)
	for i := range opts.Workers {
		w := newWorker(h)
		h.workers = append(h.workers, w)
		h.watchdog.watch(fmt.Sprintf("worker %d", i), &w.activity, 1 /* factor of the time limit */)
	}
	for i := range h.appliers.activities {
		h.watchdog.watch(fmt.Sprintf("applier %d", i), &h.appliers.activities[i], diskFactor)
	}
	if !opts.Manual {
		h.run()
	}
	return h, nil
}

// run starts the host's goroutines.
func (h *Host) run() {
	for i, w := range h.workers {
		h.startPart(fmt.Sprintf("worker %d", i), w.loop)
	}
	h.appliers.start()
	h.trimmer.start()
	go h.watchdog.loop()
}

// reconcileStores compares the state store with the log store at startup. It deletes the state of replicas that the log
// store does not know, which an interrupted Remove has left behind. If a state is ahead of its log and does not come
// from a snapshot, the log has lost entries, and all replicas become suspect. A state whose applied index is unreadable
// proves nothing about the log.
func (h *Host) reconcileStores() error {
	for _, record := range h.opts.Log.Replicas() {
		h.lifecycle.recorded[record.ID] = record.First
	}
	applied := make(map[raft.ReplicaKey]raft.Index)
	if err := h.opts.States.EachApplied(func(key raft.ReplicaKey, index raft.Index) { applied[key] = index }); err != nil {
		return err
	}
	if store, ok := h.opts.States.(interface{ Damaged() []raft.ReplicaKey }); ok {
		for _, key := range store.Damaged() {
			if _, listed := applied[key]; !listed {
				// The applied index is unreadable, but the state may still be a leftover that must be deleted.
				applied[key] = 0
			}
		}
	}
	logLost := false
	for key, index := range applied {
		state := h.opts.States.Replica(key)
		if _, known := h.lifecycle.recorded[key]; !known {
			h.log.Info("deleting leftover state of a removed replica", "group", key.Group, "replica", key.Replica)
			if err := state.Destroy(); statestore.IsDamage(err) || errors.Is(err, statestore.ErrNoRoom) {
				h.log.Warn("could not delete leftover state beside damaged data; the next start tries again", "err", err)
			} else if err != nil {
				return err
			}
			continue
		}
		if index <= h.opts.Log.Reader(key).LastIndex() {
			continue
		}
		_, isFromSnapshot, err := state.SnapshotMark()
		if err != nil && !statestore.IsDamage(err) {
			return err
		}
		logLost = logLost || !isFromSnapshot
	}
	if logLost {
		h.log.Warn("the log has lost entries: the state is ahead of it. All replicas are suspect and do not vote until leaders have caught them up")
		return h.opts.Log.MarkSuspect()
	}
	return nil
}

// RunOnce runs each component of the host once. It is for hosts with Options.Manual. It returns false if there is
// nothing left to do until time passes or new input arrives.
func (h *Host) RunOnce() (more bool) {
	for _, w := range h.workers {
		w.turn()
	}
	for r := h.appliers.next(false /* block */); r != nil; r = h.appliers.next(false /* block */) {
		h.appliers.applyNext(r, &h.scratch, &h.appliers.activities[0])
	}
	h.snapshotSender.runManual()
	h.trimmer.trim()
	h.watchdog.checkManual()
	return h.Pending()
}

// Pending reports whether there is work for RunOnce.
func (h *Host) Pending() bool {
	for _, w := range h.workers {
		if w.inbox.hasInput() || len(w.touched) > 0 {
			return true
		}
	}
	return false
}

// Close stops the host. Unfinished proposals and reads end with ErrUnknown or ErrStopped. The
// caller must close the transport before this call, and the stores after it.
func (h *Host) Close() {
	h.lifecycle.close()
	h.snapshotSender.close()
	h.patches.close(!h.opts.Manual)
	for _, w := range h.workers {
		w.requestStop()
		<-w.stopped
	}
	h.appliers.close()
	h.views.close()
	h.trimmer.close()
	h.watchdog.close()
}
