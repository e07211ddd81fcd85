package views

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"time"
)

const (
	// Lease is how long a node keeps a view that is neither read nor renewed.
	Lease = 30 * time.Second
	// holdTimeMax is how long a view may wait for its cut.
	holdTimeMax = 5 * time.Second
	// A view is not dropped for the disk before diskAgeMin, because it cannot have kept much by then. After one was dropped,
	// the store has diskPause to delete the files and to report that.
	diskAgeMin = 2 * time.Second
	diskPause  = 500 * time.Millisecond
)

// The reasons for which a table drops a view.
var (
	errUnknown  = errors.New("it has restarted, or has not heard of the view for 30 seconds")
	errReleased = errors.New("its client has released it")
	errTooSlow  = errors.New("it took too long to open")
	errMemory   = errors.New("views took more than an eighth of its memory, and those of this user took the most")
	errDisk     = errors.New("its disk has no room for the old files that the view kept")
)

// ErrTooMany refuses a new view.
var ErrTooMany = errors.New("the user has too many open views")

// ID is the random number by which a client names a view. Whoever knows it may use the view, with their own rights.
type ID uint64

// Table has the views of a node. The zero value is ready for use, once it has a budget.
type Table struct {
	// mu guards the fields below. It comes before the mutex of a holder.
	mu          sync.Mutex
	budgetBytes int
	views       map[ID]*view
	// partsOf counts the parts of each user, and partCount those of all.
	partsOf   map[string]int
	partCount int
	// opened counts the views so far.
	opened uint64
	// diskDropAt is when a view was last dropped for the disk.
	diskDropAt time.Time
	stats      Stats
	// closed is set by Close.
	closed error
}

// view is a view on one node. A dropped one stays until its lease ends, so that its client learns the reason.
type view struct {
	user string
	// number orders the views by age.
	number           uint64
	openedAt, usedAt time.Time
	parts            []groupPart
	// err is why the view was dropped.
	err error
}

type groupPart struct {
	group uint64
	*Part
}

// Stats describes the views of a node, as of the last Sweep.
type Stats struct {
	Views int
	Bytes int
	// OldestAge and OldestUser describe the oldest view.
	OldestAge  time.Duration
	OldestUser string
	// Dropped counts the views that were dropped for memory or disk space since the start.
	Dropped uint64
}

// SetBudget sets the memory that all views may take.
func (t *Table) SetBudget(bytes int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.budgetBytes = bytes
}

// Hold describes a new part.
type Hold struct {
	View  ID
	User  string
	Group uint64
	Scope Scope
}

// Hold returns the part of a view in a group, and begins it if necessary. The error is ErrTooMany or a LostError.
func (t *Table) Hold(now time.Time, holder *Holder, h Hold) (*Part, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed != nil {
		return nil, t.closed
	}
	v := t.views[h.View]
	if v == nil {
		// A user gets half of the room that the others have left, so there is always some for the next one.
		own := t.partsOf[h.User]
		if room := t.budgetBytes/partBytes - (t.partCount - own); 2*own >= room {
			return nil, ErrTooMany
		}
		if t.views == nil {
			t.views, t.partsOf = make(map[ID]*view), make(map[string]int)
		}
		t.opened++
		v = &view{user: h.User, number: t.opened, openedAt: now}
		t.views[h.View] = v
	}
	v.usedAt = now
	p := v.part(h.Group)
	if p == nil && v.err == nil {
		p = holder.newPart(h.Scope)
		v.parts = append(v.parts, groupPart{h.Group, p})
		t.countParts(v.user, 1)
	}
	return p, v.err
}

func (t *Table) countParts(user string, delta int) {
	t.partCount += delta
	if t.partsOf[user] += delta; t.partsOf[user] == 0 {
		delete(t.partsOf, user)
	}
}

func (v *view) part(group uint64) *Part {
	if i := slices.IndexFunc(v.parts, func(p groupPart) bool { return p.group == group }); i >= 0 {
		return v.parts[i].Part
	}
	return nil
}

