package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// Limits of a call's attempts.
const (
	// redirectsMax limits consecutive retries without a backoff.
	redirectsMax = 3
	// renewalsMax limits the new sessions for one call. Two groups with different clocks need up to three.
	renewalsMax = 4
	// timeoutDoublingsMax limits how often the attempt timeout doubles.
	timeoutDoublingsMax = 4

	failureWaitMin = 4 * time.Millisecond
	failureWaitMax = 100 * time.Millisecond
	busyWaitMin    = time.Millisecond
	busyWaitMax    = 100 * time.Millisecond

	// lockWaitMin is the time that must be left for a retry after a lock conflict. With less, the deadline would pass
	// before the response arrives, and the caller would not know that the write had no effect.
	lockWaitMin = 200 * time.Millisecond

	// An attempt with less time than shortAttempt may time out at a healthy node.
	shortAttempt = 200 * time.Millisecond
)

// history summarizes a call's attempts so far. It determines the next attempt, and the error if the call fails.
type history struct {
	// attempts counts the requests that were sent.
	attempts int
	// hasFailed is true if an attempt has failed, even before it was sent.
	hasFailed bool
	// detail and lastCause describe why the last attempt failed.
	detail    detail
	lastCause Cause
	// mayHaveEffect is true if an attempt that has ended may have had an effect.
	mayHaveEffect bool
	// damageMessage is the last message of a replica that has refused the call because of damaged data.
	damageMessage string
	// extended is true if the deadline was moved because of a transfer.
	extended bool

	// notLocal is true if the call must not be a local read, for example because a local read has failed.
	notLocal bool
	// needsLeader is true if only the leader can run the commands, because they use keys of other groups.
	needsLeader bool
	// renewals counts how often the call needed a new session.
	renewals int

	// localReadTime is the time spent on a failed local read. It is deducted from the next attempt's timeout.
	localReadTime time.Duration

	// busySince is when the current series of "busy" responses began.
	busySince time.Time

	// redirects counts the immediate retries since the last backoff.
	redirects int
	// failures counts the backoffs after failures.
	failures int
	// busyBackoffs counts the consecutive backoffs after "busy" responses.
	busyBackoffs int
	// timeouts counts the attempts that timed out.
	timeouts int
	// delayed is true if a node has sent a sign of life during a failed attempt.
	delayed bool
	view    viewAttempts
}

// handleFailure decides what follows a failed attempt: the call ends, is redirected at once, or is retried after a backoff.
// A write keeps its sequence number, which makes retries idempotent, unless its session has expired (renumber) or another
// shard must run it (rehome). Two kinds of calls may end early: a step (one request of a transaction), whose transaction
// then decides, and a frame (a batch of small calls), which is dissolved into single calls.
func (r *Router) handleFailure(now time.Time, c *Call, cause Cause, d detail) {
	c.attempt.link.countFailure(cause)
	c.history.hasFailed = true
	c.history.delayed = c.wasDelayed()
	r.untrack(c)
	c.state = stateWaiting
	rule := ruleFor(cause)
	h := &c.history
	earlierCause, earlierDetail := h.lastCause, h.detail
	if !c.wasCutShort(d.kind) {
		h.lastCause = cause
		h.detail = d
	}
	if d.kind == refusals.Damaged {
		h.damageMessage = d.message
	}
	if r.localFailed(now, c, cause) || SnapshotsOf(r).viewNodeFailed(now, c, cause, d) {
		return
	}
	if rule.mayHaveEffect && c.kind == kindWrite {
		h.mayHaveEffect = true
	}
	if c.numbered && flotillav1.Code(cause) == flotillav1.Code_BUSY {
		c.number.session.shards[c.shard].forgetAbandoned()
	}
	if rule.refresh {
		r.refresh()
	}
	if c.endsStep(cause) {
		r.finish(now, c, nil, r.failure(c, reasonStep))
		return
	}
	if c.isFrame() && rule.next == actionFollowMove && !h.mayHaveEffect {
		// The frame does not follow its shard, because most of its commands are for shards that have not moved.
		r.dissolve(now, c)
		return
	}
	r.shortenGrace(now, c)
	switch rule.next {
	case actionGiveUp:
		r.giveUp(now, c, cause)
	case actionRenumber:
		r.renumber(now, c)
	case actionRehome:
		if h.redirects < redirectsMax {
			h.redirects++
			r.start(now, c)
			return
		}
		r.backOff(now, c, rule)
	case actionFollowLeader, actionFollowMove, actionOtherMember:
		if rule.next == actionOtherMember {
			r.skipMember(c)
		}
		if h.redirects < redirectsMax && r.routeHasChanged(c, rule.next) {
			// A node that names the leader is not why the call fails if that leader then answers too late.
			if rule.next == actionFollowLeader && !c.allowsAnyReplica() && (earlierCause == causeNone || earlierCause == CauseLocked) {
				h.lastCause, h.detail = earlierCause, earlierDetail
			}
			h.redirects++
			r.start(now, c)
			return
		}
		if rule.next == actionOtherMember && r.routes.owner(c.shard) == c.attempt.group {
			r.routes.dropHint(c.shard)
		}
		r.backOff(now, c, rule)
	default:
		r.backOff(now, c, rule)
	}
}

