package sim

import "time"

// The names of expiring keys begin with "t". Each value is written only once, and nothing but
// expiry removes these keys.

// ttl returns the time to live that the write sets.
func (o *op) ttl() time.Duration {
	if o.id%4 == 0 {
		// This TTL is long enough to reveal an early expiry.
		return 8 * time.Second
	}
	return time.Duration(50+o.id%700) * time.Millisecond
}

// scheduleExpiryReads schedules two reads of the key that the operation put has written: one at a random time around
// its expiry, and one when it must have expired.
func (c *client) scheduleExpiryReads(put *op) {
	w := c.w
	afterExpiry := put.ttl() + w.profile.expirySlack(w.now) + w.upTo(time.Second)
	for _, delay := range []time.Duration{w.upTo(2 * put.ttl()), afterExpiry} {
		w.after(delay, func() {
			if w.history.finalReads == 0 && c.openCalls < maxCalls/2 {
				w.history.lastID++
				c.begin(&op{id: w.history.lastID, kind: opGet, key: put.key})
			}
		})
	}
}

// expirySlack returns how far a group's time may be from the true time when no clock has jumped. The slack has two
// causes. Clocks run at different rates. And right after an outage, a leader knows the clocks of too few other nodes
// to confirm its own clock, so it expires nothing.
func (p *profile) expirySlack(now time.Duration) time.Duration {
	slack := 5 * time.Second
	if p.quiet {
		slack = time.Second
	}
	return slack + 2*now*time.Duration(p.drift)/1000
}

// overdueBy returns how long the value of the operation put had outlived its TTL when the operation read began, less
// the slack. A leap of all clocks just before the read does not count, because the leader may not have learned of it
// yet.
func (hc *historyChecker) overdueBy(put, read *op) time.Duration {
	observedUntil := max(put.end, read.begin-hc.profile.expirySlack(read.end))
	return hc.clockLog.elapsed(put.end, observedUntil) - put.ttl()
}

// maxLateness returns how late a key may expire if it existed during the given interval. A wrong
// clock can delay the expiry by the size of its error.
func (hc *historyChecker) maxLateness(from, to time.Duration) time.Duration {
	if hc.clockLog.clocksCorrect(from, to) {
		return 0
	}
	return hc.clocks.jumpAhead + max(maxSkew, leapBy)
}

// checkExpiry checks the property Expiry: a key lives as long as its TTL says, and a value never
// reappears after a read has missed it.
func (hc *historyChecker) checkExpiry(key string, ops []*op) {
	for _, put := range ops {
		if put.kind != opTTL || put.outcome == outcomeFailed {
			continue
		}
		// writtenAt is the earliest time at which the value is known to have been written.
		writtenAt := put.end
		if put.outcome != outcomeOK {
			writtenAt = never
		}
		for _, read := range ops {
			if read.sees(put) {
				writtenAt = min(writtenAt, read.end)
			}
		}
		goneAt := never
		for _, read := range ops {
			if read.kind == opGet && read.outcome == outcomeOK && !read.present && read.begin > writtenAt {
				goneAt = min(goneAt, read.end)
				hc.checkEarly(put, read, ops)
			}
		}
		for _, read := range ops {
			if !read.sees(put) {
				continue
			}
			if read.begin > goneAt {
				hc.fail("Expiry", "operation %d reads %q of %s again, which had expired at %d ms", read.id, put.value, key, goneAt.Milliseconds())
			}
			overdue := hc.overdueBy(put, read)
			if put.outcome == outcomeOK && overdue > hc.maxLateness(put.begin, read.end) {
				hc.fail("Expiry", "operation %d reads %q of %s %v after it should have expired", read.id, put.value, key, overdue)
			}
		}
	}
}

// checkEarly checks that a read did not miss the key before its TTL ran out. It skips the check
// if another write may have replaced the value.
func (hc *historyChecker) checkEarly(put, read *op, ops []*op) {
	timeLeft := put.ttl() - (read.end - put.begin)
	if put.outcome != outcomeOK || timeLeft <= hc.profile.expirySlack(read.end) || !hc.clockLog.clocksCorrect(put.begin, read.end) {
		return
	}
	for _, other := range ops {
		if other != put && other.kind == opTTL && other.outcome != outcomeFailed && other.begin < read.end &&
			(other.outcome != outcomeOK || other.end > put.begin) {
			return
		}
	}
	hc.fail("Expiry", "operation %d does not find %q of %s, which should exist for another %v", read.id, put.value, put.key, timeLeft)
}

// sees reports whether the operation o has read the value that the operation put wrote.
func (o *op) sees(put *op) bool {
	return o.kind == opGet && o.outcome == outcomeOK && o.present && o.result == put.value
}

// never is a time after the end of every run.
const never = time.Duration(1<<63 - 1)
