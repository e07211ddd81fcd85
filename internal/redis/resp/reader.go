package resp

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// lingerTime is how long the server reads and discards input before it closes a connection. Closing
// with unread input would reset the connection, and the client could lose the last reply.
const lingerTime = 500 * time.Millisecond

// serve is a connection's reader: the goroutine that parses commands and starts them. It starts the writer, which sends the
// replies, and ends after it. The two share c.pipe, in which each command has a slot for its pending reply.
func (c *conn) serve() {
	defer c.pipe.close()
	defer c.input.hangup.stop()
	defer c.leaveSeat()
	if !c.doHandshake() {
		c.nc.Close()
		return
	}
	c.logInImplicitly()
	go c.output.run()
	for c.readOnce() {
	}
	c.input.close()
	c.endSubscriptions()
	c.server.monitors.remove(c)
	c.endTransaction()
	c.endTracking()
	c.pipe.finish()
	<-c.output.ended
	c.input.hangup.probe(c.nc)
	if c.quits {
		c.linger()
	}
	c.nc.Close()
}

// readOnce reads once and runs all commands that are complete. It returns false at the end of the connection.
func (c *conn) readOnce() bool {
	if !c.armRead() {
		return false
	}
	afterPause := c.input.drained
	received, err := c.readInput()
	c.pipe.arrival.ReceivedAt, c.pipe.arrival.ReadAt = received, received
	if c.pipe.clientNotReading && afterPause {
		c.pipe.acceptAgain()
	}
	isLastPipeline := c.server.closing.Load() && c.readPipeline()
	if !isLastPipeline && c.isPastCutoff() {
		return false
	}
	keepOpen, lastCommand, commands := c.runReceived(isLastPipeline)
	c.pipe.flush()
	c.endInput()
	if commands > 0 {
		c.server.stats.commands.add(commands, received)
		c.updateProfile(lastCommand)
	}
	if isLastPipeline && !c.input.parser.HasPartialCommand() {
		// Linger before closing, because a client that does not wait for its replies may send more.
		c.quits = c.quits || commands > 0 || c.pipe.hasOutstandingReplies()
		return false
	}
	return keepOpen && (err == nil || c.mayIdle(err))
}

// runReceived runs the commands received so far. If isLastPipeline is true, they are a complete pipeline, which runs to its end
// even if the server is closing. keepOpen is false if the connection should end.
func (c *conn) runReceived(isLastPipeline bool) (keepOpen bool, lastCommand *command, commands int64) {
	for {
		args, err := c.input.parser.Next()
		if err != nil {
			c.protocolFault(err)
			return false, lastCommand, commands
		}
		if args == nil {
			c.input.parser.Release()
			if c.admitUnfinished() {
				continue
			}
			return true, lastCommand, commands
		}
		commands++
		if arrivedAt, isNewPiece := c.input.nextPiece(); isNewPiece {
			c.pipe.flush()
			c.pipe.arrival.ProcessingBeganAt = time.Now()
			if !isLastPipeline && c.isPastCutoff() {
				// Treat the command as if it had not been read.
				return false, lastCommand, commands - 1
			}
			c.pipe.arrival.ReadAt = arrivedAt
			// Never move the time back: a blocking command may have advanced it.
			if arrivedAt.After(c.pipe.arrival.ReceivedAt) {
				c.pipe.arrival.ReceivedAt = arrivedAt
			}
		}
		c.limits.uncounted++
		if !c.run(args) {
			return false, c.job.cmd, commands
		}
		lastCommand = c.job.cmd
	}
}