// needsLongerAttempt reports whether a node has given up on read-only Redis commands because their attempt was nearly
// over. The node keeps nothing of their work, so commands that need more than one attempt's time would never finish.
// A node says that it is busy if the commands were waiting for their next run.
func (c *Call) needsLongerAttempt(now time.Time, timeout time.Duration, cause Cause, kind refusals.Kind) bool {
	if c.kind != kindRead || !hasRedisCommands(c.Request) || c.attempt.local || c.mayTakeLong() {
		return false
	}
	hasGivenUp := kind == refusals.TimedOut || cause == Cause(flotillav1.Code_BUSY)
	return hasGivenUp && now.Sub(c.attempt.sentAt) >= timeout*3/4
}

// wasCutShort reports whether a retry has timed out at its node only because the call's deadline left it almost no time.
// The caller should then learn why the earlier attempts have failed.
func (c *Call) wasCutShort(kind refusals.Kind) bool {
	hasBackedOff := c.history.failures > 0 || c.history.busyBackoffs > 0
	return kind == refusals.TimedOut && hasBackedOff && c.Deadline.Sub(c.attempt.sentAt) < shortAttempt
}

// skipMember makes the next attempts in the group start at another member.
func (r *Router) skipMember(c *Call) {
	if g := r.routes.group(c.attempt.group); g != nil && c.attempt.link != nil {
		g.skip(c.attempt.link.target)
	}
}

// routeHasChanged reports whether the route now leads to another node than the one that
// just failed. If so, the next attempt need not wait.
func (r *Router) routeHasChanged(c *Call, next action) bool {
	owner := r.groupOf(c)
	g := r.routes.group(owner)
	if g == nil {
		return false
	}
	switch next {
	case actionFollowMove:
		return owner != c.attempt.group
	case actionFollowLeader:
		if c.allowsAnyReplica() {
			return true
		}
		return g.leader.Addr != "" && g.leader.Addr != c.attempt.link.target.Addr
	}
	return len(g.members) > 1
}

// backOff puts off the next attempt. Waits grow up to a limit, but their number has no
// limit: a group may be without a majority for minutes and then come back, so only
// the deadline ends the call.
func (r *Router) backOff(now time.Time, c *Call, rule rule) {
	if c.wouldHoldUpOthers(rule) {
		r.finish(now, c, nil, r.failure(c, reasonStep))
		return
	}
	c.stopExtending()
	var delay time.Duration
	h := &c.history
	if rule.busy {
		if h.busyBackoffs == 0 {
			h.busySince = now
		}
		delay = r.jitter(busyWaitMin, busyWaitMax, h.busyBackoffs)
		h.busyBackoffs++
	} else {
		delay = r.jitter(failureWaitMin, failureWaitMax, h.failures)
		h.failures++
		h.busyBackoffs = 0
	}
	h.redirects = 0
	c.state = stateWaiting
	retryAt := now.Add(delay)
	isTooLateForLock := h.lastCause == CauseLocked && c.Deadline.Sub(retryAt) < lockWaitMin
	if c.hasTimedOutInLog(now) || c.tooLateToRetry(now) || retryAt.After(c.Deadline) || isTooLateForLock {
		retryAt = c.Deadline
	}
	r.timers.set(c, retryAt)
	if rule.refresh {
		// A new map ends the wait early.
		r.park(c)
	}
}

// jitter returns a randomized backoff. earlierBackoffs is the number of earlier backoffs.
func (r *Router) jitter(minWait, maxWait time.Duration, earlierBackoffs int) time.Duration {
	return backoff.Backoff{First: minWait, Max: maxWait}.Jittered(earlierBackoffs, r.options.Rand())
}

// giveUp ends a call that no further attempt can help. If the call is a frame that was refused and has had no effect,
// its parts are tried one by one instead.
func (r *Router) giveUp(now time.Time, c *Call, cause Cause) {
	isRefused := flotillav1.Code(cause) == flotillav1.Code_INVALID || cause == CauseNoSpace
	if isRefused && c.isFrame() && !c.history.mayHaveEffect {
		r.dissolve(now, c)
		return
	}
	reason := ReasonInternal
	if isRefused {
		reason = ReasonInvalid
	}
	r.finish(now, c, nil, r.failure(c, reason))
}

// renumber moves a write from an expired session to a new one. If an earlier attempt
// may have had an effect, the call ends instead: under a new number the write could
// take effect twice.
func (r *Router) renumber(now time.Time, c *Call) {
	c.history.renewals++
	if !c.numbered || c.history.mayHaveEffect || c.history.renewals > renewalsMax {
		r.finish(now, c, nil, r.failure(c, ReasonSessionExpired))
		return
	}
	c.number.finish()
	c.numbered = false
	if c.isFrame() {
		// The unknown outcome concerned the old number.
		c.frameState.inDoubt = false
	}
	r.start(now, c)
}
