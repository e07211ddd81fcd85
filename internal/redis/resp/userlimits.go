package resp

import (
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// This file enforces each user's limits on connections and on commands per second. Redis has no error for a rate limit, so
// libraries and applications expect none: they send SUBSCRIBE only once, and workers exit. So a command above the rate is
// not refused. It waits for as long as its client does; see turn.go.

// errMaxClients is the error of Redis for a connection that it does not accept. Libraries match its exact text.
const errMaxClients = "ERR max number of clients reached"

// userLimits is what a connection knows about the limits of its user. The reader owns it.
type userLimits struct {
	// seat counts this connection against its user's limits. It is nil before authentication.
	seat *userlimit.Seat
	// credit is the number of commands that are charged, but have not run yet.
	credit int
	// waited is how long the current command or transaction has waited for the rate since it was received.
	waited time.Duration
	// rateFault refuses the remaining commands of a client that has stopped waiting.
	rateFault string
	// isMidPipeline is true if the input that is being received has run a command that must not be repeated.
	isMidPipeline bool
	// connectionFault refuses all further commands, because the user has too many connections. Otherwise a command
	// could run although the AUTH or SELECT before it has failed.
	connectionFault string
	// uncounted is the number of commands that the owner and the seat do not know of yet.
	uncounted int
}

// takeSeat counts the connection for a user, instead of the previous one.
func (c *conn) takeSeat(user string) {
	if c.limits.seat.User() != user {
		c.leaveSeat()
		c.limits.seat = access.LimiterOf(c.server.users).Join(user, c.owner, c.dismiss)
	}
}

func (c *conn) leaveSeat() {
	c.giveBackCredit()
	c.countCommands()
	c.limits.seat.Leave()
	c.limits.seat = nil
}

// claimSeat returns an error line if the user has too many connections.
//
// The connection is refused as in Redis. Libraries then send their whole pipeline again. So if a lowered limit meets a
// pipeline that has begun, its rest gets another error first.
func (c *conn) claimSeat() (fault string) {
	l := &c.limits
	switch err := l.seat.ClaimOrBar(); {
	case err == nil:
	case l.isMidPipeline:
		l.connectionFault = notApplied + err.Error()
	default:
		l.connectionFault = errMaxClients
		c.quits = true
	}
	return l.connectionFault
}

// dismiss closes a connection beyond its user's limit. A client that has sent nothing yet is told why.
func (c *conn) dismiss(error) {
	go func() {
		c.pipe.abandon()
		if c.output.lastInput.Load() == 0 {
			c.nc.SetWriteDeadline(time.Now().Add(refusalTime))
			c.nc.Write([]byte("-" + errMaxClients + "\r\n"))
		}
		c.giveUp()
	}()
}

func (c *conn) countCommands() {
	c.owner.CountRequests(c.limits.uncounted)
	c.limits.seat.Count(c.limits.uncounted)
	c.limits.uncounted = 0
}

func (c *conn) giveBackCredit() {
	c.limits.seat.GiveBack(c.limits.credit)
	c.limits.credit = 0
}

// endInput is called when all complete commands of a read have run. A command that is still arriving keeps the credit.
func (c *conn) endInput() {
	c.countCommands()
	if !c.input.parser.HasPartialCommand() {
		c.limits.waited, c.limits.isMidPipeline = 0, false
		c.giveBackCredit()
	}
}

// chargeCommand charges a command to the user's rate, and waits if needed. It returns an error line if the command must not
// run. cmd is nil if the command is unknown.
func (c *conn) chargeCommand(cmd *command, args [][]byte) (fault string) {
	l := &c.limits
	switch {
	case l.connectionFault != "" && (cmd == nil || cmd.Name != "quit"):
		return c.claimSeat()
	case cmd != nil && cmd.is(beforeAuth):
		// A client that is about to log in does not belong to the default user.
		return ""
	case !l.seat.IsLimited() && l.rateFault == "":
		l.isMidPipeline = l.isMidPipeline || (l.seat != nil && !isCheap(cmd))
		return ""
	case c.claimSeat() != "":
		return l.connectionFault
	}
	l.isMidPipeline = l.isMidPipeline || !isCheap(cmd)
	inTransaction := c.session.tx != nil
	if inTransaction && cmd != nil && (cmd.Name == "exec" || cmd.Name == "discard") {
		// The queued commands have been charged.
		return c.avoidTimeout(len(c.session.tx.queued))
	}
	if l.credit == 0 && l.rateFault == "" && isCheap(cmd) && (l.seat.TryTake(1) || l.seat.TryTakeSpare()) {
		return ""
	}
	if fault := c.awaitCredit(1+c.input.parser.UnparsedBytes()/wireBytes(args), true /* isComplete */); fault != "" {
		return fault
	}
	if !inTransaction && c.avoidTimeout(0 /* queued */) != "" {
		return l.rateFault
	}
	l.credit = max(l.credit-1, 0)
	return ""
}

// isCheap reports whether a command is one of those with which libraries prepare a connection, subscribe, find a node
// or check its health. Repeating it does no harm. cmd is nil if the command is unknown.
func isCheap(cmd *command) bool {
	if cmd == nil {
		return true
	}
	switch cmd.Group {
	case "connection", "transactions", "cluster", "sentinel":
		return true
	case "pubsub":
		return strings.HasSuffix(cmd.Name, "subscribe")
	}
	name, _, _ := strings.Cut(cmd.Name, "|")
	return name == "info" || name == "role" || name == "command" || cmd.Name == "config|get"
}

// wireBytes returns about how many bytes a client sends for a command.
func wireBytes(args [][]byte) int {
	bytes := len("*1\r\n")
	for _, arg := range args {
		bytes += len("$1\r\n\r\n") + len(arg)
	}
	return bytes
}

// giveBackCommand undoes chargeCommand for a command that the client will send to another node.
func (c *conn) giveBackCommand() {
	if c.limits.seat.IsLimited() {
		c.limits.credit++
	}
}
