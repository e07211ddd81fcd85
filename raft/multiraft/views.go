package multiraft

import (
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Views are limited, because each one pins write buffers and files of the state store. A view is normally released
// within a second. That for a snapshot lasts until the witnesses have read the state once.
const (
	// viewIdleMax is how long a view is kept if nobody reads it.
	viewIdleMax = time.Minute
	// viewsMax and replicaViewsMax limit the views of a host and of one replica. Beyond them, the view that has been
	// idle for longest is closed.
	viewsMax        = 128
	replicaViewsMax = 8
)

// views holds the read-only snapshots (views) that this host's replicas keep of their state at checkpoints. A checkpoint is
// a log entry at which all replicas of a group open a view, so that they can be compared and repaired at the same index.
type views struct {
	// unclosed counts the views that are being opened or are not closed yet.
	unclosed sync.WaitGroup

	// mu guards the fields below and those of each keptView.
	mu     sync.Mutex
	kept   []*keptView
	closed bool
}

type keptView struct {
	id       transport.Checkpoint
	view     *statestore.View
	openedAt time.Time
	lastUsed time.Time
	// borrowed is true while a reader uses the view. If the view is dropped meanwhile, that reader closes it.
	borrowed bool
}

// add calls the function openView and keeps the view that it returns, unless that is nil. It does nothing if the
// checkpoint already has a view.
func (vs *views) add(id transport.Checkpoint, now time.Time, openView func() *statestore.View) {
	vs.mu.Lock()
	if vs.closed || vs.find(id) != nil {
		vs.mu.Unlock()
		return
	}
	evicted := vs.toEvict(id.Replica)
	added := &keptView{id: id, openedAt: now, lastUsed: now, borrowed: true}
	vs.kept = append(vs.kept, added)
	vs.unclosed.Add(1)
	vs.mu.Unlock()

	added.view = openView()
	vs.drop(func(v *keptView) bool {
		hasFailed := v == added && added.view == nil
		return v == evicted || hasFailed
	})
	vs.release(added, now)
}

// find returns the view of a checkpoint, or nil. The caller holds mu.
func (vs *views) find(id transport.Checkpoint) *keptView {
	if i := slices.IndexFunc(vs.kept, func(v *keptView) bool { return v.id == id }); i >= 0 {
		return vs.kept[i]
	}
	return nil
}

// toEvict returns the view that must be evicted before a replica can add another, or nil. The caller holds mu.
func (vs *views) toEvict(key raft.ReplicaKey) *keptView {
	byLastUse := func(a, b *keptView) int { return a.lastUsed.Compare(b.lastUsed) }
	replicaViews := slices.DeleteFunc(slices.Clone(vs.kept), func(v *keptView) bool { return v.id.Replica != key })
	switch {
	case len(replicaViews) >= replicaViewsMax:
		return slices.MinFunc(replicaViews, byLastUse)
	case len(vs.kept) >= viewsMax:
		return slices.MinFunc(vs.kept, byLastUse)
	}
	return nil
}

// borrow reserves a view until the caller calls the method release. It returns nil if the view does not exist or is
// already borrowed.
func (vs *views) borrow(id transport.Checkpoint) (v *keptView, exists bool) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	v = vs.find(id)
	if v == nil || v.borrowed {
		return nil, v != nil
	}
	v.borrowed = true
	return v, true
}

func (vs *views) release(v *keptView, now time.Time) {
	vs.mu.Lock()
	v.borrowed = false
	v.lastUsed = now
	dropped := !slices.Contains(vs.kept, v)
	vs.mu.Unlock()
	if dropped {
		vs.closeView(v)
	}
}

// drop closes the views that match, and reports whether there were any.
func (vs *views) drop(match func(*keptView) bool) (existed bool) {
	var idle []*keptView
	vs.mu.Lock()
	vs.kept = slices.DeleteFunc(vs.kept, func(v *keptView) bool {
		if !match(v) {
			return false
		}
		existed = true
		if !v.borrowed {
			idle = append(idle, v)
		}
		return true
	})
	vs.mu.Unlock()
	for _, v := range idle {
		vs.closeView(v)
	}
	return existed
}

func (vs *views) closeView(v *keptView) {
	if v.view != nil {
		// Any error has already been reported to the view's readers.
		_ = v.view.Close()
	}
	vs.unclosed.Done()
}

// dropReplica closes the views of a replica whose state is replaced or deleted.
func (vs *views) dropReplica(key raft.ReplicaKey) {
	vs.drop(func(v *keptView) bool { return v.id.Replica == key })
}

// dropIdle closes the views that nobody reads. If the disk needs the files that views keep, it also closes old ones that are
// in use. Another witness then takes over.
func (vs *views) dropIdle(now time.Time, needsFiles bool) {
	vs.drop(func(v *keptView) bool {
		return (!v.borrowed && now.Sub(v.lastUsed) > viewIdleMax) || (needsFiles && now.Sub(v.openedAt) > viewIdleMax)
	})
}

// close closes all views, and waits for their readers.
func (vs *views) close() {
	vs.mu.Lock()
	vs.closed = true
	vs.mu.Unlock()
	vs.drop(func(*keptView) bool { return true })
	vs.unclosed.Wait()
}
