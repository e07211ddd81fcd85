package resp

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// This file makes a command wait while its user is above its rate limit. The user's connections take turns, and a turn gives
// a connection credit for some commands. A connection's seat is its handle on the user's rate limiter. The wait has no time
// limit. But a command must not run after its client has timed out, because many libraries then send it again. So the reader
// watches for a disconnect during a long wait.

const (
	// watchAfter is the wait after which the reader begins to watch.
	watchAfter = 20 * time.Millisecond
	errGaveUp  = notApplied + "the client has closed the connection while its user was above its rate"
)

// awaitCredit waits until at least one command may run. pending estimates how many have been received. isComplete is
// false if the first of them is still arriving.
func (c *conn) awaitCredit(pending int, isComplete bool) (fault string) {
	l := &c.limits
	switch {
	case l.connectionFault != "":
		return l.connectionFault
	case l.rateFault != "":
		if l.seat != nil {
			l.seat.CountRefusal(1)
		}
		return l.rateFault
	case l.credit > 0 || !l.seat.IsLimited():
		return ""
	case c.server.closing.Load():
		// A server that closes finishes the pipelines that it has received, and has little time for that.
		return ""
	}
	commands := min(pending, l.seat.Portion())
	if !l.seat.TryTake(commands) {
		if fault := c.waitForTurn(commands, isComplete); fault != "" {
			return fault
		}
	}
	l.credit = commands
	return ""
}

func (c *conn) waitForTurn(commands int, mayRead bool) (fault string) {
	l := &c.limits
	var err error
	ended := make(chan struct{})
	endWait := l.seat.Enqueue(userlimit.Request{Commands: commands}, func(result error) {
		err = result
		close(ended)
	})
	isClientWaiting := c.waitWithClient(ended, mayRead)
	endWait()
	<-ended
	switch {
	case !isClientWaiting && err == nil:
		l.seat.GiveBack(commands)
		l.seat.CountRefusal(1)
		l.rateFault = errGaveUp
	case !isClientWaiting:
		l.rateFault = notApplied + err.Error()
	case err != nil:
		// Either the server is closing, or the user has too many connections.
		return c.claimSeat()
	}
	return l.rateFault
}

// avoidTimeout delays a command that has waited so long that its client may time out before the reply. If the client
// disconnects meanwhile, it returns an error line, and gives back the credit, including that of the commands queued for
// EXEC.
func (c *conn) avoidTimeout(queued int) (fault string) {
	l := &c.limits
	pause := userlimit.PauseAfter(l.waited)
	if l.waited >= userlimit.WaitMax {
		// The reader could not watch if the command was still arriving.
		pause = max(pause, 2*watchAfter)
	}
	if pause > 0 && l.rateFault == "" {
		ended := make(chan struct{})
		defer time.AfterFunc(pause, func() { close(ended) }).Stop()
		if !c.waitWithClient(ended, true /* mayRead */) {
			l.credit += queued
			c.giveBackCredit()
			l.seat.CountRefusal(1)
			l.rateFault = errGaveUp
		}
	}
	l.waited = 0
	return l.rateFault
}

// waitWithClient waits until ended is closed, or the server closes. It returns false if the client stops waiting first.
//
// If the input ends for another reason than a timeout, the command still waits for userlimit.WaitMax.
func (c *conn) waitWithClient(ended <-chan struct{}, mayRead bool) (isClientWaiting bool) {
	c.pipe.flush()
	c.pipe.endGrants()
	c.countCommands()
	began := time.Now()
	defer func() {
		c.limits.waited += time.Since(began)
		// The wait is not the node's latency, so it must appear neither in the slow log nor in the node's health.
		c.pipe.arrival.ProcessingBeganAt = time.Now()
	}()
	var inputEnded <-chan struct{}
	var givesUp <-chan time.Time
	for watch := time.After(watchAfter); ; {
		select {
		case <-ended:
			return true
		case <-c.server.closed:
			return true
		case <-c.gone:
			return false
		case <-givesUp:
			return false
		case <-watch:
			// The memory of this input is not reserved, and thousands of connections may wait.
			if room := c.owner.Allowance() - c.input.parser.UnparsedBytes(); mayRead && room > 0 {
				var stop func()
				inputEnded, stop = c.input.watch(room)
				defer stop()
			}
		case <-inputEnded:
			if c.hasTimedOut(began) {
				return false
			}
			inputEnded, givesUp = nil, time.After(userlimit.WaitMax-c.limits.waited-time.Since(began))
		}
	}
}

// hasTimedOut guesses why the input has just ended during a wait. A client that closes right after sending may still
// read, as nc does. One that has turned off its replies waits for nothing.
func (c *conn) hasTimedOut(waitBegan time.Time) bool {
	silence := min(time.Since(waitBegan), time.Since(time.Unix(0, c.input.lastInput.Load())))
	return silence > halfCloseTime && c.session.mute == muteNone
}
