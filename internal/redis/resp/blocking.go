package resp

import (
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// A blocking command, such as BLPOP, runs like any other. If it finds nothing, the client waits in the queues of its
// keys until its timeout; see waitqueue.go. Meanwhile the reader runs no later commands, as in Redis.

// waitingKeyBytes is the memory of a wait queue with one client.
const waitingKeyBytes = 768

func runBlocking(j *job) {
	keys, timeout := j.cmd.Wait(j.args)
	if len(keys) == 0 {
		// With these arguments the command does not block.
		runAtLeader(j)
		return
	}
	if j.failIfClosed() {
		return
	}
	var reserved reservation
	defer reserved.release(j.c.owner)
	if !j.accepts(reserved.fit(j.c.owner, 3*argsBytes(j.args)+len(keys)*waitingKeyBytes)) {
		return
	}
	args := cloneArgs(j.args)
	names := slices.DeleteFunc(j.storedKeys(argsAt(args, keys)), isImpossible)
	if _, ok := j.shardsOf(names); !ok {
		return
	}
	args, errorReply := catalog.FixLastIDs(args, func(args [][]byte) reply.Reply {
		r, _ := j.runAndWait(args, nil, false /* asUser */)
		return r
	})
	if errorReply != nil {
		j.reply(*errorReply)
		return
	}
	w := newWaiter(j.c, j.cmd.Entry, args, keys, names)
	if j.once != nil {
		j.replyOrDisconnect(j.blockOnce(w, timeout))
		return
	}
	r := j.block(w, timeout)
	j.hangUpIfCutShort(w, timeout, r)
	j.replyOrDisconnect(r)
}

// hangUpIfCutShort closes the connection after the earlier replies if a wait without a timeout has ended with nothing, for
// example because the server is closing. Redis never replies null to such a command, so applications do not expect it. With
// a timeout they do, and an early null lets a worker move to another node without an error.
func (j *job) hangUpIfCutShort(w *waiter, timeout time.Duration, r reply.Reply) (hasHungUp bool) {
	if timeout > 0 || !r.IsNull() || w.unblocked {
		return false
	}
	j.slot.silent = true
	j.c.quits = true
	return true
}

// block runs a blocking command and returns its reply. A timeout of 0 means no limit. If the command has not run when the
// client joins the queue, the client is a newcomer, and the queue runs the command for it.
func (j *job) block(w *waiter, timeout time.Duration) reply.Reply {
	// Run the command at once, unless competing clients are already queued for its key.
	if j.c.server.blocked.enter(w) {
		r, ok := j.runAndWait(w.call.args, w.call.receipt, true /* asUser */)
		// If the command failed without effect, the client joins the queue, which runs the command again.
		w.isNewcomer = !ok && strings.HasPrefix(r.Text, notApplied)
		w.failed = w.isNewcomer
		if !w.isNewcomer && (!ok || !r.IsNull()) {
			return r
		}
	}
	j.c.pipe.endGrants()
	var stop func()
	w.disconnected, stop = j.c.input.watch(watchBytesMax)
	j.c.server.blocked.join(w)
	j.c.reviewIfChanged()
	// A worker may send its name together with its first BLPOP, and others look for it in CLIENT LIST.
	j.c.updateProfile(j.cmd)
	j.c.profile.setBlocked(true)
	r := j.wait(w, timeout)
	j.c.profile.setBlocked(false)
	stop()
	// One large stream entry may wake many readers. If the reply does not fit, read it again under admission control.
	if size := r.Bytes(); w.call.cmd.Reads() && size > j.c.owner.Allowance() && !j.c.owner.Fits(size) {
		r, _ = j.runAndWait(w.call.args, w.call.receipt, true /* asUser */)
	}
	// The client asked to block, so the wait does not count as latency.
	j.c.pipe.arrival.ReceivedAt = time.Now()
	return r
}

// receiptPause is the longest interval at which a blocked ONCE command checks for its receipt, the stored reply by
// which ONCE detects a duplicate.
const receiptPause = time.Second

// blockOnce is like block for a command with ONCE. A duplicate of the command may still be blocked on a connection that
// the client has abandoned, and may get an element there. Wait queues do not notice that, so the command is rerun
// periodically. After a timeout it runs one last time and stores the null reply in the receipt, so that the duplicate
// cannot take an element afterwards.
func (j *job) blockOnce(w *waiter, timeout time.Duration) (r reply.Reply) {
	call := w.call
	began := time.Now()
	call.receipt = j.receipt()
	call.receipt.Waits = true
	for finished := false; !finished; {
		pause := min(receiptPause, time.Duration(j.once.keepMs)*time.Millisecond/4)
		if timeLeft := timeout - time.Since(began); timeout > 0 && timeLeft <= pause {
			pause = max(timeLeft, 1)
			finished = true
		}
		w = w.renew(call)
		r = j.block(w, pause)
		finished = finished || !r.IsNull() || w.unblocked || isClosed(j.c.gone) || isClosed(j.c.server.closed)
	}
	// While receipt.Waits is set, the leader returns a stored null reply as the status OK.
	receiptHasNull := r.Kind == reply.KindStatus
	hasResult := !receiptHasNull && !r.IsNull()
	// A wait that was cut short must store no null reply, because the client will send the command again.
	if hasResult || isClosed(j.c.gone) || j.hangUpIfCutShort(w, timeout, r) {
		return r
	}
	r, ok := j.runAndWait(call.args, j.receipt(), true /* asUser */)
	if !ok {
		return reply.Error(errUnknownOutcome)
	}
	return r
}

// replyOrDisconnect replies to a blocking command. If the outcome is unknown, it closes the connection, because job
// queue workers reconnect after a disconnect but exit on an error reply.
func (j *job) replyOrDisconnect(r reply.Reply) {
	j.reply(r)
	if r.IsError() && strings.HasPrefix(r.Text, unknownCode) {
		j.c.giveUp()
	}
}

// wait waits until a queued client is served, and returns its reply. The reply is null if the client gets nothing.
func (j *job) wait(w *waiter, timeout time.Duration) reply.Reply {
	var timedOut <-chan time.Time
	if timeout > 0 {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		timedOut = timer.C
	}
	fault := ""
	select {
	case r := <-w.answer:
		return r
	case fault = <-w.unblock:
		w.unblocked = true
	case <-w.disconnected:
		j.c.giveUp()
	case <-timedOut:
	case <-j.c.gone:
	case <-j.c.server.closed:
	}
	r := j.c.server.blocked.leave(w)
	if r.IsNull() && fault != "" {
		if strings.HasPrefix(fault, notApplied) { // The cluster is closed; see followClosedState.
			j.c.quits = true
		}
		return reply.Error(fault)
	}
	return r
}

// runAndWait runs a command at the leader of its keys and returns its reply. If that fails, ok is false and the reply
// is the error. receipt may be nil. If asUser is false, the command is the node's own, and the user's permissions are
// not checked.
func (j *job) runAndWait(args [][]byte, receipt *flotillav1.Once, asUser bool) (r reply.Reply, ok bool) {
	c := catalog.FindAtLeader(args)
	keyPositions, _ := c.KeysOf(args)
	op := newRun(j.c.session.database, args, keyPositions, c.Reads())
	op.GetRun().Once = receipt
	if asUser {
		j.c.mailbox.login.attachUser(op)
	}
	shards, ok := j.shardsOfRun(op)
	if !ok {
		return *j.dst, false
	}
	j.c.pipe.arrival.ReceivedAt = time.Now()
	responses, ok := j.runRequests([]*flotillav1.Request{{Shard: uint64(shards[0]), Ops: []*flotillav1.Op{op}}})
	if !ok {
		return *j.dst, false
	}
	r, err := reply.Decode(responses[0].Results[0].GetValue())
	if err != nil {
		return reply.Error(errBadResponse), false
	}
	return r, true
}

// runClientUnblock ends the wait of a client that a blocking command has blocked.
func runClientUnblock(j *job) {
	id, ok := j.integer(j.arg(2))
	if !ok {
		return
	}
	fault := ""
	switch {
	case len(j.args) == 4 && syntax.IsWord(j.arg(3), "error"):
		fault = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
	case len(j.args) > 4, len(j.args) == 4 && !syntax.IsWord(j.arg(3), "timeout"):
		j.fail("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
		return
	}
	j.reply(reply.Bool(j.c.server.blocked.unblock(uint64(id), fault)))
}
