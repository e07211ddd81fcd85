package resp

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// A connection of a user above its rate waits in the reader, and reads nothing meanwhile. So a long pipeline slows down,
// but does not fail. A command is refused only if the connection gets no turn at all within userlimit.WaitMax.

// userLimits is what a connection knows about the limits of its user. The reader owns it.
type userLimits struct {
	// seat is nil before authentication.
	seat *userlimit.Seat
	// credit is the number of commands that are charged, but have not run yet.
	credit int
	// rateFault refuses the rest of the input that has been received, so that no command overtakes a refused one.
	rateFault string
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
	c.limits.rateFault = ""
}

// claimSeat returns an error line if the user has too many connections.
func (c *conn) claimSeat() (fault string) {
	if err := c.limits.seat.Claim(); err != nil {
		c.limits.connectionFault = notApplied + err.Error()
	}
	return c.limits.connectionFault
}

// dismiss closes a connection beyond its user's limit. A client that has sent nothing yet is told why.
func (c *conn) dismiss(reason error) {
	go func() {
		c.pipe.abandon()
		if c.output.lastInput.Load() == 0 {
			c.nc.SetWriteDeadline(time.Now().Add(refusalTime))
			c.nc.Write([]byte("-" + notApplied + reason.Error() + "\r\n"))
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
	c.limits.rateFault = ""
	if !c.input.parser.HasPartialCommand() {
		c.giveBackCredit()
	}
}

// chargeCommand charges a command to the user's rate, and waits if needed. It returns an error line if the command must not
// run. cmd is nil if the command is unknown.
func (c *conn) chargeCommand(cmd *command, args [][]byte) (fault string) {
	l := &c.limits
	switch {
	case l.connectionFault != "" && (cmd == nil || cmd.Name != "quit"):
		return l.connectionFault
	case !l.seat.IsLimited():
		return ""
	case cmd != nil && cmd.is(beforeAuth):
		// A client that is about to log in does not belong to the default user.
		return ""
	case c.claimSeat() != "":
		return l.connectionFault
	case cmd != nil && c.session.tx != nil && (cmd.Name == "exec" || cmd.Name == "discard"):
		// The queued commands have been charged.
		return ""
	}
	fault = c.awaitCredit(1 + c.input.parser.UnparsedBytes()/wireBytes(args))
	switch {
	case fault == "":
		l.credit = max(l.credit-1, 0)
	case cmd != nil && (cmd.Group == "connection" || cmd.Group == "transactions"):
		// Commands such as SELECT, WATCH and MULTI use no keys, but determine what later commands do.
		return ""
	}
	return fault
}

// wireBytes returns about how many bytes a client sends for a command.
func wireBytes(args [][]byte) int {
	bytes := len("*1\r\n")
	for _, arg := range args {
		bytes += len("$1\r\n\r\n") + len(arg)
	}
	return bytes
}

// awaitCredit waits until at least one command may run. pending estimates how many have been received.
func (c *conn) awaitCredit(pending int) (fault string) {
	l := &c.limits
	switch {
	case l.connectionFault != "":
		return l.connectionFault
	case l.credit > 0 || !l.seat.IsLimited():
		return ""
	case c.server.closing.Load():
		// A server that closes finishes the pipelines that it has received, and has little time for that.
		return ""
	case l.rateFault != "":
		l.seat.CountRefusal(1)
		return l.rateFault
	}
	commands := min(pending, l.seat.Portion())
	if !l.seat.TryTake(commands) {
		if err := c.waitForTurn(commands); err != nil {
			l.rateFault = notApplied + err.Error()
			return l.rateFault
		}
	}
	l.credit = commands
	return ""
}

func (c *conn) waitForTurn(commands int) error {
	c.pipe.flush()
	c.pipe.endGrants()
	c.countCommands()
	// The wait is not the node's latency, so it must appear neither in the slow log nor in the node's health.
	defer func() { c.pipe.arrival.ProcessingBeganAt = time.Now() }()
	return c.limits.seat.Wait(context.Background(), userlimit.Request{Commands: commands})
}

// giveBackCommand undoes chargeCommand for a command that the client will send to another node.
func (c *conn) giveBackCommand() {
	if c.limits.seat.IsLimited() {
		c.limits.credit++
	}
}
