package pipeline

import "time"

// If an ordered write fails for a reason that may pass, or its outcome is unknown, the writes and messages that have arrived
// behind it are skipped. They may announce its data. A pipeline has no end mark, so those that arrive later run.

func (c *command) mayBeSkipped() bool { return (c.IsOrdered && c.IsWrite) || c.kind == kindMessage }

// FollowsFailedWrite reports whether a write that bypasses the pipeline must be skipped.
func (p *Pipeline) FollowsFailedWrite(arrival Arrival) bool {
	return arrival.ReadAt.Before(p.writeFailedAt)
}

// RecordFailedWrite records the failure of a write that has bypassed the pipeline, and follows all commands in it.
func (p *Pipeline) RecordFailedWrite(now time.Time) { p.writeFailedAt = now }

// skipWritesBehind skips what follows the first ordered write of a request that has failed.
func (p *Pipeline) skipWritesBehind(now time.Time, r *Request) {
	for _, failed := range r.commands {
		if !failed.mayBeSkipped() {
			continue
		}
		p.writeFailedAt = now
		for _, c := range p.commands {
			c.isSkipped = c.isSkipped || (c.number > failed.number && c.mayBeSkipped())
		}
		return
	}
}

// startFailing starts one request without time for all commands that are skipped or have no time left. They have no effect, so
// they need not wait for their turn.
func (p *Pipeline) startFailing(out *Output) {
	if p.timeouts.latest.IsZero() && p.writeFailedAt.IsZero() {
		return
	}
	var r *Request
	for i, c := range p.commands {
		if c.state != commandWaiting || c.kind == kindMessage || (!c.isSkipped && p.timeoutOf(c) > 0) {
			continue
		}
		if r == nil {
			r = p.newRequest(&plan{commands: p.commands[i:]})
			p.start(r, out)
		}
		r.addCommand(c)
	}
}
