package multiraft

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Changes lists the groups whose status may have changed. With it, a node can report on thousands of groups without reading
// the status of the idle ones.
type Changes struct {
	// Led describes the changed groups that this node leads.
	Led []GroupStatus
	// Others lists the changed groups that this node does not lead, or no longer has a replica of.
	Others []raft.GroupID
	// Running is the total number of replicas on this node.
	Running int
}

// trackingTimeout is the minimum time for which workers keep tracking changes after a call to Changes.
const trackingTimeout = time.Minute

// changeTracker records which replicas of a worker have been active since the last call to Changes.
type changeTracker struct {
	enabled bool
	// lastCall is when Changes was last called.
	lastCall time.Time
	replicas []*replica
	// removed lists the groups whose replicas have been removed since lastCall.
	removed []raft.GroupID
}

// Changes returns the groups that may have changed since the last call, or all groups if includeAll is true. Sleeping
// groups add nothing to its cost.
//
// If ok is false, the next call must set includeAll. That happens if a worker has stopped or is stuck. Without
// includeAll, it also happens on the first call, and may happen if the last call was more than trackingTimeout ago.
//
// Changes must not be called concurrently. Like Status, it waits for the workers.
func (h *Host) Changes(includeAll bool) (c Changes, ok bool) {
	for _, w := range h.workers {
		workerChanges, ok := ask(w, func() *Changes { return w.changes(includeAll) })
		if !ok || workerChanges == nil {
			return Changes{}, false
		}
		c.Led = append(c.Led, workerChanges.Led...)
		c.Others = append(c.Others, workerChanges.Others...)
		c.Running += workerChanges.Running
	}
	return c, true
}

func (w *worker) changes(includeAll bool) *Changes {
	if !w.tracker.enabled && !includeAll {
		return nil
	}
	w.tracker.enabled = true
	w.tracker.lastCall = w.now
	if includeAll {
		for _, r := range w.groups {
			w.noteChange(r)
		}
	}
	changed, removed := w.tracker.replicas, w.tracker.removed
	w.tracker.replicas = nil
	w.tracker.removed = nil
	c := &Changes{Running: len(w.groups)}
	for _, id := range removed {
		// Skip a group that has since got a new replica on this node.
		if w.groups[id] == nil {
			c.Others = append(c.Others, id)
		}
	}
	for _, r := range changed {
		r.tracked = false
		switch {
		case r.phase == gone:
			// The loop above has handled removed replicas.
		case r.core.Role() != raft.Leader:
			c.Others = append(c.Others, r.key.Group)
		default:
			s := r.status()
			if s.Asleep && !s.HasQuorum {
				// Report the group again next time, because no event marks the return of a node that was only briefly
				// absent.
				w.noteChange(r)
			}
			c.Led = append(c.Led, s)
		}
	}
	return c
}

// noteChange adds r to what Changes returns next.
func (w *worker) noteChange(r *replica) {
	if w.tracker.enabled && !r.tracked {
		r.tracked = true
		w.tracker.replicas = append(w.tracker.replicas, r)
	}
}

// noteRemoval records that r has been removed. The list of removals could grow without bound, so tracking is turned off
// if Changes has not been called for trackingTimeout.
func (w *worker) noteRemoval(r *replica) {
	if w.now.Sub(w.tracker.lastCall) < trackingTimeout {
		w.tracker.removed = append(w.tracker.removed, r.key.Group)
		w.tracker.replicas = slices.DeleteFunc(w.tracker.replicas, func(other *replica) bool { return other == r })
		return
	}
	for _, other := range w.tracker.replicas {
		other.tracked = false
	}
	w.tracker = changeTracker{}
}
