package resp

import (
	"strings"
	"time"
)

// The pipeline skips the writes behind one that has failed for a reason that may pass. This file applies that rule to the commands
// that never enter the pipeline: those that this node refuses, and those that the reader runs itself.

// awaitTurn is waitForAnswers, and also fails a write that follows a failed one.
func (j *job) awaitTurn() bool {
	if !j.waitForAnswers() {
		return false
	}
	p := j.c.pipe
	p.mu.Lock()
	defer p.mu.Unlock()
	return !j.cmd.Has("write") || !p.order.FollowsFailedWrite(p.arrival) || j.failed(errEarlierFailed)
}

// recordIfFailedWrite follows a command whose reply this node has made.
func (c *conn) recordIfFailedWrite(args [][]byte, errorText string) {
	p, fault := c.pipe, strings.TrimPrefix(errorText, errExecRefused)
	if mayPass := strings.HasPrefix(fault, notApplied) || leavesOutcomeOpen(fault); !mayPass || !p.keepsOrder || !c.mayWrite(args[0]) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.order.RecordFailedWrite(time.Now())
}

// mayWrite reports whether the failure of a command may have lost a write. Inside MULTI, any failure does.
func (c *conn) mayWrite(name []byte) bool {
	cmd := c.commands.find(name)
	if cmd == nil || c.session.tx != nil {
		return true
	}
	return cmd.Has("write") || cmd.is(isPrefix) || cmd.Name == "exec" || cmd.Name == "eval" || cmd.Name == "evalsha"
}