// admitUnfinished gets the memory for the next part of a large command before that is read. If that fails, it tells the
// parser to skip the command. It reports whether there is more to parse now.
func (c *conn) admitUnfinished() bool {
	in := c.input
	d := in.demand()
	if d.weight <= c.owner.Allowance() {
		return false
	}
	receivedBefore := in.parser.ReceivedBytes
	in.reportAwaited(0)
	// Wait for the user's rate before the command takes memory.
	fault := c.awaitCredit(1, false /* isComplete */)
	if fault == "" {
		fault = c.pipe.admitPartial(d)
	}
	if fault != "" {
		in.refusal = fault
		in.endUpload()
		return in.parser.Skip()
	}
	if in.upload == nil {
		in.reportAwaited(d.weight + admit.AllowanceMax) // Add an allowance, because the gate ignores that much.
	}
	return in.parser.ReceivedBytes != receivedBefore
}

// demand returns the memory for a command that has arrived.
func (c *conn) demand(args [][]byte) demand {
	bytes := argsBytes(args)
	if tx := c.session.tx; tx != nil && syntax.IsWord(args[0], "exec") {
		return demand{received: bytes, weight: weigh(bytes+tx.bytes, len(args)+tx.args)}
	}
	return demand{received: bytes, weight: weigh(bytes, len(args))}
}

// armRead sets the deadline of the next read. It returns false if the server is closing and the
// connection should not be read any more.
func (c *conn) armRead() bool {
	if limit := c.server.options.IdleTimeout; limit > 0 {
		c.nc.SetReadDeadline(time.Now().Add(limit))
	}
	// Check the flag after setting the deadline. Close does the opposite, so that either this
	// check or the next read notices it.
	if c.server.closing.Load() {
		c.setQuietDeadline()
	}
	return !c.isPastCutoff()
}

// mayIdle reports whether to read again after err. The idle timeout does not apply while
// replies are due or the client waits for messages.
func (c *conn) mayIdle(err error) bool {
	switch {
	case !errors.Is(err, os.ErrDeadlineExceeded):
		return false
	case c.server.closing.Load():
		return true
	}
	return c.pipe.hasOutstandingReplies() || c.subscribed() || c.server.monitors.contains(c)
}

// protocolFault sends the error and ends the connection.
func (c *conn) protocolFault(err error) {
	c.server.stats.protocolErrors.Add(1)
	c.server.options.Logger.Debug("resp: protocol error", "client", c.nc.RemoteAddr(), "error", err)
	c.quits = true
	if s, _ := c.pipe.newSlot(demand{}); s != nil {
		s.silent = c.session.mute != muteNone
		s.reply = reply.Error(err.Error())
		c.pipe.push(s, nil)
	}
}

// run waits until there is memory for a command, and starts it. It returns false if the connection should end. A fault or
// refusal is the text of an error reply.
func (c *conn) run(args [][]byte) bool {
	if syntax.IsWord(args[0], "post") || syntax.IsWord(args[0], "host:") {
		c.closeHTTP()
		return false
	}
	c.input.reportAwaited(0)
	refusal := c.input.refusal
	c.input.refusal = ""
	d := c.demand(args)
	d.uploaded = min(c.input.upload.Finish(), d.received)
	s, fault := c.pipe.newSlot(d)
	c.input.endUpload()
	if s == nil { // The refusal needs a slot too, but not the arguments.
		refusal = fault
		args = args[:1]
		s, fault = c.pipe.newSlot(demand{})
	}
	if fault == errUnread {
		c.refuseUnread(args)
		return true
	}
	if s == nil {
		return false
	}
	j := &c.job
	j.slot = s
	j.dst = &s.reply
	j.args = args
	j.once = nil
	c.forwarding.beginCommand()
	s.silent = c.session.mute != muteNone
	if c.session.mute == muteNext {
		c.session.mute = muteNone
	}
	if refusal != "" || args[0] == nil {
		c.refuse(j, cmp.Or(refusal, errSkipped))
	} else {
		c.dispatch(j)
	}
	c.endCaching(j.cmd)
	// dispatch may have stripped a ONCE prefix.
	args = j.args
	s.resp3 = c.session.resp3
	s.call.cmd = j.cmd
	s.call.argCount = int32(len(args))
	s.call.database = uint8(c.session.database)
	if len(args) > 1 {
		s.call.firstArg = args[1]
	}
	if j.part.Op == nil && j.pendingExec == nil && !s.pushed {
		c.recordIfFailedWrite(args, j.slot.errorText())
	}
	j.push()
	return !c.quits
}