// Find returns the part of a view in a group, and renews the view. The error is a LostError.
func (t *Table) Find(now time.Time, id ID, group uint64) (*Part, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.views[id]
	if v == nil {
		return nil, LostError{errUnknown}
	}
	v.usedAt = now
	if p := v.part(group); p != nil {
		return p, nil
	}
	return nil, cmp.Or[error](v.err, LostError{errUnknown})
}

// Renew extends the lease of a view.
func (t *Table) Renew(now time.Time, id ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.views[id]; v != nil {
		v.usedAt = now
	}
}

// Release ends a view.
func (t *Table) Release(id ID) {
	t.update(func(d *drops) {
		if v := t.views[id]; v != nil {
			t.drop(d, v, errReleased)
			delete(t.views, id)
		}
	})
}

// Close drops all views, and refuses new ones.
func (t *Table) Close(reason error) {
	t.update(func(d *drops) {
		t.closed = LostError{reason}
		for _, v := range t.byAge() {
			t.drop(d, v, reason)
		}
	})
}

// DropPartsOf drops what views have of one replica, even if it is ready.
func (t *Table) DropPartsOf(holder *Holder, reason error) {
	t.update(func(d *drops) {
		for _, v := range t.byAge() {
			for _, p := range v.parts {
				if p.holder == holder {
					*d = append(*d, droppedPart{p.Part, reason})
				}
			}
		}
	})
}

// drops lists the parts to drop once the table's mutex is released, because that runs callbacks.
type drops []droppedPart

type droppedPart struct {
	part   *Part
	reason error
}

func (t *Table) update(change func(*drops)) {
	var d drops
	t.mu.Lock()
	change(&d)
	t.mu.Unlock()
	for _, dropped := range d {
		dropped.part.drop(dropped.reason)
	}
}

func (t *Table) drop(d *drops, v *view, reason error) {
	for _, p := range v.parts {
		*d = append(*d, droppedPart{p.Part, reason})
	}
	t.countParts(v.user, -len(v.parts))
	v.parts, v.err = nil, LostError{reason}
}

// byAge returns the views that have parts, the oldest first.
func (t *Table) byAge() (views []*view) {
	for _, v := range t.views {
		if len(v.parts) > 0 {
			views = append(views, v)
		}
	}
	slices.SortFunc(views, func(a, b *view) int { return cmp.Compare(a.number, b.number) })
	return views
}

// Sweep drops the views that are unused or cost too much. It must be called several times a second as long as it returns
// true, and after Hold. lacksDisk reports whether views keep too many old files.
func (t *Table) Sweep(now time.Time, lacksDisk func() bool) (hasViews bool) {
	t.update(func(d *drops) {
		for _, v := range t.byAge() {
			switch {
			case now.Sub(v.usedAt) > Lease:
				t.drop(d, v, errUnknown)
			case now.Sub(v.openedAt) > Lease:
				*d = append(*d, v.partsBefore(ready)...)
			case now.Sub(v.openedAt) > holdTimeMax:
				*d = append(*d, v.partsBefore(cut)...)
			}
		}
		for id, v := range t.views {
			if now.Sub(v.usedAt) > Lease {
				delete(t.views, id)
			}
		}
		t.keepWithinMemory(d)
		views := t.byAge()
		if len(views) > 0 && now.Sub(views[0].openedAt) > diskAgeMin && now.Sub(t.diskDropAt) > diskPause && lacksDisk() {
			t.drop(d, views[0], errDisk)
			t.diskDropAt, views = now, views[1:]
			t.stats.Dropped++
		}
		t.stats.Views, t.stats.OldestAge, t.stats.OldestUser = len(views), 0, ""
		if len(views) > 0 {
			t.stats.OldestAge, t.stats.OldestUser = now.Sub(views[0].openedAt), views[0].user
		}
		hasViews = len(t.views) > 0
	})
	return hasViews
}

// partsBefore returns the parts that have not reached a phase. The view's other parts stay: a follower that has missed the
// cut of one group may lead another.
func (v *view) partsBefore(phase phase) (late drops) {
	for _, p := range v.parts {
		p.holder.mu.Lock()
		if p.phase < phase {
			late = append(late, droppedPart{p.Part, errTooSlow})
		}
		p.holder.mu.Unlock()
	}
	return late
}

// Stats returns the figures of the last Sweep.
func (t *Table) Stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.stats
}
