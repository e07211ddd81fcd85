package views

import (
	"math"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// statesMax limits the states that a holder keeps. There is at most one for each millisecond. A cut that needs an older
// one is refused.
const statesMax = 1024

// Holder keeps the recent states of a replica while views are being opened. Set its fields before the first use.
type Holder struct {
	// Owner belongs to the caller.
	Owner any
	Store *statestore.Replica
	// Intents returns the unresolved intents, as of the last call of Committed or later.
	Intents func() []*machine.Intent

	// mu guards the fields below, and those of the parts.
	mu sync.Mutex
	// isApplying is true while a batch is being applied that has begun before there were parts. It may have entries of
	// several moments, and collects no resolutions.
	isApplying bool
	committed  position
	// parts has those that are neither ready nor lost.
	parts []*Part
	// states is in ascending order. The last one may still be the committed state.
	states []state
	// resolutions is in log order. trimmedCount is the number of earlier ones.
	resolutions  []*machine.Resolution
	trimmedCount int
	// committedResolutions is the number of those in resolutions whose batch is committed.
	committedResolutions int
	// callbacks are run when mu is released.
	callbacks []callback
}

type position struct {
	index  raft.Index
	moment int64
}

// state is the replica's last state before its moment rose to nextMoment.
type state struct {
	position
	nextMoment int64
	// time is the group time of the next entry. It is committed, so keys that have expired by then do not come back.
	time int64
	view *statestore.View
}

func (s state) close() { _ = s.view.Close() } // The view is never read, so it has no error.

type callback struct {
	done func(error)
	err  error
}

// BeginBatch must be called before the first entry of each batch. If it returns true, the batch must end after that entry,
// and collect its resolutions.
func (h *Holder) BeginBatch() (isHolding bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isApplying = len(h.parts) == 0
	return !h.isApplying
}

// Finish must be called before the commit of a batch for which BeginBatch has returned true.
func (h *Holder) Finish(end machine.BatchEnd) {
	h.update(func() {
		h.resolutions = append(h.resolutions, end.Resolutions...)
		if end.Moment == h.committed.moment || len(h.parts) == 0 {
			return
		}
		if view, err := h.Store.View(); err == nil { // Otherwise the cuts that need this state are refused.
			h.states = append(h.states, state{position: h.committed, nextMoment: end.Moment, time: end.Time, view: view})
		}
	})
}

// Committed must be called after each commit.
func (h *Holder) Committed(index raft.Index, moment int64) {
	h.update(func() {
		h.isApplying = false
		h.committed = position{index, moment}
		h.committedResolutions = len(h.resolutions)
	})
}

// Interrupt drops the parts that are not ready, because the replica skips entries or applies no more.
func (h *Holder) Interrupt(reason error) {
	h.update(func() {
		for _, p := range h.parts {
			p.lose(reason)
		}
		h.committedResolutions = len(h.resolutions)
	})
}

// newPart runs no callback. The part begins to hold with the next update.
func (h *Holder) newPart(scope Scope) *Part {
	p := &Part{holder: h, scope: scope}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.parts = append(h.parts, p)
	return p
}

// update makes a change, and draws its consequences.
func (h *Holder) update(change func()) {
	h.mu.Lock()
	change()
	if len(h.parts)+len(h.states)+len(h.resolutions) > 0 {
		for _, p := range h.parts {
			p.advance()
		}
		h.parts = slices.DeleteFunc(h.parts, func(p *Part) bool { return p.phase >= ready })
		h.trim()
	}
	callbacks := h.callbacks
	h.callbacks = nil
	h.mu.Unlock()
	for _, c := range callbacks {
		c.done(c.err)
	}
}

// trim drops the states that no cut can select, and the resolutions that are part of all others.
func (h *Holder) trim() {
	earliestCut := int64(math.MaxInt64)
	for _, p := range h.parts {
		if p.phase == holding || p.phase == cut {
			earliestCut = min(earliestCut, p.moment)
		}
	}
	for len(h.states) > 0 && (h.states[0].nextMoment <= earliestCut || len(h.states) > statesMax) {
		h.states[0].close()
		h.states[0] = state{}
		h.states = h.states[1:]
	}
	for h.committedResolutions > 0 && (len(h.states) == 0 || h.resolutions[0].Index <= h.states[0].index) {
		h.resolutions[0] = nil
		h.resolutions = h.resolutions[1:]
		h.committedResolutions--
		h.trimmedCount++
	}
}

// resolvedCount returns the number of committed resolutions so far. The others must not count yet: a part that has waited
// for one reports a moment that has to include it.
func (h *Holder) resolvedCount() int { return h.trimmedCount + h.committedResolutions }

func (h *Holder) resolution(number int) *machine.Resolution {
	return h.resolutions[number-h.trimmedCount]
}