// closeHTTP ends a connection that sends HTTP, as Redis does. Otherwise a web page could make a
// browser send commands.
func (c *conn) closeHTTP() {
	c.server.stats.protocolErrors.Add(1)
	c.server.options.Logger.Warn("resp: closed a connection that sends HTTP to the Redis port, possibly an attack from a web page", "client", c.nc.RemoteAddr())
	c.giveUp()
}

// errSkipped refuses a command that the parser has skipped.
var errSkipped = fmt.Sprintf(unsupported+"command too large: a value may have %d MiB, and a command %d MiB and 1,048,576 arguments", limits.StringBytesMax>>20, limits.RequestBytesMax>>20)

// dispatch refuses a command, queues it in the transaction, or runs its handler.
func (c *conn) dispatch(j *job) {
	originalArgs := j.args
	cmd, fault := c.commands.lookup(originalArgs)
	if limitFault := c.chargeCommand(cmd, originalArgs); limitFault != "" {
		c.refuse(j, limitFault)
		return
	}
	c.reviewIfChanged()
	j.cmd = cmd
	if cmd == nil && c.finder == nil && bytes.EqualFold(originalArgs[0], []byte("sentinel")) {
		fault += c.server.finderAdvice("Sentinel")
	}
	if fault == "" && cmd.is(isPrefix) && c.authenticated() {
		fault = j.unwrap()
	}
	if fault == "" && !j.cmd.is(beforeAuth) {
		fault = j.admit()
	}
	if fault != "" {
		c.refuse(j, fault)
		return
	}
	cmd = j.cmd
	switch {
	case c.inSubscribeMode() && !cmd.allowedInSubscribeMode():
		c.refuse(j, "ERR Can't execute '"+cmd.Name+"': "+errSubscribed)
	case c.session.tx == nil || cmd.is(inMulti):
		if j.redirect() {
			c.giveBackCommand()
			return
		}
		if c.server.pause.blocks(cmd) && !c.waitForUnpause(cmd) {
			j.fail(errGivenUp)
			return
		}
		if cmd.followsAnswers(j.args) && !j.awaitTurn() {
			return
		}
		if cmd.followsMessages() && !c.pipe.waitForMessages() {
			j.fail(errGivenUp)
			return
		}
		if c.reviewedTable != c.server.users.Table() && !cmd.is(beforeAuth) {
			// The users changed while the command was waiting.
			c.reviewIfChanged()
			if fault := j.admit(); fault != "" {
				c.refuse(j, fault)
				return
			}
		}
		c.server.monitors.show(c, cmd, originalArgs)
		needsReceipt := j.once != nil && cmd.Blocks == nil
		j.start(needsReceipt || (cmd.Blocks == nil && j.needsLeaderForKeys(cmd, j.args, c.session.database)))
	case cmd.is(notInMulti):
		c.refuse(j, "ERR Command not allowed inside a transaction")
	default:
		if fault := c.session.tx.queue(cmd, j.args, j.once); fault != "" {
			j.fail(fault)
			return
		}
		if j.is("select") {
			if db, fault := databaseOf(j.arg(1)); fault == "" {
				c.session.tx.database = db
			}
		}
		c.server.monitors.show(c, cmd, originalArgs)
		j.slot.call.queued = true
		j.reply(reply.Status("QUEUED"))
	}
}

// admit checks the client's rights. It returns the error for a command that the client may not run, "" if it may.
func (j *job) admit() (fault string) {
	c := j.c
	if c.reviewedTable.Provisional && (j.cmd.entry.InDatabase || j.is("exec")) && c.authenticated() {
		if j.shards() == 0 && !j.is("exec") && c.session.tx == nil {
			// The user table arrives with the first shard map, which is still missing.
			return errNoShards
		}
		c.reviewIfChanged()
	}
	if !c.authenticated() {
		return c.loginRequired()
	}
	if c.needsDefaultReport && c.server.options.Access != nil {
		c.needsDefaultReport = false
		c.mailbox.login.reportedAsDefault.Store(true)
		c.server.options.Access.SawUnnamed(c.certificate(), c.nc.RemoteAddr())
	}
	if refusal := c.checkPermission(j.cmd, j.args, c.nextDatabase()); refusal != nil {
		return refusal.Reply()
	}
	return ""
}

