package multiraft

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// patchesMax limits the replicas of a host that are patched at the same time. The others wait.
const patchesMax = 4

var errNoLeader = errors.New("the group has no leader")

// patches tracks the goroutines that run patches. A patch repairs a replica by fetching only its unreadable ranges from
// other replicas.
type patches struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	// mu guards running. It is also held while ctx is canceled, so that no patch begins after the method close.
	mu      sync.Mutex
	running int
}

func newPatches() *patches {
	p := new(patches)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// begin returns true if another patch may run. The caller must then call end.
func (p *patches) begin() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running == patchesMax || p.ctx.Err() != nil {
		return false
	}
	p.running++
	p.wg.Add(1)
	return true
}

func (p *patches) end() {
	p.mu.Lock()
	p.running--
	p.mu.Unlock()
	p.wg.Done()
}

// close cancels the running patches. If block is true, it waits until they have returned.
func (p *patches) close(block bool) {
	p.mu.Lock()
	p.cancel()
	p.mu.Unlock()
	if block {
		p.wg.Wait()
	}
}

// Lost returns the ranges of this node's replica that the last patch could not repair: all members answered, but none
// could supply the records. A member that has halted at another index may still be able to read them. The caller must
// not change the result.
func (h *Host) Lost(group raft.GroupID) []statestore.KeyRange {
	if r, ok := h.find(group); ok && r.state.Damaged() {
		if lost := r.repair.lost.Load(); lost != nil {
			return *lost
		}
	}
	return nil
}

// condition returns what the replica is doing. Only the worker may call it.
func (r *replica) condition() repair.Condition {
	return repair.Condition{
		Damage:       r.core.Damage(),
		IsLeader:     r.core.Role() == raft.Leader,
		KnowsLeader:  r.core.Leader() != 0,
		IsInstalling: r.installing,
		IsSuspended:  r.suspension.err() != nil,
	}
}

// describeState returns the damage in the replica's state. Only the worker may call it.
func (r *replica) describeState() repair.State {
	o := &r.worker.h.opts
	return repair.State{
		CanFetch:            o.Peers != nil && o.Go != nil,
		IsDifferent:         r.state.Different(),
		AppliedUnreadable:   r.appliedUnreadable,
		HasUnreadableRanges: len(r.state.Unreadable()) > 0,
		HasHalted:           r.apply.hasHalted(),
		IsDamaged:           r.state.Damaged(),
	}
}

// startPatch starts a patch if one is due.
func (r *replica) startPatch() {
	h, schedule := r.worker.h, &r.repair.schedule
	isDue := schedule.PatchIsDue(r.worker.now, r.condition()) && schedule.PatchMayHelp(r.describeState())
	if !isDue || !h.patches.begin() {
		return
	}
	plan := schedule.BeginPatch(h.now())
	membership := r.core.Membership()
	p := &patcher{r: r, members: membership.All(), patch: repair.Patch{WaitsForWitness: plan.WaitsForWitness}}
	attempt := func() error { return p.run(h.patches.ctx) }
	if plan.AcceptsDamage {
		accept := func() error { return r.acceptDamage(plan.RecoveredAt) }
		attempt = func() error { return r.whilePaused(accept) }
	}
	h.opts.Go(func() {
		defer h.patches.end()
		start := h.now()
		err := attempt()
		if h.patches.ctx.Err() == nil {
			r.worker.run(func() { r.patchEnded(h.now().Sub(start), err) })
		}
	})
}

func (r *replica) patchEnded(took time.Duration, err error) {
	h := r.worker.h
	if r.phase == gone {
		// The failure of a removed replica is of no interest.
		err = nil
	}
	if hasFailed := r.repair.schedule.EndPatch(h.now(), took, err); hasFailed {
		h.log.Warn("could not repair a replica with the records of others", "group", r.key.Group, "replica", r.key.Replica, "err", err)
	}
	r.updateDamage()
}

// applyAgain resumes a halted replica whose state is at index. The caller has paused the apply queue.
func (r *replica) applyAgain(index raft.Index) error {
	if r.state.Different() {
		return statestore.ErrDifferent
	}
	_, _, membership, err := r.state.Applied()
	if err != nil {
		return err
	}
	if err := r.machine.Restored(r.state); err != nil {
		return err
	}
	if index > 0 {
		r.appliedMembership = membership
	}
	r.machine.Committed(index)
	r.apply.retryAfter(index)
	return nil
}

// whilePaused runs the given function while no applier works on the replica, and Remove cannot delete it.
func (r *replica) whilePaused(action func() error) error {
	r.apply.pause()
	defer func() {
		if r.apply.resume() {
			r.worker.h.appliers.schedule(r)
		}
	}()
	if r.apply.isClosed() {
		return ErrStopped
	}
	return action()
}
