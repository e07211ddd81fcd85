package shardkv

import (
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// waitChecks asks callers whether they still wait for their calls; see flotillav1.WaitCheck. The zero value is ready for
// use.
type waitChecks struct {
	// open maps the token of each open check to its func(isWaiting bool).
	open sync.Map
}

// start checks a call. It calls done once, at the latest after the timeout.
func (w *waitChecks) start(c *call, timeout time.Duration, done func(isWaiting bool)) {
	if !c.takesWaitChecks || c.hasEnded() {
		done(false)
		return
	}
	// The token is random, because the confirmation may arrive on any connection.
	var random [8]byte
	rand.Read(random[:])
	token := binary.LittleEndian.Uint64(random[:]) | 1
	w.open.Store(token, done)
	time.AfterFunc(timeout, func() { w.end(token, false /* isWaiting */) })
	c.done(&flotillav1.Response{WaitCheck: &flotillav1.WaitCheck{RequestId: c.id, Token: token}})
}

// extensionsMax is how many times a commit with messages gets another graceStep. Its proposal times out soon after that.
const extensionsMax = 8

// extend asks the caller of a call that has timed out to wait for the messages of its commit, which a retry at the next
// leader could overtake. It reports whether the call has got more time.
func (w *waitChecks) extend(c *call) bool {
	mayExtend := c.takesWaitChecks && c.commitsMessages.Load() && c.extensions < extensionsMax
	if !mayExtend || !c.server.options.HasQuorum(c.group.id) {
		return false
	}
	c.extensions++
	c.prolong(graceStep)
	w.start(c, graceStep, func(bool) {})
	return true
}

// end ends a check, if it is still open.
func (w *waitChecks) end(token uint64, isWaiting bool) {
	if done, isOpen := w.open.LoadAndDelete(token); isOpen {
		done.(func(bool))(isWaiting)
	}
}

// hasEnded reports whether a call was answered, or its caller has disconnected.
func (c *call) hasEnded() bool { return c.answered.Load() || c.origin.hasEnded() }
