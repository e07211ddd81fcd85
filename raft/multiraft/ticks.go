package multiraft

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// tick gives the Raft ticks that are due to the worker's awake replicas, and starts their election campaigns. An idle group
// sleeps: it gets no ticks and sends no heartbeats. A replica is frozen while a snapshot replaces its state.
func (w *worker) tick() {
	interval := w.h.opts.Timing.Tick
	if len(w.awake) == 0 || w.tickedThrough.IsZero() {
		w.tickedThrough = w.now
		return
	}
	n := int(w.now.Sub(w.tickedThrough) / interval)
	if n <= 0 {
		return
	}
	w.tickedThrough = w.tickedThrough.Add(time.Duration(n) * interval)
	excusedCount := w.excusedTicks(n)
	campaignCount := 0
	var due []*candidacy
	for _, r := range w.awake {
		if r.phase == frozen {
			continue
		}
		w.touch(r)
		r.tick(n, excusedCount, w.now)
		if r.candidacy.campaigning() {
			campaignCount++
		}
		if r.candidacy.campaignDue(w.now) {
			due = append(due, &r.candidacy)
		}
	}
	w.startCampaigns(due, w.h.opts.Limits.CampaignsMax-campaignCount)
}

// excusedTicks returns how many of n ticks must not count towards timeouts, because nodes have recently been slow. The
// proportion is chosen so that an election timeout grows by that delay, Options.Lateness.
func (w *worker) excusedTicks(n int) int {
	lateness := w.h.opts.Lateness()
	w.excusedFraction += float64(min(n, maxTicksAtOnce)) * float64(lateness) / float64(lateness+w.h.opts.Timing.Election)
	wholeTicks := int(w.excusedFraction)
	w.excusedFraction -= float64(wholeTicks)
	return wholeTicks
}

// maxTicksAtOnce limits the ticks that a replica gets at once after the process was paused. The replica should read the
// messages in the inbox before it considers its leader dead.
const maxTicksAtOnce = 3

// tick advances the replica by n ticks. The first excusedCount of them do not count towards timeouts.
func (r *replica) tick(n, excusedCount int, now time.Time) {
	previousTicks := r.ticks
	r.ticks += n
	n = min(n, maxTicksAtOnce)
	if r.view.Leader.Replica == 0 && r.candidacy.electionTimerPaused(r.ticks) {
		n = 0
	}
	for i := range n {
		if i < excusedCount {
			r.core.Excuse()
		}
		r.core.Tick()
	}
	if ticksPerSecond := max(1, int(time.Second/r.worker.h.opts.Timing.Tick)); previousTicks/ticksPerSecond != r.ticks/ticksPerSecond {
		r.expire(now)
	}
	r.watchDisk(now)
	if r.core.Damage() != raft.Whole {
		r.advanceRepair()
	}
	r.idleTicks += n
	r.trySleep()
}

// expire answers proposals, reads and membership changes that have waited too long.
func (r *replica) expire(now time.Time) {
	h := r.worker.h
	waiters, lateReads := r.outcomes.expire(now.Add(-h.opts.Timing.ProposalTimeout))
	h.failWaiters(waiters, ErrUnknown)
	lateReads = append(lateReads, r.indexRequests.expire(now.Add(-h.opts.Timing.ReadTimeout))...)
	h.answerReads(lateReads, 0, ErrNoQuorum)
	r.changes.answer(ErrUnknown, func(c jointChange) bool { return c.since.Before(now.Add(-h.opts.Timing.ProposalTimeout)) })
}

// trySleep makes a leader without work fall asleep. Its followers then do the same.
func (r *replica) trySleep() {
	h := r.worker.h
	if r.idleTicks < h.opts.Timing.ticks(h.opts.Timing.SleepAfter) || r.view.Role != raft.Leader {
		return
	}
	if !r.hasPendingRequests() && !r.installing {
		// Falling asleep takes a round trip, so this is repeated on each tick.
		r.core.Sleep(h.alive)
	}
}

// hasPendingRequests reports whether any proposal, read or membership change is unanswered.
func (r *replica) hasPendingRequests() bool {
	proposals, reads := r.outcomes.waiting()
	return len(r.queuedProposals)+len(r.queuedReads)+r.indexRequests.len()+proposals+reads+len(r.changes) > 0
}