// refuse replies with an error without running the command. Inside MULTI, this makes EXEC fail. A
// refused EXEC ends the transaction.
func (c *conn) refuse(j *job, fault string) {
	j.cmd = nil
	if syntax.IsWord(j.args[0], "exec") && c.authenticated() {
		c.endTransaction()
		j.fail(errExecRefused + withoutCode(fault))
		return
	}
	if c.session.tx != nil {
		c.session.tx.fail()
	}
	j.fail(fault)
}

// refuseUnread refuses a command because the client reads no replies. Commands between a
// refused MULTI and its EXEC must not run on their own, so they are refused too.
func (c *conn) refuseUnread(args [][]byte) {
	switch {
	case syntax.IsWord(args[0], "multi"):
		c.beginTransaction()
		c.session.tx.fail()
	case syntax.IsWord(args[0], "exec"), syntax.IsWord(args[0], "discard"):
		c.endTransaction()
	case c.session.tx != nil:
		c.session.tx.fail()
	}
	switch c.session.mute {
	case muteNone:
		c.pipe.refuse()
	case muteNext:
		c.session.mute = muteNone
	}
}

// linger closes the sending direction and reads for lingerTime.
func (c *conn) linger() {
	if halfCloser, ok := c.nc.(interface{ CloseWrite() error }); ok {
		halfCloser.CloseWrite()
	}
	c.nc.SetReadDeadline(time.Now().Add(lingerTime))
	io.Copy(io.Discard, c.nc)
}

// readPipeline receives the rest of the client's pipeline while the server closes, and reports whether the client has
// paused. If the connection ended in the middle of a pipeline, some clients would send all of it again.
//
// Input does not show where a pipeline ends. But no command runs meanwhile, so a client that waits for its replies
// cannot begin its next pipeline, and pauses at the end of the current one.
func (c *conn) readPipeline() bool {
	return c.input.readToPause(c.server.quietTime, c.server.cutoffTime)
}

// isPastCutoff reports whether the server has been closing for so long that no further command runs.
func (c *conn) isPastCutoff() bool {
	isLate := c.server.closing.Load() && time.Now().After(c.server.cutoffTime)
	// Linger before closing, because the client may still be sending.
	c.quits = c.quits || isLate
	return isLate
}

// setQuietDeadline gives the current and the next read a short deadline.
func (c *conn) setQuietDeadline() { c.nc.SetReadDeadline(time.Now().Add(c.server.quietTime)) }

// handshaker is a connection that needs a handshake, such as a TLS connection.
type handshaker interface {
	HandshakeContext(ctx context.Context) error
}

// doHandshake returns false if the handshake fails. The timeout is for the whole handshake, so a
// client cannot prolong it by sending a byte now and then.
func (c *conn) doHandshake() bool {
	h, ok := c.nc.(handshaker)
	if !ok {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.server.options.HandshakeTimeout)
	defer cancel()
	err := h.HandshakeContext(ctx)
	if err == nil {
		return true
	}
	c.server.stats.protocolErrors.Add(1)
	c.server.options.Logger.Debug("resp: handshake failed", "client", c.nc.RemoteAddr(), "error", err)
	var headerErr tls.RecordHeaderError
	if errors.As(err, &headerErr) && headerErr.Conn != nil {
		headerErr.Conn.SetWriteDeadline(time.Now().Add(refusalTime))
		headerErr.Conn.Write([]byte("-ERR this port speaks TLS, and the client does not (redis-cli --tls)\r\n"))
	}
	return false
}
