package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// patchesMax limits the replicas of a host that are patched at the same time. The others wait.
	patchesMax = 4
	// patchTries is the number of failed patches after which a replica accepts a snapshot. A halted replica accepts a
	// snapshot at once.
	patchTries = 3
	// The pause after a failed patch doubles from patchPause to patchPauseMax.
	patchPause    = 200 * time.Millisecond
	patchPauseMax = time.Minute
	// The pause is extended by patchPauseFactor times the duration of the failed attempt, because the replica applies
	// nothing during an attempt.
	patchPauseFactor = 4
	// leaderPatchDelay gives a damaged leader time to transfer its leadership first, because patching a leader delays
	// all requests.
	leaderPatchDelay = time.Second
)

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

// patchAttempts tracks the attempts to patch one replica. A patch never runs while a snapshot is being received.
type patchAttempts struct {
	running   bool
	failures  int
	notBefore time.Time
	// acceptDamage is true if the next attempt calls the method replica.acceptDamage instead of fetching records.
	acceptDamage bool
	// recoveredAt is the last index of the log when acceptDamage was set.
	recoveredAt raft.Index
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

// canPatch reports whether a patch could repair the replica. That is so if it has known unreadable ranges, or if it is
// halted although its damage is gone. In the second case, the patch only resumes applying.
func (r *replica) canPatch() bool {
	o := &r.worker.h.opts
	if o.Peers == nil || o.Go == nil || r.state.Different() || r.appliedUnreadable {
		return false
	}
	return len(r.state.Unreadable()) > 0 || r.apply.hasHalted() && !r.state.Damaged()
}

// prefersPatch reports whether the replica refuses a snapshot, because a patch is much cheaper.
func (r *replica) prefersPatch() bool {
	p := r.repair.patch
	return p.running || r.core.Damage() == raft.Unreadable && p.failures < patchTries && r.canPatch()
}

// patchIsDue reports whether the replica should try a patch now.
func (r *replica) patchIsDue() bool {
	now := r.worker.now
	switch {
	case r.repair.patch.running, now.Before(r.repair.patch.notBefore):
		return false
	case r.suspension.err() != nil:
		return false
	case r.installing, now.Before(r.repair.holdUntil):
		return false
	case r.core.Role() == raft.Leader && now.Sub(r.repair.since) < leaderPatchDelay:
		return false
	}
	return r.core.Damage() != raft.Whole && r.core.Leader() != 0 && (r.repair.patch.acceptDamage || r.canPatch())
}

// startPatch starts a patch if one is due.
func (r *replica) startPatch() {
	h := r.worker.h
	if !r.patchIsDue() || !h.patches.begin() {
		return
	}
	r.repair.patch.running = true
	membership := r.core.Membership()
	p := &patcher{r: r, members: membership.All(), waitForWitness: h.now().Sub(r.repair.since) < witnessTimeout}
	attempt := func() error { return r.patch(h.patches.ctx, p) }
	if r.repair.patch.acceptDamage {
		r.repair.patch.acceptDamage = false
		lastIndex := r.repair.patch.recoveredAt
		accept := func() error { return r.acceptDamage(lastIndex) }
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
	p := &r.repair.patch
	p.running = false
	switch {
	case err == nil || r.phase == gone:
	case errors.Is(err, errAwaitsWitness):
		// Do not count this as a failure. A snapshot would have to wait for the same absent replica.
		p.notBefore = h.now().Add(witnessPause + patchPauseFactor*took)
	default:
		h.log.Warn("could not repair a replica with the records of others", "group", r.key.Group, "replica", r.key.Replica, "err", err)
		pause := min(patchPause<<min(p.failures, 16), patchPauseMax)
		p.notBefore = h.now().Add(pause + patchPauseFactor*took)
		p.failures++
	}
	if errors.Is(err, statestore.ErrNoRoom) {
		p.notBefore = h.now().Add(patchPauseMax)
	}
	r.updateDamage()
}

// patch stops applying at an index for which the other replicas have views, and replaces the unreadable ranges with
// their records.
func (r *replica) patch(ctx context.Context, p *patcher) error {
	if r.apply.hasHalted() {
		return r.patchHalted(ctx, p)
	}
	h := r.worker.h
	r.apply.wantHold()
	defer func() {
		if r.apply.endHold() {
			h.appliers.schedule(r)
		}
	}()
	index, err := r.reachOwnCheckpoint(ctx)
	if err != nil {
		return fmt.Errorf("no checkpoint: %w", err)
	}
	return p.patchAt(ctx, index)
}

// reachOwnCheckpoint asks the leader for a checkpoint, and waits until the applier has stopped there.
func (r *replica) reachOwnCheckpoint(ctx context.Context) (index raft.Index, err error) {
	h := r.worker.h
	leader := r.published.Load().Leader
	if leader.Node == 0 {
		return 0, errNoLeader
	}
	callCtx, cancel := h.withTimeout(ctx, checkpointWait)
	defer cancel()
	if _, err := h.checkpointsOf(leader.Node).TakeCheckpoint(callCtx, r.key.Group, r.key.Replica); err != nil {
		return 0, err
	}
	err = h.poll(ctx, checkpointWait, func() (bool, error) {
		if r.apply.hasHalted() {
			return false, errHalted
		}
		index = r.apply.heldAt()
		return index != 0, nil
	})
	return index, err
}

// patchHalted patches a halted replica, which cannot advance to a checkpoint. This works if other replicas are at the
// same index, typically because the same entry hit damaged records on each. Their batches may have started at different
// entries. So each replica retries its failed batch one entry at a time, until all halt just before the failing entry.
func (r *replica) patchHalted(ctx context.Context, p *patcher) error {
	var index raft.Index
	err := r.whilePaused(func() (err error) {
		index, err = r.state.Index()
		return err
	})
	if err != nil {
		return err
	}
	err = p.patchAt(ctx, index)
	// Even a partial patch may suffice, because the failed entry may not need the records that are still missing.
	improved := err == nil || p.replaced
	if improved {
		// Other halted replicas may still need the state at this index, and this replica may halt again before it can
		// send them a snapshot.
		r.keepView(index)
	}
	if ctx.Err() != nil || !improved && r.apply.isStepping() {
		return err
	}
	return errors.Join(err, r.whilePaused(func() error { return r.applyAgain(index) }))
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
