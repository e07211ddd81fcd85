package multiraft

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// tick gives the awake replicas the ticks that are due, and starts campaigns.
func (w *worker) tick() {
	interval := w.h.opts.Timing.Tick
	if len(w.awake) == 0 || w.ticked.IsZero() {
		w.ticked = w.now
		return
	}
	n := int(w.now.Sub(w.ticked) / interval)
	if n <= 0 {
		return
	}
	w.ticked = w.ticked.Add(time.Duration(n) * interval)
	excused := w.excused(n)
	campaigning := 0
	var due []*replica
	for _, r := range w.awake {
		if r.phase == frozen {
			continue
		}
		w.touch(r)
		r.tick(n, excused, w.now)
		if r.campaigning() {
			campaigning++
		}
		if r.campaignDue(w.now) {
			due = append(due, r)
		}
	}
	w.startCampaigns(due, w.h.opts.Limits.CampaignsMax-campaigning)
}

// excused returns how many of n ticks must not count towards timeouts; see raft.Raft.Excuse. The proportion is chosen
// so that an election timeout grows by Options.Lateness.
func (w *worker) excused(n int) int {
	late := w.h.opts.Lateness()
	w.excusedFraction += float64(min(n, maxTicksAtOnce)) * float64(late) / float64(late+w.h.opts.Timing.Election)
	whole := int(w.excusedFraction)
	w.excusedFraction -= float64(whole)
	return whole
}

// maxTicksAtOnce limits the ticks that a replica gets at once after the process was paused. The
// replica should read the messages in the inbox before it considers its leader dead. A group with
// leases gets all ticks, because otherwise a lease would last too long.
const maxTicksAtOnce = 3

// tick advances the replica by n ticks. The first excused ticks do not count towards timeouts.
func (r *replica) tick(n, excused int, now time.Time) {
	before := r.ticks
	r.ticks += n
	if !r.spec.LeaseReads {
		n = min(n, maxTicksAtOnce)
	}
	if r.electionTimerPaused(now) {
		n = 0
	}
	for i := range n {
		if i < excused {
			r.core.Excuse()
		}
		r.core.Tick()
	}
	if second := int(time.Second / r.worker.h.opts.Timing.Tick); before/second != r.ticks/second {
		r.expire(now)
	}
	r.watchDisk(now)
	if r.core.Damage() != raft.Whole {
		r.advanceRepair()
	}
	r.idle += n
	r.trySleep()
}

// expire answers proposals, reads and membership changes that have waited too long.
func (r *replica) expire(now time.Time) {
	h := r.worker.h
	lost, late := r.outcomes.expire(now.Add(-h.opts.Timing.ProposalTimeout))
	h.answerLost(lost, ErrUnknown)
	late = append(late, r.indexRequests.expire(now.Add(-h.opts.Timing.ReadTimeout))...)
	h.answerReads(late, 0, ErrNoQuorum)
	r.answerChanges(ErrUnknown, func(c jointChange) bool { return c.since.Before(now.Add(-h.opts.Timing.ProposalTimeout)) })
}

// trySleep makes a leader without work fall asleep. Its followers then do the same.
func (r *replica) trySleep() {
	h := r.worker.h
	if r.idle < h.opts.Timing.ticks(h.opts.Timing.SleepAfter) || r.view.Role != raft.Leader {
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
