package routing

import (
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// Limits of a call's attempts.
const (
	redirectsMax = 3 // attempts without a wait, between two waits
	renewalsMax  = 4 // new sessions for a call; two groups with different times need up to three
	silencesMax  = 4 // doublings of the attempt timeout

	failureWaitMin = 4 * time.Millisecond
	failureWaitMax = 100 * time.Millisecond
	busyWaitMin    = time.Millisecond
	busyWaitMax    = 100 * time.Millisecond

	// lockWaitMin is the least time for another attempt after one that did not get a lock. With less time, the
	// deadline would come before the answer, and the caller would not know that the write had no effect.
	lockWaitMin = 200 * time.Millisecond
)

// history is what a call's attempts have met so far. It decides what to try next,
// and what to tell the caller if nothing helps.
type history struct {
	attempts int    // messages sent
	message  string // that came with last
	last     Cause  // why the last attempt failed
	possible bool   // an attempt that has ended may have had an effect
	// damage is the last message of a replica that has refused the call because of damaged data.
	damage string
	// extended is true if the deadline was moved because of a transfer.
	extended bool

	notLocal    bool // it must not be a local read, for example because one has failed
	needsLeader bool // only the leader can run the commands, because they use keys of other groups
	renewals    int  // new sessions

	waited time.Duration // for a local read that failed; the next attempt gets so much less time

	// busySince is when the first of the latest refusals in a row arrived.
	busySince time.Time

	redirects int // attempts without a wait since the last wait
	failures  int // waits after failures
	busies    int // waits after "busy" in a row
	silences  int // attempts without an answer in time
}

// failed decides what follows a failed attempt.
func (r *Router) failed(now time.Time, c *Call, cause Cause, message string) {
	r.untrack(c)
	c.state = stateWaiting
	rule := ruleFor(cause)
	h := &c.history
	h.last, h.message = cause, message
	if strings.HasPrefix(message, protocol.Damaged) {
		h.damage = message
	}
	if r.localFailed(now, c, cause) {
		return
	}
	h.possible = h.possible || rule.possible && c.kind == kindWrite
	if c.numbered && flotillav1.Code(cause) == flotillav1.Code_BUSY {
		c.number.session.shards[c.shard].forget()
	}
	if rule.refresh {
		r.refresh()
	}
	if c.ends(cause) {
		r.finish(now, c, nil, r.failure(c, reasonStep))
		return
	}
	if c.isFrame() && rule.next == stepFollowMove && !h.possible { // most of its commands have not moved
		r.dissolve(now, c)
		return
	}
	r.curtail(now, c)
	switch rule.next {
	case stepGiveUp:
		r.giveUp(now, c, cause)
	case stepRenumber:
		r.renumber(now, c)
	case stepRehome:
		if h.redirects < redirectsMax {
			h.redirects++
			r.start(now, c)
			return
		}
		r.wait(now, c, rule)
	case stepFollowLeader, stepFollowMove, stepOtherMember:
		if rule.next == stepOtherMember {
			r.skipMember(c)
		}
		if h.redirects < redirectsMax && r.elsewhere(c, rule.next) {
			h.redirects++
			r.send(now, c)
			return
		}
		if rule.next == stepOtherMember && r.routes.owner(c.shard) == c.attempt.group {
			r.routes.dropHint(c.shard)
		}
		r.wait(now, c, rule)
	default:
		r.wait(now, c, rule)
	}
}

// skipMember makes the next attempts in the group start at another member.
func (r *Router) skipMember(c *Call) {
	if g := r.routes.group(c.attempt.group); g != nil && c.attempt.link != nil {
		g.skip(c.attempt.link.target)
	}
}

// elsewhere reports whether the route now leads to another node than the one that
// just failed. If so, the next attempt need not wait.
func (r *Router) elsewhere(c *Call, next step) bool {
	owner := r.routes.owner(c.shard)
	g := r.routes.group(owner)
	if g == nil {
		return false
	}
	switch next {
	case stepFollowMove:
		return owner != c.attempt.group
	case stepFollowLeader:
		return c.anyReplica() || g.leader.Addr != "" && g.leader.Addr != c.attempt.link.target.Addr
	}
	return len(g.members) > 1
}

// wait puts off the next attempt. Waits grow up to a limit, but their number has no
// limit: a group may be without a majority for minutes and then come back, so only
// the deadline ends the call.
func (r *Router) wait(now time.Time, c *Call, rule rule) {
	if c.holdsUp(rule) {
		r.finish(now, c, nil, r.failure(c, reasonStep))
		return
	}
	c.stopExtending()
	var delay time.Duration
	h := &c.history
	if rule.busy {
		if h.busies == 0 {
			h.busySince = now
		}
		delay = r.jitter(busyWaitMin, busyWaitMax, h.busies)
		h.busies++
	} else {
		delay = r.jitter(failureWaitMin, failureWaitMax, h.failures)
		h.failures++
		h.busies = 0
	}
	h.redirects = 0
	c.state = stateWaiting
	at := now.Add(delay)
	if c.waitedInVain(now) || at.After(c.Deadline) || h.last == CauseLocked && c.Deadline.Sub(at) < lockWaitMin {
		at = c.Deadline
	}
	r.timers.set(c, at)
	if rule.refresh {
		r.park(c) // a new map ends the wait
	}
}

// jitter returns the wait that follows so many others.
func (r *Router) jitter(least, most time.Duration, before int) time.Duration {
	return backoff.Backoff{First: least, Most: most}.Jittered(before, r.options.Rand())
}

// giveUp ends a call that no further attempt can help. If the call is a frame
// and was refused, its parts are tried one by one instead.
func (r *Router) giveUp(now time.Time, c *Call, cause Cause) {
	invalid := flotillav1.Code(cause) == flotillav1.Code_INVALID || cause == CauseNoSpace
	if invalid && c.isFrame() && !c.history.possible {
		r.dissolve(now, c)
		return
	}
	reason := ReasonInternal
	if invalid {
		reason = ReasonInvalid
	}
	r.finish(now, c, nil, r.failure(c, reason))
}

// renumber moves a write from an expired session to a new one. If an earlier attempt
// may have had an effect, the call ends instead: under a new number the write could
// take effect twice.
func (r *Router) renumber(now time.Time, c *Call) {
	c.history.renewals++
	if !c.numbered || c.history.possible || c.history.renewals > renewalsMax {
		r.finish(now, c, nil, r.failure(c, ReasonSessionExpired))
		return
	}
	c.number.finish()
	c.numbered = false
	if c.isFrame() {
		c.cargo.inDoubt = false // that was about the old number
	}
	r.start(now, c)
}
